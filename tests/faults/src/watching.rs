//! One watcher per member. When its stream ends, a watcher resumes on the next member, after its last event.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::KeyValue;
use api::pb::mvccpb::event::EventType;
use bytes::Bytes;
use client::Client;
use sim::checkers::follow::Follower;
use sim::checkers::watches::{Event, Watch};
use tokio::task::JoinHandle;

use crate::doors::Doors;
use crate::history::History;
use crate::record::{RANGE, Record, number, value};

pub struct Watchers {
    first: i64,
    watchers: Vec<(JoinHandle<()>, Arc<Shown>)>,
}

/// What one watcher has received.
#[derive(Default)]
struct Shown {
    /// The revision of the last event.
    reached: AtomicI64,
    /// The events of the keys that [`Recorder`] writes.
    events: Mutex<Vec<Event>>,
    /// A response that no server may send. It stops the watcher.
    fault: OnceLock<anyhow::Error>,
}

struct Watcher {
    clients: Vec<Client>,
    /// The index of the client in use.
    at: usize,
    follower: Follower,
    /// Set for watchers of all keys from revision 1, which must agree on the history.
    history: Option<(Arc<History>, Arc<Record>)>,
    shown: Arc<Shown>,
}

impl Watchers {
    /// Watches all keys from revision 1, and checks every response against `history`.
    pub fn of_everything(doors: &Doors, record: &Arc<Record>, history: &Arc<History>) -> Watchers {
        let history = Some((history.clone(), record.clone()));
        Watchers::start(doors, &history, |number| pb::WatchCreateRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            start_revision: 1,
            prev_kv: number % 2 == 1,
            progress_notify: true,
            ..Default::default()
        })
    }

    /// Watches only the keys that [`Recorder`] writes, from revision `first`.
    pub fn of_the_record(doors: &Doors, first: i64) -> Watchers {
        Watchers::start(doors, &None, |_| pb::WatchCreateRequest {
            key: RANGE.0.into(),
            range_end: RANGE.1.into(),
            start_revision: first,
            ..Default::default()
        })
    }

    fn start(
        doors: &Doors,
        history: &Option<(Arc<History>, Arc<Record>)>,
        wants: impl Fn(usize) -> pb::WatchCreateRequest,
    ) -> Watchers {
        let start = |at: usize| {
            let shown = Arc::<Shown>::default();
            let watcher = Watcher {
                clients: doors.clients(Duration::from_secs(3)),
                at,
                follower: Follower::new(wants(at)),
                history: history.clone(),
                shown: shown.clone(),
            };
            (tokio::spawn(watcher.run()), shown)
        };
        Watchers {
            first: wants(0).start_revision,
            watchers: (0..doors.endpoints.len()).map(start).collect(),
        }
    }

    /// Waits until every watcher has reached the final revision `last`, and returns their events. A timeout is not an
    /// error here: the checkers report missing events.
    pub async fn shown(&self, last: i64, limit: Duration) -> anyhow::Result<Vec<Watch>> {
        let begun = Instant::now();
        let mut watches = Vec::new();
        for (task, shown) in &self.watchers {
            while !task.is_finished() && shown.reached.load(Ordering::Relaxed) < last && begun.elapsed() < limit {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            if let Some(fault) = shown.fault.get() {
                bail!("{fault:#}");
            }
            watches.push(Watch {
                first: self.first,
                last,
                events: shown.events.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            });
        }
        Ok(watches)
    }
}

impl Drop for Watchers {
    fn drop(&mut self) {
        for (task, _) in &self.watchers {
            task.abort();
        }
    }
}

impl Watcher {
    async fn run(mut self) {
        loop {
            if let Err(fault) = self.follow().await {
                return drop(self.shown.fault.set(fault));
            }
            self.at = (self.at + 1) % self.clients.len();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Reads one stream until it ends. An error is a response that no server may send.
    async fn follow(&mut self) -> anyhow::Result<()> {
        let Ok((requests, mut answers)) = self.clients[self.at].watch().await else {
            return Ok(());
        };
        let request = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(self.follower.request())),
        };
        if requests.send(&request).await.is_err() {
            return Ok(());
        }
        while let Ok(Some(answer)) = answers.message().await {
            if answer.canceled && answer.compact_revision != 0 {
                bail!(
                    "a watch was refused as compacted, and nothing was compacted: {}",
                    answer.cancel_reason
                );
            }
            if answer.canceled {
                return Ok(());
            }
            if let Some((history, record)) = &self.history {
                history.shown(&mut self.follower, &answer, record.now())?;
            }
            for event in &answer.events {
                self.take(event)?;
            }
        }
        Ok(())
    }

    fn take(&mut self, event: &api::pb::mvccpb::Event) -> anyhow::Result<()> {
        let kv = event.kv.as_ref().context("an event without a key")?;
        // The resume revision never decreases. The checkers report an event that is out of order.
        self.follower.begin_at(kv.mod_revision + 1);
        if kv.key.starts_with(RANGE.0) {
            self.keep(kv, event.r#type == EventType::Put as i32)?;
        }
        self.shown.reached.fetch_max(kv.mod_revision, Ordering::Relaxed);
        Ok(())
    }

    fn keep(&self, kv: &KeyValue, is_put: bool) -> anyhow::Result<()> {
        let readable = |status: api::Status| anyhow::anyhow!("an event with {}", status.message);
        let event = Event {
            key: number(kv).map_err(readable)?,
            revision: kv.mod_revision,
            value: is_put.then(|| value(kv)).transpose().map_err(readable)?,
            version: if is_put { kv.version } else { 0 },
            create_revision: if is_put { kv.create_revision } else { 0 },
        };
        self.shown.events.lock().unwrap_or_else(PoisonError::into_inner).push(event);
        Ok(())
    }
}

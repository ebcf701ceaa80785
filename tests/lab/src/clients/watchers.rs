//! One watcher per member. When its stream ends, a watcher resumes on the next member, after its last event. Two
//! more stay at the proxy, if there is one, so that it has watches to merge.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::pb::etcdserverpb as pb;
use api::pb::mvccpb::KeyValue;
use api::pb::mvccpb::event::EventType;
use bytes::Bytes;
use client::Client;
use sim::checkers::watch_stream::WatchChecker;
use sim::checkers::watches::{Event, Watch};
use tokio::task::JoinHandle;

use super::history::History;
use super::recorder::{RANGE, Recorder, parse_key, parse_value};
use crate::hosts::endpoints::Endpoints;

pub(crate) struct Watchers {
    first: i64,
    watchers: Vec<(JoinHandle<()>, Arc<Observed>)>,
}

/// What one watcher has received.
#[derive(Default)]
struct Observed {
    /// The revision of the last event.
    reached: AtomicI64,
    /// The events of the keys that [`Recorder`] writes, unless a history checks them as they arrive.
    events: Mutex<Vec<Event>>,
    /// A response that no server may send. It stops the watcher.
    violation: OnceLock<anyhow::Error>,
}

struct Watcher {
    clients: Vec<Client>,
    /// The index of the client in use.
    current: usize,
    has_token: bool,
    follower: WatchChecker,
    /// Set for watchers of all keys, which must agree on the history.
    history: Option<(Arc<History>, Arc<Recorder>)>,
    observed: Arc<Observed>,
}

impl Watchers {
    /// Watches all keys, and checks every response against `history`.
    pub(crate) fn for_all_keys(
        endpoints: &Endpoints,
        recorder: &Arc<Recorder>,
        history: &Arc<History>,
        start_revision: i64,
    ) -> Watchers {
        let history = Some((history.clone(), recorder.clone()));
        Watchers::start(endpoints, &history, |number| pb::WatchCreateRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            start_revision,
            prev_kv: number % 2 == 1,
            progress_notify: true,
            ..Default::default()
        })
    }

    /// Watches only the keys that [`Recorder`] writes, from revision `first`.
    pub(crate) fn for_recorded_keys(endpoints: &Endpoints, first: i64) -> Watchers {
        Watchers::start(endpoints, &None, |_| pb::WatchCreateRequest {
            key: RANGE.0.into(),
            range_end: RANGE.1.into(),
            start_revision: first,
            ..Default::default()
        })
    }

    fn start(
        endpoints: &Endpoints,
        history: &Option<(Arc<History>, Arc<Recorder>)>,
        create_request: impl Fn(usize) -> pb::WatchCreateRequest,
    ) -> Watchers {
        let start = |index: usize| {
            let observed = Arc::<Observed>::default();
            let proxy = if index < endpoints.urls.len() {
                None
            } else {
                endpoints.proxy.clone()
            };
            let watcher = Watcher {
                has_token: proxy.is_some(),
                current: if proxy.is_some() { 0 } else { index },
                clients: proxy.map_or_else(|| endpoints.clients(Duration::from_secs(3)), |proxy| vec![proxy]),
                follower: WatchChecker::new(create_request(index)),
                history: history.clone(),
                observed: observed.clone(),
            };
            (tokio::spawn(watcher.run()), observed)
        };
        Watchers {
            first: create_request(0).start_revision,
            watchers: (0..endpoints.urls.len() + 2 * usize::from(endpoints.proxy.is_some()))
                .map(start)
                .collect(),
        }
    }

    /// # Errors
    /// A watcher has received a response that no server may send.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match self.watchers.iter().find_map(|(_, observed)| observed.violation.get()) {
            Some(violation) => bail!("{violation:#}"),
            None => Ok(()),
        }
    }

    /// Waits until every watcher has reached the final revision `last`, and returns their events.
    pub(crate) async fn wait_for_revision(&self, last: i64, timeout: Duration) -> anyhow::Result<Vec<Watch>> {
        let started = Instant::now();
        let mut watches = Vec::new();
        for (task, observed) in &self.watchers {
            while !task.is_finished() && observed.reached.load(Ordering::Relaxed) < last && started.elapsed() < timeout
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            self.check()?;
            let reached = observed.reached.load(Ordering::Relaxed).max(self.first - 1);
            if reached < last {
                bail!("a watcher is still at revision {reached} of {last} after {timeout:?}");
            }
            watches.push(Watch {
                first: self.first,
                last,
                events: observed.events.lock().unwrap_or_else(PoisonError::into_inner).clone(),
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
            if let Err(violation) = self.follow().await {
                return drop(self.observed.violation.set(violation));
            }
            self.current = (self.current + 1) % self.clients.len();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Reads one stream until it ends. An error is a response that no server may send.
    async fn follow(&mut self) -> anyhow::Result<()> {
        // A restarted member has forgotten the token, and only a unary call renews it.
        if self.has_token && self.clients[self.current].status(&pb::StatusRequest {}).await.is_err() {
            return Ok(());
        }
        let Ok((requests, mut responses)) = self.clients[self.current].watch().await else {
            return Ok(());
        };
        let request = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(self.follower.request())),
        };
        if requests.send(&request).await.is_err() {
            return Ok(());
        }
        while let Ok(Some(response)) = responses.message().await {
            let compacted = self.history.as_ref().map_or(0, |(history, _)| history.compacted());
            if response.compact_revision > compacted {
                bail!(
                    "a watch was cancelled as compacted at revision {}, but no such compaction ran",
                    response.compact_revision
                );
            }
            if let Some((history, recorder)) = &self.history {
                history.observe(&mut self.follower, &response, recorder.now())?;
            }
            if response.canceled {
                return Ok(());
            }
            for event in &response.events {
                self.handle_event(event)?;
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, event: &api::pb::mvccpb::Event) -> anyhow::Result<()> {
        let kv = event.kv.as_ref().context("an event without a key")?;
        // The resume revision never decreases. The checkers report an event that is out of order.
        self.follower.begin_at(kv.mod_revision + 1);
        if self.history.is_none() {
            self.record_event(kv, event.r#type == EventType::Put as i32)?;
        }
        self.observed.reached.fetch_max(kv.mod_revision, Ordering::Relaxed);
        Ok(())
    }

    fn record_event(&self, kv: &KeyValue, is_put: bool) -> anyhow::Result<()> {
        let to_error = |status: api::Status| anyhow::anyhow!("an event with {}", status.message);
        let event = Event {
            key: parse_key(kv).map_err(to_error)?,
            revision: kv.mod_revision,
            value: is_put.then(|| parse_value(kv)).transpose().map_err(to_error)?,
            version: if is_put { kv.version } else { 0 },
            create_revision: if is_put { kv.create_revision } else { 0 },
        };
        self.observed.events.lock().unwrap_or_else(PoisonError::into_inner).push(event);
        Ok(())
    }
}

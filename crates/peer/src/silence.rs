//! Decides when an open stream has been silent for so long that its connection should be replaced.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// However short a peer's election timeout is, a busy host delays a stream for this long.
const MIN_LIMIT: Duration = Duration::from_millis(250);
/// Each false alarm doubles the limit, at most this often, until there has been none for [`FALSE_ALARM_MEMORY`].
const MAX_DOUBLINGS: u32 = 3;
const FALSE_ALARM_MEMORY: Duration = Duration::from_secs(60);

/// Counts the silent streams that turned out to be only slow. Replacing more of them would add to an overload.
#[derive(Default)]
pub(crate) struct FalseAlarms(Mutex<Option<(u32, Instant)>>);

impl FalseAlarms {
    fn recent(&self) -> u32 {
        self.0
            .lock()
            .filter(|(_, at)| at.elapsed() < FALSE_ALARM_MEMORY)
            .map_or(0, |(count, _)| count)
    }

    fn add(&self) {
        let count = MAX_DOUBLINGS.min(self.recent() + 1);
        *self.0.lock() = Some((count, Instant::now()));
    }
}

#[derive(Default)]
struct Activity {
    /// When bytes last arrived. `None` before the first note, because only notes come at short intervals.
    heard_at: Option<Instant>,
    is_silent: bool,
    is_replaced: bool,
}

/// The state that the task of an open stream shares with its reader.
pub(crate) struct OpenStream {
    /// `None` if the peer sends no notes.
    limit: Option<Duration>,
    activity: Mutex<Activity>,
    ended: watch::Sender<bool>,
}

impl OpenStream {
    /// `election` is the timeout that the peer has announced.
    pub(crate) fn new(election: Option<Duration>) -> OpenStream {
        OpenStream {
            limit: election.map(|election| MIN_LIMIT.max(election * 3 / 4)),
            activity: Mutex::default(),
            ended: watch::Sender::new(false),
        }
    }

    pub(crate) fn received_bytes(&self, false_alarms: &FalseAlarms) {
        let mut activity = self.activity.lock();
        activity.heard_at = activity.heard_at.map(|_| Instant::now());
        if std::mem::take(&mut activity.is_silent) {
            false_alarms.add();
        }
    }

    pub(crate) fn received_note(&self) {
        self.activity.lock().heard_at.get_or_insert_with(Instant::now);
    }

    pub(crate) fn mark_replaced(&self) {
        self.activity.lock().is_replaced = true;
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.activity.lock().is_replaced
    }

    pub(crate) fn end(&self) {
        self.ended.send_replace(true);
    }

    pub(crate) fn has_ended(&self) -> bool {
        *self.ended.borrow()
    }

    /// Completes when the stream has ended or gone silent.
    pub(crate) async fn failed(&self, false_alarms: &FalseAlarms) {
        let silent = async {
            let Some(limit) = self.limit else {
                return std::future::pending().await;
            };
            loop {
                let (heard_at, now) = (self.activity.lock().heard_at, Instant::now());
                let due = heard_at.unwrap_or(now) + limit * (1 << false_alarms.recent());
                if now >= due {
                    return self.activity.lock().is_silent = true;
                }
                sleep_until(due).await;
                // After a pause of this process, the stream's task must see the waiting bytes first.
                tokio::task::yield_now().await;
            }
        };
        let mut ended = self.ended.subscribe();
        tokio::select! {
            _ = ended.wait_for(|ended| *ended) => {}
            () = silent => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long a new stream is silent after its first note until it counts as failed. It then recovers.
    async fn time_to_fail(false_alarms: &FalseAlarms) -> u128 {
        let (stream, started) = (OpenStream::new(Some(Duration::from_secs(1))), Instant::now());
        stream.received_note();
        stream.failed(false_alarms).await;
        stream.received_bytes(false_alarms);
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn false_alarms_lengthen_the_limit_for_a_while() {
        let false_alarms = FalseAlarms::default();
        for expected in [750, 1500, 3000, 6000, 6000] {
            assert_eq!(time_to_fail(&false_alarms).await, expected);
        }
        tokio::time::sleep(FALSE_ALARM_MEMORY).await;
        assert_eq!(time_to_fail(&false_alarms).await, 750);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_without_notes_is_never_silent() {
        for stream in [OpenStream::new(None), OpenStream::new(Some(Duration::from_secs(1)))] {
            let false_alarms = FalseAlarms::default();
            stream.received_bytes(&false_alarms);
            assert!(
                tokio::time::timeout(FALSE_ALARM_MEMORY, stream.failed(&false_alarms))
                    .await
                    .is_err()
            );
        }
    }
}

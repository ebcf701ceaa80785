//! Automatic compaction: the leader proposes what a client would (`--auto-compaction-mode`,
//! `--auto-compaction-retention`).
//!
//! Every member takes notes of its revisions, so that a new leader knows at once what was how long ago. Never deletes
//! anything itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::CompactionRequest;
use api::{Error, Status};
use config::Retention;
use member::propose::Body;
use prost::Message;
use telemetry::log::{self, Field, error_field, field};

use crate::node::Node;

/// Between two looks in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// From the second compaction by time on, there is one at least every hour.
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);
/// Notes taken in an interval.
const NOTES: u32 = 10;

/// Runs as long as the process.
pub async fn run(node: Arc<Node>, retention: Retention) {
    match retention {
        Retention::All => {}
        Retention::Time(period) => by_time(&node, period).await,
        Retention::Revisions(kept) => by_revision(&node, kept).await,
    }
}

async fn by_time(node: &Node, period: Duration) {
    let begun = Instant::now();
    let mut notes = Notes::new(period);
    loop {
        notes.take(node.store.revision());
        tokio::time::sleep(notes.interval()).await;
        let Some(revision) = notes.due(begun.elapsed()).filter(|_| node.leads()) else {
            continue;
        };
        let fields = [field("revision", revision), field("compact-period", period)];
        if compact(node, revision, "periodic", &fields).await {
            notes.compacted(revision, begun.elapsed());
        }
    }
}

async fn by_revision(node: &Node, kept: i64) {
    let mut last = 0;
    loop {
        tokio::time::sleep(REVISION_INTERVAL).await;
        let revision = node.store.revision().saturating_sub(kept);
        if revision <= 0 || revision == last || !node.leads() {
            continue;
        }
        let fields = [field("revision", revision), field("revision-compaction-retention", kept)];
        if compact(node, revision, "revision", &fields).await {
            last = revision;
        }
    }
}

/// Whether the history before this revision is gone now.
async fn compact(node: &Node, revision: i64, mode: &str, fields: &[Field<'_>]) -> bool {
    log::info(&format!("starting auto {mode} compaction"), fields);
    let request = CompactionRequest { revision, physical: false };
    let begun = Instant::now();
    let result = node.propose(Body::Compaction, &request.encode_to_vec()).await;
    let mut fields = fields.to_vec();
    fields.push(field("took", begun.elapsed()));
    match result {
        // Somebody else may have compacted further.
        Err(status) if status != Status::from(Error::Compacted) => {
            fields.push(error_field(&status.message));
            log::warn(&format!("failed auto {mode} compaction"), &fields);
            false
        }
        _ => {
            log::info(&format!("completed auto {mode} compaction"), &fields);
            true
        }
    }
}

/// The newest revisions at regular times, and what follows from them. Times count from the start.
#[derive(Debug)]
struct Notes {
    period: Duration,
    /// The oldest is as old as the period, once there are enough.
    revisions: VecDeque<i64>,
    compacted: i64,
    next: Duration,
}

impl Notes {
    fn new(period: Duration) -> Notes {
        Notes {
            period,
            revisions: VecDeque::new(),
            compacted: 0,
            // Not earlier, however short the intervals are.
            next: period,
        }
    }

    /// Between two notes.
    fn interval(&self) -> Duration {
        self.period.min(LONGEST_INTERVAL) / NOTES
    }

    fn take(&mut self, revision: i64) {
        let most = self.period.as_nanos() / self.interval().as_nanos().max(1) + 1;
        self.revisions.push_back(revision);
        if self.revisions.len() as u128 > most {
            self.revisions.pop_front();
        }
    }

    /// The revision of a period ago, if it is time to compact to it.
    fn due(&self, now: Duration) -> Option<i64> {
        let oldest = *self.revisions.front()?;
        (now >= self.next && oldest != self.compacted).then_some(oldest)
    }

    fn compacted(&mut self, revision: i64, now: Duration) {
        self.compacted = revision;
        self.next = now + self.period.min(LONGEST_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays so many hours with a hundred revisions an hour; when there was a compaction (in minutes), and to which
    /// revision.
    fn played(period: Duration, hours: u32) -> Vec<(u64, i64)> {
        let mut notes = Notes::new(period);
        let (mut now, mut compactions) = (Duration::ZERO, Vec::new());
        while now < Duration::from_secs(3600) * hours {
            notes.take((now.as_secs() / 36) as i64 + 1);
            now += notes.interval();
            if let Some(revision) = notes.due(now) {
                notes.compacted(revision, now);
                compactions.push((now.as_secs() / 60, revision));
            }
        }
        compactions
    }

    #[test]
    fn keeps_the_period() {
        let hour = Duration::from_secs(3600);
        // The notes reach back a little further than the period: 66 minutes of the hour.
        assert_eq!(played(hour, 3), [(60, 1), (120, 91), (180, 191)]);
        assert_eq!(played(hour / 2, 1), [(30, 1), (60, 46)]);
        assert_eq!(
            played(5 * hour, 7),
            [(300, 1), (360, 91), (420, 191)],
            "after the first period there is one every hour"
        );
    }

    #[test]
    fn a_store_at_rest_is_left_alone() {
        let mut notes = Notes::new(Duration::from_secs(10));
        for second in 0..30 {
            notes.take(7);
            if let Some(revision) = notes.due(Duration::from_secs(second)) {
                assert_eq!((revision, second), (7, 10), "it is compacted once");
                notes.compacted(revision, Duration::from_secs(second));
            }
        }
        assert_eq!(notes.compacted, 7);
    }
}

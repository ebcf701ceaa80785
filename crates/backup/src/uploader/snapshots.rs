//! Decides when to take a snapshot, and names it.

use std::time::Duration;

use super::timeline::millis;
use super::tracked::Tracked;
use super::{Lane, Log, LogError, Position, Request, Response, Severity, Task, Uploader};
use crate::object::SnapshotObject;
use crate::{HistoryName, Moment};

#[derive(Default)]
pub(crate) struct Schedule {
    pub due_since: Option<Duration>,
    pub error: Option<String>,
    pub served: (u64, Option<String>),
    /// The last ticket handed out.
    requested: u64,
    /// The last ticket that the snapshot in progress serves.
    serving: Option<u64>,
    pinned: Option<(Position, Duration)>,
    retry_at: Duration,
    failures: u32,
}

impl Schedule {
    pub(crate) fn is_requested(&self) -> bool {
        self.requested > self.served.0
    }

    pub(crate) fn is_running(&self) -> bool {
        self.serving.is_some()
    }
}

impl Uploader {
    /// Makes this member upload its entries and a snapshot now. `Status::served` reports the returned ticket.
    pub fn request_snapshot(&mut self) -> u64 {
        self.snapshots.requested += 1;
        self.snapshots.requested
    }

    pub(super) fn plan_snapshot(&mut self, log: &mut dyn Log) {
        if self.is_busy(Lane::Snapshots) {
            return;
        }
        if let Some((position, pinned_at)) = self.snapshots.pinned {
            return self.upload_pinned(log, position, pinned_at);
        }
        if self.snapshots.is_requested()
            && let Some(error) = self.obstacle()
        {
            self.snapshots.served = (self.snapshots.requested, Some(error));
        }
        let Some(tracked) = self.writable().filter(|tracked| !tracked.history.is_empty()) else {
            return;
        };
        let (is_due, is_first) = (self.is_snapshot_due(tracked), tracked.restorable.is_none());
        let schedule = &mut self.snapshots;
        schedule.due_since = is_due.then(|| schedule.due_since.unwrap_or(self.now));
        schedule.error.take_if(|_| !is_due);
        // In an idle cluster, a missing snapshot is the only sign that the uploader is gone. Other members wait long
        // before they take over, because its upload may just be slow.
        let turn = |since| self.segments.is_active || self.now >= since + self.settings.timing.grace * self.rank;
        let is_wanted = schedule.due_since.is_some_and(turn) && self.now >= schedule.retry_at;
        if schedule.is_requested() || (is_wanted && (is_first || !self.is_stopping)) {
            schedule.serving = Some(schedule.requested);
            self.start(Lane::Snapshots, Task::Pin, Request::Pin);
        }
    }

    fn is_snapshot_due(&self, tracked: &Tracked) -> bool {
        let Some(newest) = tracked.history.snapshots.last() else {
            return true;
        };
        let has_gap = tracked.restorable < Some(tracked.history.tip()) && self.maintenance.is_unrepairable;
        // The history clock stands still while the cluster is down, and the wall clock can be set back.
        let age = tracked.clock(self.now).saturating_sub(newest.clock);
        let age = age.max(self.timeline.wall(self.now).saturating_sub(newest.taken.millis()));
        has_gap || (age >= millis(self.settings.interval) && self.timeline.applied() > newest.index)
    }

    pub(super) fn pinned(&mut self, result: Result<Response, String>) {
        match result {
            Ok(Response::Pinned(position)) => self.snapshots.pinned = Some((position, self.now)),
            Ok(response) => unreachable!("{response:?} is not a response to a pin"),
            Err(error) => self.snapshot_failed(error),
        }
    }

    fn upload_pinned(&mut self, log: &mut dyn Log, position: Position, pinned_at: Duration) {
        let history = self.writable().map(|tracked| tracked.history.name);
        let tracked = history.and_then(|name| self.histories.get_mut(&name));
        let named = match tracked.filter(|_| position.index <= self.timeline.applied()) {
            Some(tracked) => tracked.point_at(log, position.index).map(|point| {
                let taken = Moment::rounded_up(self.timeline.wall(self.now));
                (
                    tracked.history.name,
                    SnapshotObject::name(point, taken, position.revision, tracked.clock(self.now)),
                )
            }),
            None => Err(LogError::NotYet),
        };
        let error = match named {
            Ok((history, name)) => {
                let file = self.stored(name);
                let request = Request::UploadPinned {
                    history,
                    file: file.clone(),
                };
                self.snapshots.pinned = None;
                return self.start(Lane::Snapshots, Task::Snapshot { history, file }, request);
            }
            Err(LogError::NotYet) if self.now < pinned_at + self.settings.timing.recheck => return,
            Err(LogError::NotYet) => "the history could not be checked in time".to_owned(),
            Err(LogError::Gone { .. }) => "the WAL does not reach back to the end of the history".to_owned(),
            Err(LogError::Io(error)) => error,
        };
        self.snapshots.pinned = None;
        self.snapshot_failed(error);
        self.start(Lane::Snapshots, Task::Release, Request::Release);
    }

    pub(super) fn snapshot_finished(&mut self, history: HistoryName, file: String, error: Option<String>) {
        if let Some(error) = error {
            return self.snapshot_failed(error);
        }
        self.log(
            Severity::Info,
            "wrote a snapshot for the backup",
            &[("history", &history), ("name", &file)],
        );
        if let Some(tracked) = self.histories.get_mut(&history) {
            tracked.add(file, self.now);
        }
        let schedule = &mut self.snapshots;
        schedule.served = (schedule.serving.take().unwrap_or(0), None);
        (schedule.error, schedule.failures, schedule.due_since) = (None, 0, None);
    }

    fn snapshot_failed(&mut self, error: String) {
        self.failures += 1;
        self.log(Severity::Warning, "failed to write a snapshot for the backup", &[("error", &error)]);
        // Each attempt can upload the whole database.
        let schedule = &mut self.snapshots;
        schedule.retry_at = self.now + self.settings.timing.retry * (10 << schedule.failures.min(5));
        schedule.failures += 1;
        schedule.served = (schedule.serving.take().unwrap_or(0), Some(error.clone()));
        schedule.error = Some(error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::uploader::testing::Member;

    fn with_snapshots_every_ten_seconds() -> Member {
        let mut member = Member::new();
        member.uploader.settings.interval = Duration::from_secs(10);
        member
    }

    fn snapshot_indexes(member: &Member) -> Vec<u64> {
        member.histories()[0].snapshots.iter().map(|snapshot| snapshot.index).collect()
    }

    #[test]
    fn an_idle_cluster_takes_no_further_snapshot() {
        let mut member = with_snapshots_every_ten_seconds();
        member.run(60);
        assert_eq!(snapshot_indexes(&member), [1]);
        member.write_and_run(1);
        assert_eq!(snapshot_indexes(&member), [1, 2]);
    }

    #[test]
    fn a_clock_that_leaps_ahead_and_back_neither_expires_nor_stops_snapshots() {
        const MONTH_MILLIS: u64 = 30 * 86_400_000;
        let mut member = with_snapshots_every_ten_seconds();
        member.write_and_run(15);
        member.started += MONTH_MILLIS;
        member.write_and_run(15);
        member.started -= MONTH_MILLIS;
        member.write_and_run(15);
        assert_eq!(snapshot_indexes(&member), [1, 2, 3, 4]);
    }
}

//! Follows batches of entries from their append to their apply.

use std::collections::VecDeque;
use std::time::Duration;

use crate::Stage;
use crate::stages::Stages;

/// More batches in a stage are timed together with the newest one.
const MAX_BATCHES: usize = 4096;

/// The last index of each batch in a stage, and when the batch entered it.
#[derive(Default)]
struct Batches(VecDeque<(u64, Duration)>);

impl Batches {
    fn enter(&mut self, last: u64, now: Duration, stage: Stage, stages: &Stages) {
        let since = if self.0.len() < MAX_BATCHES { None } else { self.0.pop_back() };
        self.0.push_back((last, since.map_or(now, |(_, since)| since)));
        self.publish(stage, stages);
    }

    fn leave(&mut self, index: u64, now: Duration, stage: Stage, stages: &Stages) {
        while let Some((_, since)) = self.0.pop_front_if(|(last, _)| *last <= index) {
            stages.observe(stage, now.saturating_sub(since));
        }
        self.publish(stage, stages);
    }

    fn publish(&self, stage: Stage, stages: &Stages) {
        stages.set_oldest(stage, self.0.front().map(|(_, since)| *since));
    }
}

#[derive(Default)]
pub struct Pipeline {
    uncommitted: Batches,
    unapplied: Batches,
}

impl Pipeline {
    /// These entries go to the WAL, and replace any from `first` on.
    pub fn appended(&mut self, first: u64, last: u64, now: Duration, stages: &Stages) {
        while self.uncommitted.0.pop_back_if(|(index, _)| *index >= first).is_some() {}
        self.uncommitted.enter(last, now, Stage::Quorum, stages);
    }

    pub fn committed(&mut self, index: u64, now: Duration, stages: &Stages) {
        self.uncommitted.leave(index, now, Stage::Quorum, stages);
        self.unapplied.enter(index, now, Stage::Apply, stages);
    }

    /// Entries or a snapshot up to this index are applied.
    pub fn applied(&mut self, index: u64, now: Duration, stages: &Stages) {
        self.uncommitted.leave(index, now, Stage::Quorum, stages);
        self.unapplied.leave(index, now, Stage::Apply, stages);
    }
}

#[cfg(test)]
mod tests {
    use telemetry::metrics::Metrics;

    use super::*;

    #[test]
    fn the_oldest_batch_of_each_stage_is_in_flight() {
        let (stages, mut pipeline, ms) =
            (Stages::new(&Metrics::new(false)), Pipeline::default(), Duration::from_millis);
        let ages = || Vec::from_iter(stages.in_flight(ms(100)).into_iter().map(|work| (work.stage, work.age_ms)));
        pipeline.appended(1, 2, ms(10), &stages);
        pipeline.appended(3, 5, ms(20), &stages);
        pipeline.committed(2, ms(30), &stages);
        assert_eq!(ages(), [("quorum".to_owned(), 80), ("apply".to_owned(), 70)]);
        // A new leader replaces entries 3 to 5.
        pipeline.appended(3, 3, ms(40), &stages);
        pipeline.applied(2, ms(50), &stages);
        assert_eq!(ages(), [("quorum".to_owned(), 60)]);
        pipeline.applied(900, ms(60), &stages);
        assert_eq!(ages(), []);
    }
}

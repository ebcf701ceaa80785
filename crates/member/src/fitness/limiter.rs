//! Paces automatic leadership transfers, because each attempt can pause writes for an election timeout.
//!
//! A transfer that only improves matters waits for the cluster's backoff, whose record travels in the reports and so
//! binds the next leader too. A leader that must not lead waits only after its own attempts.

use std::time::Duration;

use api::MemberId;

use super::TransferCause;
use super::report::{Transfers, micros};

/// A pause doubles with each transfer or attempt, at most this often.
const MAX_DOUBLINGS: u32 = 4;
/// The backoff ends after this many of its intervals without a transfer.
const BACKOFF_RESET_INTERVALS: u32 = 4;
/// While no write commits, the usual interval would cost more than any transfer. It is then this many election timeouts,
/// and twice as many after two transfers in a row.
pub const OUTAGE_ELECTIONS: u32 = 5;
/// A leader that must not lead tries again after this many election timeouts, at first.
const RETRY_ELECTIONS: u32 = 2;

#[derive(Debug)]
pub(super) struct Limiter {
    interval: Duration,
    election: Duration,
    record: Transfers,
    /// This member's attempts to give up its current leadership, and the cause of the last.
    attempts: u32,
    last_cause: Option<TransferCause>,
    until_retry: Duration,
}

impl Limiter {
    pub(crate) fn new(interval: Duration, election: Duration) -> Limiter {
        Limiter {
            interval,
            election,
            record: Transfers::default(),
            attempts: 0,
            last_cause: None,
            until_retry: Duration::ZERO,
        }
    }

    pub(crate) fn record(&self) -> Transfers {
        self.record
    }

    pub(crate) fn adopt(&mut self, record: &Transfers) {
        if record.serial > self.record.serial {
            self.record = *record;
        }
    }

    pub(crate) fn tick(&mut self, tick: Duration, is_leader: bool) {
        self.record.age_us = self.record.age_us.saturating_add(micros(tick));
        self.record.pin_left_us = self.record.pin_left_us.saturating_sub(micros(tick));
        self.until_retry = self.until_retry.saturating_sub(tick);
        if !is_leader {
            self.forget_attempts();
        }
    }

    /// If two members both must not lead, each transfers leadership to the other as soon as it may. So the shortest
    /// pause remains, or they would do that at every tick.
    fn forget_attempts(&mut self) {
        self.attempts = 0;
        self.until_retry = self.until_retry.min(RETRY_ELECTIONS * self.election);
    }

    /// Lets `target` lead for this long, whatever the priorities are.
    pub(crate) fn pin(&mut self, target: MemberId, time: Duration) {
        self.record.serial = self.record.serial.saturating_add(1);
        self.record.pinned = target.0;
        self.record.pin_left_us = micros(time);
    }

    pub(crate) fn is_pinned(&self, id: u64) -> bool {
        self.record.pinned == id && self.record.pin_left_us > 0
    }

    /// Whether a transfer may begin now. If so, it is counted.
    pub(crate) fn admits(&mut self, cause: TransferCause) -> bool {
        match cause {
            TransferCause::Arbiter | TransferCause::StalledDisk | TransferCause::Damaged => self.admits_attempt(cause),
            TransferCause::Reach | TransferCause::Slow | TransferCause::Priority => self.admits_after(self.backoff()),
            TransferCause::CannotReplicate => {
                let pause = OUTAGE_ELECTIONS * self.election * self.record.streak.min(2);
                self.admits_after(pause.min(self.interval))
            }
        }
    }

    fn admits_attempt(&mut self, cause: TransferCause) -> bool {
        // An arbiter whose transfers keep failing has built up a long pause. If its disk then stalls or its data is
        // damaged, the transfer is urgent and more voters are eligible, so that backoff no longer applies.
        if self.last_cause == Some(TransferCause::Arbiter) && cause != TransferCause::Arbiter {
            self.forget_attempts();
        }
        if !self.until_retry.is_zero() {
            return false;
        }
        self.until_retry = self.election * (RETRY_ELECTIONS << self.attempts);
        self.attempts = MAX_DOUBLINGS.min(self.attempts + 1);
        self.last_cause = Some(cause);
        true
    }

    fn admits_after(&mut self, pause: Duration) -> bool {
        let age = Duration::from_micros(self.record.age_us);
        if age < pause {
            return false;
        }
        if age >= BACKOFF_RESET_INTERVALS * self.backoff() {
            self.record.streak = 0;
        }
        self.record.serial = self.record.serial.saturating_add(1);
        self.record.streak = self.record.streak.saturating_add(1);
        self.record.age_us = 0;
        true
    }

    fn backoff(&self) -> Duration {
        match self.record.streak {
            0 => Duration::ZERO,
            streak => self.interval * (1 << MAX_DOUBLINGS.min(streak - 1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The seconds at which a leader that always wants to transfer leadership may do so.
    fn admitted(limiter: &mut Limiter, cause: TransferCause, seconds: u32) -> Vec<u32> {
        let mut times = Vec::new();
        for second in 0..seconds {
            if limiter.admits(cause) {
                times.push(second);
            }
            limiter.tick(SECOND, true);
        }
        times
    }

    #[test]
    fn each_cause_has_its_pace() {
        let times = |cause, seconds| admitted(&mut Limiter::new(60 * SECOND, SECOND), cause, seconds);
        assert_eq!(times(TransferCause::Reach, 500), [0, 60, 180, 420]);
        assert_eq!(times(TransferCause::CannotReplicate, 30), [0, 5, 15, 25]);
        assert_eq!(times(TransferCause::Damaged, 100), [0, 2, 6, 14, 30, 62, 94]);
    }

    #[test]
    fn an_arbiters_failed_attempts_delay_neither_a_fault_nor_its_next_leadership() {
        for (cause, keeps_leading) in [(TransferCause::StalledDisk, true), (TransferCause::Arbiter, false)] {
            let mut limiter = Limiter::new(60 * SECOND, SECOND);
            assert_eq!(admitted(&mut limiter, TransferCause::Arbiter, 31).last(), Some(&30));
            limiter.tick(SECOND, keeps_leading);
            assert_eq!(admitted(&mut limiter, cause, 3), [2]);
        }
    }

    #[test]
    fn the_backoff_binds_the_next_leader_unless_it_must_not_lead() {
        let mut first = Limiter::new(60 * SECOND, SECOND);
        let mut next = Limiter::new(60 * SECOND, SECOND);
        assert!(first.admits(TransferCause::Priority));
        next.adopt(&first.record());
        assert!(next.admits(TransferCause::StalledDisk));
        assert_eq!(admitted(&mut next, TransferCause::Slow, 100), [60]);
    }
}

//! Carries out the results of [`crate::decide`]: the surveys before a force or a recovered member's first start, and the
//! wait of a member that a successor has replaced.

use std::time::Duration;

use super::transitions::{POLL_INTERVAL, Pending};
use super::{Action, End, Entry, Level, Lifecycle, Phase, Survey, Task};
use crate::bootstrap::OpenError;
use crate::decide::{Decision, Inquiry, Standing};
use crate::removal::PROBE_INTERVAL;
use crate::succession::Verdict;

impl Lifecycle {
    pub(super) fn inquire(&mut self, standing: Standing) -> Action {
        let (inquiry, decision) = Inquiry::begin(standing, self.now);
        self.follow(Box::new(inquiry), decision, Duration::ZERO)
    }

    pub(super) fn inquired(&mut self, mut inquiry: Box<Inquiry>, survey: &Survey) -> Action {
        let may_hide_one = survey.failures.iter().any(|failure| !failure.is_refused);
        let decision = inquiry.hear(self.now, &survey.responses, may_hide_one);
        self.follow(inquiry, decision, POLL_INTERVAL)
    }

    fn follow(&mut self, inquiry: Box<Inquiry>, decision: Decision, after: Duration) -> Action {
        match decision {
            // The claim stays until the member itself responds.
            Decision::Start(course) => self.start(Entry::Decided(inquiry.conclude(course))),
            Decision::Survey { urls, claim, reason, .. } => {
                self.claim = claim;
                self.wait(Level::Info, "checking the other members", reason);
                self.ask(Pending::Inquiry(inquiry), Action::Survey { after, urls })
            }
            Decision::Superseded(verdict) => self.await_undoing(verdict, true, Duration::ZERO),
            Decision::Refuse { spent, text } => {
                self.claim = None;
                self.refusal = Some(OpenError::Refused(text));
                match spent {
                    Some(spent) => self.ask(Pending::LastRecord, Action::Store(Task::Spend(spent))),
                    None => Action::Exit(End::Failed),
                }
            }
        }
    }

    /// Abandons the current action, because the running member has found its successor.
    pub fn supersede(&mut self, verdict: Verdict) -> Action {
        self.enter(Phase::Draining);
        self.ask(Pending::StopForSuccessor(Box::new(verdict)), Action::Stop(End::Superseded))
    }

    /// `is_recorded` says that the verdict has been seen on the disk. Only then can its absence be an operator's word.
    pub(super) fn await_undoing(&mut self, verdict: Verdict, is_recorded: bool, after: Duration) -> Action {
        self.enter(Phase::Superseded);
        self.claim = None;
        self.advice = Some(verdict.advice(&self.config.member_dir()));
        let (urls, verdict) = (verdict.urls(), Box::new(verdict));
        self.ask(Pending::Superseded { verdict, is_recorded }, Action::Survey { after, urls })
    }

    pub(super) fn review(&mut self, mut verdict: Verdict, is_recorded: bool, survey: &Survey) -> Action {
        // An empty member must not start with the settings of the old cluster.
        if !survey.local.has_wal {
            self.note(Level::Warning, "this member's data was moved away: stopping", []);
            return Action::Exit(End::Removed);
        }
        let is_lifted = is_recorded && !survey.local.has_verdict;
        match verdict.review(&survey.responses) {
            Some(reason) if !is_lifted => {
                self.wait(Level::Warning, "this member is superseded, and serves nothing", reason);
                self.await_undoing(verdict, is_recorded || survey.local.has_verdict, PROBE_INTERVAL)
            }
            _ => {
                self.note(Level::Warning, "this member is no longer superseded", []);
                self.ask(Pending::EndVerdict, Action::Store(Task::EndVerdict))
            }
        }
    }
}

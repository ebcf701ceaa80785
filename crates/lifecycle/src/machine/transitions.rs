//! The lifecycle's main loop: start the member, watch it, and stop it. `repair` and `join` have its two detours.

use std::time::Duration;

use api::MemberId;

use super::join::Join;
use super::recheck::Recheck;
use super::repair::Repair;
use super::salvage::Fallback;
use super::{Action, Damage, End, Entry, Event, Level, Note, Observation, Phase, Task};
use crate::admission::STABLE_FOR;
use crate::bootstrap::{Config, FirstContact, OpenError};
use crate::decide::{Force, Inquiry};
use crate::repair::{Evidence, Quarantine};
use crate::succession::Verdict;
use crate::survey::{Claim, ExistingCluster};
use crate::ticket::Invitation;

/// How soon damage is noticed that the reader itself does not report.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The same in quarantine, where each round reads files and asks the peers.
const QUARANTINE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Settings {
    /// The feature gate `SelfRepair`.
    pub repairs: bool,
    /// `--standby`.
    pub stays_learner: bool,
    /// A random number for the IDs of a cluster that this process forms.
    pub random: u32,
    /// `--backup-to`, for the advice to a member that cannot repair itself.
    pub backup: Option<String>,
}

/// The action whose result is next.
#[derive(Debug)]
pub(super) enum Pending {
    Start,
    Inquiry(Box<Inquiry>),
    StopForSuccessor(Box<Verdict>),
    Superseded {
        verdict: Box<Verdict>,
        is_recorded: bool,
    },
    EndVerdict,
    Contact(FirstContact),
    Confirm,
    Observe,
    Record {
        found: Quarantine,
        seen: Box<Observation>,
    },
    Promotion,
    SpendTicket,
    Checkpoint,
    Release,
    EndQuarantine,
    Repair(Box<Repair>),
    Salvage(Fallback),
    Join(Box<Join>),
    Stop(End),
    /// As `Stop`, before the files of an unconfirmed member are discarded.
    StopToDiscard,
    Discard,
    /// The last thing that a process does before it fails.
    LastRecord,
    Nothing,
}

#[derive(Debug)]
pub struct Lifecycle {
    pub(super) settings: Settings,
    pub(super) config: Config,
    pub(super) now: Duration,
    phase: Phase,
    pub(super) pending: Pending,
    /// Its result comes before that of `pending`.
    pub(super) recheck: Option<Recheck>,
    /// The activity, and what it waits for.
    waiting: Option<(&'static str, String)>,
    notes: Vec<Note>,
    /// [`Damage::advice`], while the member's data is unusable.
    pub(super) advice: Option<String>,
    /// In the last survey, another member of its cluster had completed a linearizable read.
    sees_quorum: bool,
    /// Why the peers' responses keep this member from running.
    pub(super) refusal: Option<OpenError>,
    pub(super) claim: Option<Claim>,
    /// What has been tried since a member last ran. A second attempt would be a loop.
    has_reread: bool,
    has_tried_repair: bool,
    has_joined: bool,
    /// As last observed.
    quarantine: Option<Quarantine>,
    /// The quarantine that is on the disk, and the last failure to put it there.
    recorded: Option<Quarantine>,
    record_failure: Option<String>,
    /// The repairs that have failed in a row, and the earliest time for the next.
    pub(super) failures: u32,
    pub(super) retry_at: Duration,
    /// When this learner was last unfit or lagging.
    unstable_at: Duration,
}

impl Lifecycle {
    /// The first action is to start the member with [`Entry::Stored`].
    pub fn new(config: Config, settings: Settings) -> Lifecycle {
        Lifecycle {
            settings,
            config,
            now: Duration::ZERO,
            phase: Phase::Starting,
            pending: Pending::Start,
            recheck: None,
            waiting: None,
            notes: Vec::new(),
            advice: None,
            sees_quorum: false,
            refusal: None,
            claim: None,
            has_reread: false,
            has_tried_repair: false,
            has_joined: false,
            quarantine: None,
            recorded: None,
            record_failure: None,
            failures: 0,
            retry_at: Duration::ZERO,
            unstable_at: Duration::ZERO,
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Why the member waits, for any caller of an unauthenticated port. Empty if it does not.
    pub fn reason(&self) -> String {
        self.waiting
            .as_ref()
            .map_or_else(String::new, |(activity, reason)| format!("{activity}: {reason}"))
    }

    /// See [`super::Status::empty_for`].
    pub fn empty_for(&self) -> Option<u64> {
        match &self.pending {
            Pending::Join(join) => join.empty_for(),
            _ => None,
        }
    }

    /// See [`super::Status::vacancy`].
    pub fn vacancy(&self) -> Option<u64> {
        match &self.pending {
            Pending::Join(join) => Some(join.vacancy),
            _ => None,
        }
    }

    /// See [`super::Status::claim`]. The driver must publish it before it carries out the next action.
    pub fn claim(&self) -> Option<Claim> {
        self.claim
    }

    /// The driver starts the member with this in place of its flag.
    pub fn force(&self) -> Force {
        self.config.force
    }

    /// Whether the member must postpone its disk snapshots ([`member::Progress::snapshots`]).
    pub fn holds_snapshots(&self) -> bool {
        matches!(&self.pending, Pending::Repair(repair) if repair.has_donor())
    }

    pub fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notes)
    }

    /// The error of a member that has stopped with [`End::Failed`], because of its peers' responses.
    pub fn take_refusal(&mut self) -> Option<OpenError> {
        self.refusal.take()
    }

    /// Takes the result of the last action, and returns the next one.
    ///
    /// # Panics
    /// If that action cannot have this result.
    pub fn step(&mut self, now: Duration, event: Event) -> Action {
        assert!(now >= self.now, "time goes back");
        self.now = now;
        if let Event::Rechecked(changed) = event {
            return self.rechecked(changed);
        }
        let action = match (std::mem::replace(&mut self.pending, Pending::Nothing), event) {
            (Pending::Start, Event::Started(contact, invitation)) => self.started(contact, invitation),
            (Pending::Contact(contact), Event::Reported(reports)) => self.contacted(contact, &reports),
            (Pending::Confirm, Event::Done(Ok(()))) => self.observe(Duration::ZERO),
            (Pending::Start, Event::Empty(ticket)) => self.begin_join(None, ticket.as_ref()),
            (Pending::Start, Event::Undecided(standing)) => self.inquire(*standing),
            (Pending::Inquiry(inquiry), Event::Surveyed(survey)) => self.inquired(inquiry, &survey),
            (Pending::StopForSuccessor(verdict), Event::Done(_)) => self.await_undoing(*verdict, false, Duration::ZERO),
            (Pending::Superseded { verdict, is_recorded }, Event::Surveyed(survey)) => {
                self.review(*verdict, is_recorded, &survey)
            }
            // If the record stays, that start finds it, and the wait goes on.
            (Pending::EndVerdict, Event::Done(_)) => self.start(Entry::Stored),
            (Pending::Start, Event::Corrupt(detail)) => self.found_corrupt(detail),
            (Pending::Start, Event::StartFailed(damage)) => self.start_failed(damage),
            (Pending::Observe, Event::Observed(seen)) => self.observed(seen),
            (Pending::Record { found, seen }, Event::Done(result)) => {
                self.note_record(found, result);
                self.heal(*seen)
            }
            (Pending::Promotion, Event::Done(result)) => {
                match result {
                    Ok(()) => self.stop_waiting(),
                    Err(reason) => self.wait(Level::Warning, "waiting to be promoted", reason),
                }
                self.observe(2 * POLL_INTERVAL)
            }
            // If the file stays, the next start tries again.
            (Pending::SpendTicket, Event::Done(_)) => self.observe(POLL_INTERVAL),
            (Pending::Checkpoint, Event::Done(result)) => self.checkpointed(result),
            (Pending::Release, Event::Done(Ok(()))) => self.ask(Pending::EndQuarantine, Action::EndQuarantine),
            (Pending::Release | Pending::EndQuarantine, Event::Done(result)) => self.released(result),
            (Pending::Repair(repair), event) => self.continue_repair(repair, event),
            (Pending::Salvage(fallback), Event::Salvaged(result)) => self.salvaged(fallback, result),
            (Pending::Join(join), event) => self.continue_join(join, event),
            (Pending::StopToDiscard, Event::Done(_)) => {
                self.ask(Pending::Discard, Action::Store(Task::DiscardUnconfirmed))
            }
            (Pending::Stop(end), Event::Done(_)) => Action::Exit(end),
            (Pending::Discard, Event::Done(Ok(()))) if self.config.auto_join => self.start(Entry::Stored),
            (Pending::Discard | Pending::LastRecord, Event::Done(result)) => {
                if let Err(error) = result {
                    self.note(Level::Error, "failed to update the data directory", [("error", error)]);
                }
                Action::Exit(End::Failed)
            }
            (pending, event) => panic!("{event:?} is no result of {pending:?}"),
        };
        self.check(&action);
        self.recheck_before(action)
    }

    /// The member has caught up, and may serve clients. The current action continues.
    pub fn serve(&mut self) {
        self.enter(Phase::Serving);
    }

    /// Abandons the current action, because the process is asked to stop or its member has been removed.
    pub fn interrupt(&mut self, end: End) -> Action {
        assert!(
            matches!(end, End::Requested | End::Removed),
            "only the lifecycle ends a member for {end:?}"
        );
        let has_stopped = matches!(self.pending, Pending::Discard);
        if has_stopped || !self.phase.has_member() {
            return self.ask(Pending::Nothing, Action::Exit(end));
        }
        self.enter(Phase::Draining);
        self.ask(Pending::Stop(end), Action::Stop(end))
    }

    fn check(&self, action: &Action) {
        let needs_member = match action {
            Action::Observe(_) | Action::Stop(_) | Action::AskForPromotion(_) | Action::Checkpoint => true,
            Action::Contact(_) | Action::Confirm | Action::EndQuarantine => true,
            Action::Start(_)
            | Action::Ask { .. }
            | Action::Store(Task::InstallCopy { .. } | Task::SetAside(_) | Task::Salvage) => false,
            _ => return,
        };
        assert_eq!(self.phase.has_member(), needs_member, "{action:?} while {:?}", self.phase);
    }

    pub(super) fn ask(&mut self, pending: Pending, action: Action) -> Action {
        self.pending = pending;
        action
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        assert!(
            self.phase == phase || self.phase.leads_to(phase),
            "from {:?} to {phase:?}",
            self.phase
        );
        self.phase = phase;
    }

    pub(super) fn note<const N: usize>(
        &mut self,
        level: Level,
        message: &'static str,
        fields: [(&'static str, String); N],
    ) {
        let fields = fields.into();
        self.notes.push(Note { level, message, fields });
    }

    /// Sets the reason for waiting, and logs it if it is new. It must not name a key.
    pub(super) fn wait(&mut self, level: Level, activity: &'static str, reason: String) {
        let waiting = Some((activity, reason.clone()));
        if self.waiting == waiting {
            return;
        }
        self.waiting = waiting;
        let advice = if self.sees_quorum { None } else { self.advice.clone() };
        if level == Level::Error {
            let running_in = self.quarantine.as_ref().filter(|_| self.phase.has_member());
            let advice =
                advice.unwrap_or_else(|| crate::bootstrap::assessment::quarantine_advice(&self.config, running_in));
            let backup = self.settings.backup.clone().unwrap_or_else(|| "none is configured".to_owned());
            self.note(level, activity, [("reason", reason), ("advice", advice), ("backup", backup)]);
        } else if let Some(advice) = advice {
            self.note(level, activity, [("reason", reason), ("advice", advice)]);
        } else {
            self.note(level, activity, [("reason", reason)]);
        }
    }

    /// If the quorum is lost, even an unchanged reason for waiting is logged again, now with the advice.
    pub(super) fn set_sees_quorum(&mut self, sees_quorum: bool) {
        if self.sees_quorum && !sees_quorum && self.advice.is_some() {
            self.stop_waiting();
        }
        self.sees_quorum = sees_quorum;
    }

    pub(super) fn stop_waiting(&mut self) {
        self.waiting = None;
    }

    pub(super) fn start(&mut self, entry: Entry) -> Action {
        self.enter(Phase::Starting);
        self.stop_waiting();
        self.advice = None;
        self.sees_quorum = false;
        self.ask(Pending::Start, Action::Start(entry))
    }

    pub(super) fn forget_attempts(&mut self) {
        self.has_reread = false;
        self.has_tried_repair = false;
        self.has_joined = false;
    }

    fn started(&mut self, contact: Option<FirstContact>, invitation: Option<Invitation>) -> Action {
        self.config.invitation = invitation;
        // A restart within this process is no further use of the flag.
        if self.config.force != Force::No {
            self.config.force = Force::Spent;
        }
        self.claim = None;
        self.forget_attempts();
        self.recorded = None;
        self.unstable_at = self.now;
        let Some(contact) = contact else {
            self.enter(Phase::CatchingUp);
            return self.observe(Duration::ZERO);
        };
        self.enter(Phase::Confirming);
        self.seek_confirmation(contact)
    }

    fn contacted(&mut self, mut contact: FirstContact, reports: &[(MemberId, ExistingCluster)]) -> Action {
        if let Err(refusal) = reports.iter().try_for_each(|(peer, cluster)| contact.hear(*peer, cluster)) {
            self.refusal = Some(refusal);
            self.enter(Phase::Draining);
            // Only here may data be discarded: this member has never taken part in Raft. Restored data stays.
            let next = if contact.is_restored() {
                Pending::Stop(End::Failed)
            } else {
                Pending::StopToDiscard
            };
            return self.ask(next, Action::Stop(End::Failed));
        }
        if !contact.is_confirmed() {
            self.wait(Level::Info, "waiting for the other initial members", contact.explain(reports));
        }
        self.seek_confirmation(contact)
    }

    fn seek_confirmation(&mut self, contact: FirstContact) -> Action {
        if !contact.is_confirmed() {
            return self.ask(Pending::Contact(contact.clone()), Action::Contact(contact));
        }
        self.stop_waiting();
        self.enter(Phase::CatchingUp);
        self.ask(Pending::Confirm, Action::Confirm)
    }

    /// A member keeps its ID for as long as it has its WAL.
    fn start_failed(&mut self, damage: Option<Damage>) -> Action {
        let damage = match damage {
            Some(damage) if !self.config.force.is_unspent() => damage,
            _ => return Action::Exit(End::Failed),
        };
        if damage.is_read_error && !std::mem::replace(&mut self.has_reread, true) {
            return self.start(Entry::Stored);
        }
        self.advice = Some(damage.advice);
        match damage.identity {
            Some(identity) if !self.has_tried_repair => {
                self.has_tried_repair = true;
                self.begin_stopped_repair(damage.found, identity, damage.is_alone)
            }
            None if self.config.auto_join && !self.has_joined && !damage.is_alone => {
                let detail = damage.found.detail.clone();
                let message = "this member's data is unusable, so it must join under a new ID";
                self.note(Level::Error, message, [("detail", detail)]);
                self.has_joined = true;
                let found = Quarantine {
                    evidence: Evidence::Wal,
                    ..damage.found
                };
                self.begin_join(Some(found), None)
            }
            _ => Action::Exit(End::Failed),
        }
    }

    pub(super) fn observe(&mut self, after: Duration) -> Action {
        self.ask(Pending::Observe, Action::Observe(after))
    }

    pub(super) fn observe_in_quarantine(&mut self) -> Action {
        self.observe(QUARANTINE_INTERVAL)
    }

    fn observed(&mut self, seen: Observation) -> Action {
        self.quarantine = seen.quarantine.as_ref().map(|(found, _)| found.clone());
        let Some((found, local)) = &seen.quarantine else {
            return self.seek_promotion(&seen);
        };
        self.unstable_at = self.now;
        if local.is_disproved && found.is_refutable() {
            // The record goes first. If it outlived the quarantine, a power loss would make this member distrusted.
            self.recorded = None;
            return self.ask(Pending::Release, Action::Store(Task::Release));
        }
        match found.lasting() {
            Some(found) if self.recorded.as_ref() != Some(&found) => {
                let action = Action::Store(Task::Record(found.clone()));
                let seen = Box::new(seen);
                self.ask(Pending::Record { found, seen }, action)
            }
            _ => self.heal(seen),
        }
    }

    fn released(&mut self, result: Result<(), String>) -> Action {
        match result {
            Ok(()) => {
                self.stop_waiting();
                let cause = "the whole database on the disk matches its checksums".to_owned();
                self.note(Level::Warning, "ended this member's quarantine", [("cause", cause)]);
            }
            Err(error) => self.wait(Level::Warning, "waiting to end this member's quarantine", error),
        }
        self.observe(POLL_INTERVAL)
    }

    fn note_record(&mut self, found: Quarantine, result: Result<(), String>) {
        match result {
            Ok(()) => self.recorded = Some(found),
            Err(error) if self.record_failure.as_ref() == Some(&error) => {}
            Err(error) => {
                self.record_failure = Some(error.clone());
                self.note(Level::Error, "failed to record the quarantine", [("error", error)]);
            }
        }
    }

    /// A learner asks for its promotion once it has kept up for [`STABLE_FOR`].
    fn seek_promotion(&mut self, seen: &Observation) -> Action {
        let find = |id| seen.members.iter().find(|member| member.id() == id);
        if self.config.invitation.take_if(|it| it.is_fulfilled(&seen.members)).is_some() {
            return self.ask(Pending::SpendTicket, Action::Store(Task::SpendTicket));
        }
        let seeks_vote = self.config.may_apply() && !self.settings.stays_learner && !self.config.is_shadow;
        if !seeks_vote || !find(seen.member).is_some_and(|local| local.is_learner) {
            self.stop_waiting();
            self.unstable_at = self.now;
            return self.observe(POLL_INTERVAL);
        }
        let urls = find(seen.leader).map_or(&[][..], |leader| &leader.peer_urls);
        if urls.is_empty() || !seen.is_current || !seen.is_fit {
            self.unstable_at = self.now;
        }
        if self.now < self.unstable_at + STABLE_FOR {
            return self.observe(POLL_INTERVAL);
        }
        // Each URL gets its turn.
        let url = urls[self.now.as_secs() as usize % urls.len()].clone();
        self.ask(Pending::Promotion, Action::AskForPromotion(url))
    }
}

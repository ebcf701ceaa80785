//! Whether this member is quarantined, and what that means for requests. [`lifecycle::Lifecycle`] acts on it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::compare::CompareTarget;
use api::pb::etcdserverpb::request_op::Request as Operation;
use api::pb::etcdserverpb::{Compare, PutRequest, RequestOp};
use api::{Code, Status};
use crossbeam_channel::{Receiver, Sender, bounded};
use lifecycle::{Evidence, Health, Quarantine};
use member::{Input, Request};
use telemetry::log::{self, field};

use super::{Condition, Local, store_error};
use crate::queues::{RaftCommand, RaftQueue};

/// How long the only voter verifies its database before it adds a member. `etcdctl` waits 5 s for the response.
const VERIFY_BEFORE_ADD: Duration = Duration::from_secs(1);
const VERIFY_STEP_BYTES: usize = 1 << 20;

pub(crate) struct Damage {
    local: Arc<Local>,
    raft: Arc<RaftQueue>,
    condition: Arc<Condition>,
    scrub_requests: (Sender<()>, Receiver<()>),
}

impl Damage {
    pub(super) fn new(local: &Arc<Local>, raft: &Arc<RaftQueue>, condition: &Arc<Condition>) -> Damage {
        Damage {
            local: local.clone(),
            raft: raft.clone(),
            condition: condition.clone(),
            scrub_requests: bounded(1),
        }
    }

    /// Quarantines this member, unless it already is for as strong a reason.
    pub(crate) fn quarantine(&self, found: Quarantine) {
        let is_new = self.condition.quarantine.send_if_modified(|state| {
            let all = Some(state.clone().map_or_else(|| found.clone(), |known| known.with(found.clone())));
            std::mem::replace(state, all) != *state
        });
        self.condition.refresh_health();
        if is_new {
            self.local.metrics.quarantined.with(&[found.evidence.name()]).set(1);
            self.local.record_event(recorder::EventKind::Quarantined, found.evidence.name());
            let id = field("local-member-id", self.local.member_id.to_string());
            let fields = [id, field("evidence", found.evidence.name()), field("detail", found.detail)];
            log::error("this member's data is damaged, and it is quarantined", &fields);
            self.raft.send(RaftCommand::Input(Input::Quarantine));
        }
    }

    /// Ends the scrubber's pause, after a failed read of the WAL. The scrubber decides whether that is damage.
    pub(crate) fn request_scrub(&self) {
        let _ = self.scrub_requests.0.try_send(());
    }

    pub(crate) fn scrub_requests(&self) -> &Receiver<()> {
        &self.scrub_requests.1
    }

    /// Quarantines this member if any read has found damage. Returns whether it is quarantined.
    pub(crate) fn notice(&self) -> bool {
        if let Some(detail) = self.local.backend.damage() {
            self.quarantine(Quarantine::new(Evidence::Database, detail));
        }
        self.condition.state().is_quarantined()
    }

    /// A disk snapshot has made the damage to the WAL obsolete. `recorded` is any other reason for the quarantine.
    pub(crate) fn end_wal_quarantine(&self, recorded: Option<Quarantine>) {
        self.condition.quarantine.send_modify(|state| {
            *state = recorded
                .into_iter()
                .chain(state.as_ref().and_then(Quarantine::lasting))
                .reduce(Quarantine::with);
            if state.is_none() {
                // Under the lock, so that it cannot overtake the input of a later finding.
                self.raft.send(RaftCommand::EndQuarantine);
            }
        });
        self.local.metrics.quarantined.with(&[Evidence::Wal.name()]).set(0);
        self.condition.refresh_health();
    }

    /// See [`lifecycle::Action::EndQuarantine`].
    pub(crate) fn end_database_quarantine(&self) -> Result<(), String> {
        let has_ended = self.condition.quarantine.send_if_modified(|state| {
            let has_ended = state
                .take_if(|found| found.is_refutable() && self.local.backend.dismiss_damage())
                .is_some();
            if has_ended {
                // Under the lock, so that neither overtakes a later finding.
                self.raft.send(RaftCommand::EndQuarantine);
                self.local.metrics.quarantined.with(&[Evidence::Database.name()]).set(0);
            }
            has_ended
        });
        self.condition.refresh_health();
        if has_ended {
            Ok(())
        } else {
            Err("it has found more damage".to_owned())
        }
    }

    /// A new member may need the leader's snapshot, and a second voter stops all writes until it has one. No other
    /// member could replace the only voter as the sender, so that one first looks for damage that no read has met yet.
    pub(super) async fn check_can_send_snapshot(&self) -> Result<(), Status> {
        if self.local.has_other_voters() && !self.local.leads() {
            return Ok(());
        }
        if !self.local.has_other_voters() {
            let (view, deadline) = (self.local.backend.view(), Instant::now() + VERIFY_BEFORE_ADD);
            // The backend records the damage that this finds.
            let verify = move || {
                let mut next = view.verify_small_buckets().ok().map(|_| backend::RevisionKey::default());
                while let Some(from) = next.filter(|_| Instant::now() < deadline) {
                    next = view.scrub(from, VERIFY_STEP_BYTES).ok().flatten();
                }
            };
            let _ = tokio::time::timeout(VERIFY_BEFORE_ADD, tokio::task::spawn_blocking(verify)).await;
        }
        self.notice();
        if !self
            .condition
            .quarantine
            .borrow()
            .as_ref()
            .is_some_and(Quarantine::prevents_snapshots)
        {
            return Ok(());
        }
        self.check_trusted()?;
        let problem = "its database is damaged, so it cannot send a snapshot to a new member";
        if self.local.has_other_voters() {
            return Err(self.error(problem));
        }
        let text = format!(
            "etcdserver: this member is quarantined: {problem}. If all keys are readable, discard the history with \
             `etcdctl compaction --physical {}`; otherwise overwrite or delete the corrupt keys, and compact after that. \
             Add the member once the quarantine has ended",
            self.local.store.revision()
        );
        Err(Status::new(Code::FailedPrecondition, text))
    }

    /// Clients retry `Unavailable` on another member, and report `DataLoss`.
    pub(crate) fn error(&self, problem: impl std::fmt::Display) -> Status {
        if self.local.has_other_voters() {
            Status::new(
                Code::Unavailable,
                format!("etcdserver: this member is quarantined: {problem}; use another endpoint"),
            )
        } else {
            Status::new(
                Code::DataLoss,
                format!("etcdserver: {problem}; overwrite or delete the key, or restore a backup"),
            )
        }
    }

    /// As [`store_error`], and quarantines this member if the error shows damage.
    pub(crate) fn read_error(&self, error: mvcc::MvccError) -> Status {
        if error.is_damage() && self.notice() {
            self.error(error)
        } else {
            store_error(error)
        }
    }

    /// With checksums as the evidence, each read is still verified. With a hash, none can be.
    pub(crate) fn check_trusted(&self) -> Result<(), Status> {
        if self.condition.state().health == Health::Distrusted {
            return Err(self.distrust_error());
        }
        Ok(())
    }

    pub(crate) fn distrust_error(&self) -> Status {
        if !self.local.has_other_voters() {
            let text = "etcdserver: this member is quarantined: its data cannot be verified; restore a backup, or accept \
                        the data with the command in its log";
            return Status::new(Code::DataLoss, text);
        }
        self.error("its data differs from that of the other members, or cannot be verified")
    }

    /// Whether a write must pass [`Damage::check_applicable`].
    pub(super) fn may_be_inapplicable(&self, request: &Request) -> bool {
        let reads_pair = |compare: &Compare| matches!(compare.target(), CompareTarget::Value | CompareTarget::Lease);
        let keeps_pair = |put: &PutRequest| put.ignore_value || put.ignore_lease;
        let may_read_pair = |operation: &RequestOp| match &operation.request {
            Some(Operation::RequestPut(put)) => keeps_pair(put),
            other => matches!(other, Some(Operation::RequestTxn(_))),
        };
        let depends_on_pair = match request {
            Request::Put(put) => keeps_pair(put),
            Request::Txn(txn) => {
                txn.compare.iter().any(reads_pair) || txn.success.iter().chain(&txn.failure).any(may_read_pair)
            }
            _ => false,
        };
        // A member without peers could never get past such an entry, so it does not wait for known damage.
        self.condition.state().is_quarantined() || depends_on_pair && !self.local.has_other_voters()
    }

    /// Refuses a write that this member could not apply.
    pub(super) async fn check_applicable(
        &self,
        client: crate::queues::Client,
        request: &Request,
    ) -> Result<(), Status> {
        let (store, request) = (self.local.store.clone(), request.clone());
        let check = move || match &request {
            Request::Put(put) => store.check_put_inputs(put),
            Request::Txn(txn) => store.check_txn_inputs(txn),
            _ => Ok(()),
        };
        self.local
            .pools
            .read_short(client, check)
            .await?
            .map_err(|error| self.read_error(error))
    }
}

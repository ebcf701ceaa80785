//! One cluster member as deterministic state machines: proposals, replication, apply, leases, RBAC, membership, alarms
//! and snapshots.
//!
//! Two state machines, joined by a bounded queue, do most of the work. [`replicate::Replicator`] orders proposals
//! through Raft, and decides what the WAL must write. [`apply::Applier`] executes each committed entry exactly once.
//!
//! This crate reads no clock, never sleeps, starts no thread and opens no file directly. Time is an argument, a
//! [`std::time::Duration`] since the process started, and files go through [`world::Disk`]. The *driver* supplies both,
//! and carries out the effects: `service` with threads and sockets, or the simulator. It works as follows:
//!
//! 1. `lifecycle::open` returns the state machines, the WAL, the committer and the shared handles.
//! 2. One thread at a time steps the `Replicator` with [`replicate::Input`]s, and carries out its
//!    [`replicate::Effect`]s. `Append` and `RecordSnapshot` go to the WAL's thread in order ([`replicate::LogBatch`]
//!    says when to sync), and each sync is reported back as `LogSynced`.
//! 3. One thread at a time runs [`driver::ApplyStage`] on the commands that [`driver::route_effect`] derives from those
//!    effects, and carries out the resulting effects in order.
//! 4. Any thread reads [`handles::Handles`], and steps the state machines of single requests and of background work:
//!    [`admission::gate`], [`prefix_quota`], [`lease_call`], [`cluster::guards`] and [`maintenance`].
//!
//! The crate `lifecycle` decides when those steps begin and end, and repairs or joins in between.

mod admission;
mod alarms;
mod apply;
mod auth;
mod cluster;
mod database;
mod driver;
mod duties;
mod entry;
mod fitness;
mod handles;
mod lease_call;
mod lessor;
pub mod limits;
mod maintenance;
mod nospace;
mod prefix_quota;
mod progress;
mod propose;
mod quota;
mod replicate;
mod replication;
mod request;
mod shadow;
mod snapshot;

pub use admission::gate::{PendingWrite, Space, WriteGate, check_space};
pub use admission::mixed::Precheck;
pub use admission::{Content, Origin, Submission};
pub use alarms::Alarms;
pub use apply::short::is_short_and_warm;
pub use apply::{Applied, Applier, ApplyError, ApplyEvent, ApplyOutcome, Observer, Parts, RequestResult, Response};
pub use auth::password::{DEFAULT_BCRYPT_COST, encode_password_hash, hash_password, password_matches};
pub use auth::{Auth, AuthInfo, AuthResponse, ROOT, check_name};
pub use cluster::guards::{Guards, Rejection, STABLE_AFTER};
pub use cluster::id::{derive_cluster_id, derive_member_id};
pub use cluster::store::put_member;
pub use cluster::{ChangeError, Cluster, LoadError, Member, MemberChange, State, Version, load_cluster};
pub use database::{DatabaseFile, UnsupportedDatabase, check_database};
pub use driver::{ApplyCommand, ApplyEffect, ApplyStage, DUTY_INTERVAL, route_effect};
pub use duties::{Duties, DutiesConfig, VersionMonitor, is_downgraded, set_downgrade, set_version};
pub use fitness::limiter::OUTAGE_ELECTIONS;
pub use fitness::redirect::{Call, Connection, Decision, MAX_RETRIED_BYTES, Redirector, Retries};
pub use fitness::{
    BackupKind, Cause, Delays, FitnessSettings, Outlook, Report, Transfer, TransferCause, Verdict, successor_wait,
};
pub use handles::Handles;
pub use lease_call::{
    LEASE_RETRY_INTERVAL, LeaseCall, LeaseEvent, LeaseOutcome, LeaseQuery, LeaseStep, renew_in_batch, time_to_live,
};
pub use lessor::{LeaseError, LeaseInfo, LeaseWriter, Lessor, LessorConfig};
pub use maintenance::budget::{Budget, MIN_CHARGE, Urgency};
pub use maintenance::commits::{CommitPacer, MAX_COMMIT_DELAY};
pub use maintenance::compaction::{AutoCompactor, CompactionMode, REVISION_INTERVAL};
pub use maintenance::corruption::{
    CheckEvent, CheckKind, CheckStep, CorruptionCheck, HashResponses, Mismatch, PeerHash, hash_differs,
};
pub use maintenance::defrag::{AutoDefrag, DefragStep, DefragTrigger, MIN_FREE_BYTES, STEP_PAGES};
pub use maintenance::pacing::{PACED_BYTES, is_commit_full, is_near_quota, paced_parts};
pub use nospace::{NoSpaceRecovery, nospace_recovery};
pub use prefix_quota::{
    Excess, PrefixQuotas, QuotaTable, QuotaVerdict, QuotaView, Reservation, Ticket, Usage, check_settings,
    is_rejection, reaches_settings,
};
pub use progress::{Position, Progress};
pub use propose::{RequestIds, Waiters, wrap_request};
pub use quota::{Quota, lease_cost, put_cost, txn_cost};
pub use replicate::wal_surveyor::{WalSurveyor, segments_from};
pub use replicate::{
    Committed, Effect, Effects, Election, ElectionCause, EntryKind, Input, LogAck, LogBatch, Proposal, ProposalId,
    ReadContext, ReplicationStatus, Replicator, Start, StartError, WalRead, WalReader, Witness,
};
pub use request::{AuthRequest, Body, Operation, Request, decode_request};
pub use shadow::{Comparisons, ShadowVerdict};
pub use snapshot::parts::{PART_BYTES, encode_part, part_places};
pub use snapshot::{DiskSnapshot, Incoming, Outgoing, ReceiveError, Saved, SendError, purge_old_files, write_part};

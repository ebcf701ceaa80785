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
//! 1. [`bootstrap::open`] returns the state machines, the WAL, the committer and the shared handles.
//! 2. One thread at a time steps the `Replicator` with [`replicate::Input`]s, and carries out its
//!    [`replicate::Effect`]s. `Append` and `RecordSnapshot` go to the WAL's thread in order ([`replicate::LogBatch`]
//!    says when to sync), and each sync is reported back as `LogSynced`.
//! 3. One thread at a time runs [`driver::ApplyStage`] on the commands that [`driver::route`] derives from those
//!    effects, and carries out the resulting effects in order.
//! 4. Any thread reads [`handles::Handles`], and steps the state machines of single requests and of background work:
//!    [`admission::gate`], [`prefix_quota`], [`lease_call`], [`cluster::guards`], [`removal`] and [`maintenance`].
//!
//! [`lifecycle::Lifecycle`] decides when those steps begin and end, and repairs or joins in between.

pub mod admission;
pub mod alarms;
pub mod apply;
pub mod auth;
pub mod cluster;
pub mod database;
pub mod driver;
pub mod duties;
pub mod entry;
pub mod fitness;
pub mod handles;
pub mod lease_call;
pub mod lessor;
pub mod limits;
pub mod maintenance;
pub mod nospace;
pub mod prefix_quota;
pub mod propose;
pub mod quota;
pub mod replicate;
pub mod replication;
pub mod request;
pub mod shadow;
pub mod snapshot;
pub mod stats;
pub mod wal_extent;

//! One member of a cluster as deterministic machines: propose, replicate, apply, lease, auth, cluster, alarm, snapshot.
//!
//! Two machines joined by a bounded queue do the work: [`replicate::Replicator`] orders proposals and says what the log
//! has to write, [`apply::Applier`] gives each committed entry its effect, exactly once. The shell's threads and the
//! simulator drive the same two. Nothing here reads a clock, sleeps, spawns a thread or opens a file by itself: time is
//! passed in as a [`std::time::Duration`] since the process started, files go through [`world::Disk`].
//!
//! How a shell drives it:
//!
//! 1. [`bootstrap::open`] gives the machines, the write-ahead log, the committer and the shared handles.
//! 2. One thread owns the `Replicator`: it feeds [`replicate::Input`]s and carries out the [`replicate::Effect`]s.
//!    `Append` and `RecordSnapshot` go, in order, to the thread that owns the log ([`replicate::LogBatch`] says when a
//!    sync is due); its acknowledgement comes back as `LogSynced`.
//! 3. One thread runs [`driver::ApplyStage`] on the commands that [`driver::route`] makes of those effects, and carries
//!    out its effects in order.
//! 4. Any thread reads [`handles::Handles`], and steps the state machines of single requests and of background work:
//!    [`admission::gate`], [`prefix_quota`], [`lessor::call`], [`cluster::guards`], [`removal`] and [`maintenance`].

pub mod admission;
pub mod alarms;
pub mod apply;
pub mod auth;
pub mod bootstrap;
pub mod cluster;
pub mod database;
pub mod driver;
pub mod duties;
pub mod handles;
pub mod lessor;
pub mod limits;
pub mod maintenance;
pub mod methods;
pub mod nospace;
pub mod prefix_quota;
pub mod propose;
pub mod quota;
pub mod removal;
pub mod replicate;
pub mod request;
pub mod snapshot;
pub mod stats;

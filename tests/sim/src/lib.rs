//! Deterministic simulation of clusters and backups, and the history checkers that verify them.
//!
//! The library does no I/O, reads no clock and starts no thread. Disks, time and links are simulated, and a real
//! cluster's history carries the timestamps of its recorder.
//!
//! - `checkers`: linearizability, revision order, watches, leases and durability, for simulated and real clusters.
//! - `cluster`: the simulation of a cluster.
//! - `backups`: the simulation of continuous backups.
//! - `recovery`: the recovery paths that simulation runs need not reach.

pub mod backups;
pub mod checkers;
pub mod cluster;
pub mod recovery;

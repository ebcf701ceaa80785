//! Black-box tests of Raft's rules, on small single-threaded clusters with dropped, delayed and forged messages.
//!
//! Cases that Go raft's scripts cover (`../scripts`) are not repeated here.

mod cluster;
mod elections;
mod invalid_messages;
mod limits;
mod membership;
mod reads;
mod replication;
mod snapshots;
mod transfer;

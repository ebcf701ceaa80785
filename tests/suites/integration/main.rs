//! Tests of the library crates through their public items, with one module for each crate.
//!
//! They share one executable in a package of their own. Inside an optimized crate's package, Cargo would optimize them
//! too, which takes longer than running them.

mod backend;
mod bolt;
mod client;
mod http2;
mod member;
mod mvcc;
mod peer;
mod quorate;
mod raft;
mod sim;
mod wal;
mod x509;

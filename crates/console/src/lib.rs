//! The read-only web console that `etcdctl console` serves.
//!
//! Invariants:
//!
//! - Every request needs the token and a loopback `Host`, so neither another local user nor a web page can read through it.
//! - Only GET is served, and no route calls a method that writes.
//! - The page loads nothing from elsewhere, and its policy forbids inline scripts and HTML from strings.
//! - A value reaches the page only when it is asked for, and a Kubernetes Secret's data only after a confirmation.

mod history;
mod routes;
mod server;
mod source;

pub use server::serve;
pub use source::{Detail, Lookup, Source, Subject};

//! The clients of the lab.
//!
//! - Our own library makes the checked load: `load`, `kv_clients`, `watchers` and `proxy`. They write the `recorder` and
//!   the `history`.
//! - Other libraries run in their own languages, each as a `library` process. A `session` is one of them on one of the
//!   `routes`, and counts its harm. `sessions` drives them all, and `source` writes their events.

pub(crate) mod history;
pub(crate) mod kv_clients;
mod library;
pub(crate) mod load;
pub(crate) mod proxy;
pub(crate) mod recorder;
pub(crate) mod routes;
mod session;
pub(crate) mod sessions;
mod source;
pub(crate) mod watchers;

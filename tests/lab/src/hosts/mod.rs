//! The one way to start hosts: a `site` has the network, and a `host` for each member. `tools` are the operator's view.
//! Faults and each member's `log` write the `journal`, which the checks read.

pub mod endpoints;
pub mod host;
pub mod journal;
pub mod log;
pub mod pki;
pub mod profile;
pub mod site;
pub mod tools;

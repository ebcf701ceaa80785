//! The one way to start hosts: a `site` has the network, and a `host` for each member. `tools` are the operator's view.
//! Faults and each member's `log` write the `journal`, which the checks read.

pub(crate) mod endpoints;
pub(crate) mod host;
pub(crate) mod journal;
pub(crate) mod log;
pub(crate) mod pki;
pub(crate) mod profile;
pub(crate) mod site;
pub(crate) mod tools;

//! The rules of `etcdctl doctor`: from evidence about a cluster to findings, root cause first.
//!
//! Invariants:
//!
//! - A diagnosis depends only on the evidence, so a saved bundle gives the same one anywhere and at any time.
//! - Health needs proof from every member, and what is out of reach is unknown, not down.
//!   `docs/internals/serving.md#invariants-of-the-doctor` has these.
//! - Evidence is untrusted. No text in a diagnosis has a control character, and no command quotes a name.

mod agreement;
mod certificates;
mod cluster;
mod details;
mod diagnosis;
mod evidence;
mod failure;
mod headline;
mod margin;
mod metrics;
mod render;
mod rules;
mod servers;
mod stopping;
#[cfg(test)]
mod tests;

pub use agreement::{HashPlan, plan_hashes};
pub use certificates::{CertificateSummary, certificates};
pub use details::member_details;
pub use diagnosis::{Diagnosis, Finding, MemberSummary, Severity, diagnose};
pub use evidence::{Evidence, Hash, Identity, PeerAccess, PeerPort, Probe, Read, Status, flags_of_command_line};
pub use failure::{FailureKind, RequestError};
pub use metrics::Scrape;
pub use stopping::{STOP_WINDOW, StopRefusal, check_stop, inconclusive_failure};

//! The rules of `etcdctl doctor`: from evidence about a cluster to findings, root cause first.
//!
//! Invariants:
//!
//! - A diagnosis depends only on the evidence, so a saved bundle gives the same one anywhere and at any time.
//! - Health needs proof from every member, and what is out of reach is unknown, not down.
//!   `docs/internals/serving.md#invariants-of-the-doctor` has these.
//! - Evidence is untrusted. No text in a diagnosis has a control character, and no command quotes a name.

mod agreement;
pub mod certificates;
mod cluster;
mod details;
pub mod evidence;
mod headline;
mod margin;
mod metrics;
mod render;
mod rules;
mod servers;
pub mod stopping;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use agreement::{HashPlan, plan_hashes};
pub use details::{LinkDetails, MemberDetails, Use, member_details};
pub use evidence::{Evidence, Hash, Probe, Read, Status, flags_of_command_line};
pub use metrics::Scrape;

use cluster::{Cluster, Member, State};
use headline::Headline;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Healthy = 0,
    Warning = 1,
    Critical = 2,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Finding {
    pub id: &'static str,
    /// `Healthy` for a note, which does not change the verdict.
    pub severity: Severity,
    /// The member's name, or its ID if it has none. Empty for the whole cluster.
    pub member: String,
    pub evidence: String,
    pub advice: String,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberSummary {
    pub name: String,
    pub id: String,
    pub role: &'static str,
    pub state: &'static str,
    /// The implementation, and the etcd version that it reports.
    pub version: String,
    /// Quorate's own version, with the commit from 0.2.0 on. `None` for etcd and for a member without metrics.
    pub quorate_version: Option<String>,
    /// Committed entries that it has not applied.
    pub lag: Option<u64>,
    /// From the leader.
    pub round_trip_ms: Option<f64>,
    pub database_bytes: Option<u64>,
    pub quota_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Diagnosis {
    pub severity: Severity,
    pub summary: String,
    /// How many more voters may fail. `None` without a quorum, or if that is unknown.
    pub failures_tolerated: Option<usize>,
    pub members: Vec<MemberSummary>,
    pub findings: Vec<Finding>,
    pub unchecked: Vec<String>,
}

impl Diagnosis {
    /// Whether a finding would name a key or a client if the evidence had traffic samples.
    pub fn needs_traffic(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| matches!(finding.id, "heavy-load" | "quota-full" | "quota-nearly-full"))
    }
}

pub fn diagnose(evidence: &Evidence) -> Diagnosis {
    let cluster = Cluster::new(evidence);
    let findings = rules::run(&cluster);
    let headline = Headline {
        cluster: &cluster,
        findings: &findings,
    };
    Diagnosis {
        severity: findings
            .list
            .iter()
            .map(|finding| finding.severity)
            .fold(Severity::Healthy, Severity::max),
        summary: headline.text(),
        failures_tolerated: headline.failures_tolerated(),
        members: cluster.all().map(|member| summarize(&cluster, member)).collect(),
        unchecked: rules::unchecked(&cluster)
            .iter()
            .map(|text| compat::strconv::printable(text))
            .collect(),
        findings: findings.list,
    }
}

fn summarize(cluster: &Cluster<'_>, member: &Member<'_>) -> MemberSummary {
    let leader = cluster.leader();
    let [database_bytes, _, quota_bytes] = member.sizes().map(|bytes| bytes.map(|bytes| bytes as u64));
    MemberSummary {
        name: member.name.clone(),
        id: member.id.clone(),
        role: match leader {
            Some(leader) if leader.id == member.id => "leader",
            _ if member.is_shadow() => "shadow",
            _ if member.is_learner => "learner",
            _ => "follower",
        },
        state: state_name(cluster, member),
        version: member.version().map_or_else(String::new, |version| {
            format!(
                "{} {}",
                if member.is_quorate() { "Quorate" } else { "etcd" },
                compat::strconv::printable(version)
            )
        }),
        quorate_version: member
            .quorate_version()
            .map(|version| compat::strconv::printable(&version).to_string()),
        lag: leader.and_then(|leader| Some((leader.last(metrics::COMMITTED)? - member.last(metrics::APPLIED)?) as u64)),
        round_trip_ms: match leader {
            Some(leader) if member.is_up() => leader.round_trip_to(member).map(|seconds| seconds * 1e3),
            _ => None,
        },
        database_bytes,
        quota_bytes,
    }
}

fn state_name(cluster: &Cluster<'_>, member: &Member<'_>) -> &'static str {
    match member.state {
        _ if cluster.separate_servers(member).is_some() => "several servers",
        State::Unknown | State::Down if member.is_waiting => "waiting",
        State::Responding => member.condition(),
        State::Heard => "up, not examined",
        State::Partitioned => "partitioned",
        State::Stray => "in another cluster",
        State::Unknown => "unknown",
        State::Down => "down",
        State::NeverStarted => "never started",
    }
}

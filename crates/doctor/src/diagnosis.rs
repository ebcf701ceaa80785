//! Runs the rules on the evidence, and gathers their findings.

use serde::Serialize;

use crate::cluster::{Cluster, Member, State};
use crate::evidence::Evidence;
use crate::headline::Headline;
use crate::metrics;
use crate::rules;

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
    #[serde(skip)]
    pub(crate) cause: Cause,
}

/// What the rules know about the cause of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The finding itself names it.
    Named,
    /// The finding is a symptom, which an earlier finding may explain.
    Earlier,
    /// The finding is a symptom, and there is no earlier finding.
    Unknown,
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
    /// Quorate's own version and commit. `None` for etcd, and if the metrics are missing or do not name them.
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

pub(crate) fn state_name(cluster: &Cluster<'_>, member: &Member<'_>) -> &'static str {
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

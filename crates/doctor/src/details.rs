//! Each member's addresses, resources and links, for the console.

use compat::strconv::printable;
use serde::Serialize;

use crate::Evidence;
use crate::cluster::{Cluster, Member};

/// `None` is a value that the member has not reported.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberDetails {
    pub id: String,
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    pub zone: Option<String>,
    pub uptime_seconds: Option<f64>,
    /// During the examination.
    pub cpu_cores: Option<f64>,
    /// Without cached files on Quorate, and with them on etcd.
    pub memory: Option<Use>,
    pub data_disk: Option<Use>,
    pub wal_disk: Option<Use>,
    pub descriptors: Option<Use>,
    pub watchers: Option<f64>,
    pub repaired_seconds_ago: Option<f64>,
    /// Empty if it did not respond.
    pub links: Vec<LinkDetails>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Use {
    pub used: f64,
    pub limit: Option<f64>,
}

/// The connection from a member to another.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkDetails {
    pub to: String,
    pub round_trip_ms: Option<f64>,
    /// `None` unless the link is down.
    pub error: Option<String>,
}

/// In the order of [`crate::Diagnosis::members`].
pub fn member_details(evidence: &Evidence) -> Vec<MemberDetails> {
    let cluster = Cluster::new(evidence);
    cluster.all().map(|member| describe(&cluster, member)).collect()
}

fn describe<'e>(cluster: &Cluster<'e>, member: &Member<'e>) -> MemberDetails {
    let urls = |urls: &[String]| urls.iter().map(|url| printable(url)).collect();
    let positive = |name: &str| member.last(name).filter(|value| *value > 0.0);
    let usage = |used: Option<f64>, limit| {
        used.map(|used| Use {
            used,
            limit: positive(limit),
        })
    };
    let disk = |dir: &str| {
        let size = positive(&format!("quorate_disk_size_bytes dir={dir}"))?;
        Some(Use {
            used: size - member.last(&format!("quorate_disk_available_bytes dir={dir}"))?,
            limit: Some(size),
        })
    };
    let window_seconds = member
        .window()
        .map(|(first, last)| last.at_ms.saturating_sub(first.at_ms).max(1) as f64 / 1e3);
    let link = |other: &Member<'e>| LinkDetails {
        to: other.id.clone(),
        round_trip_ms: member.round_trip_to(other).map(|seconds| seconds * 1e3),
        error: member
            .cannot_reach(other)
            .then(|| printable(member.dial_error(other).unwrap_or("not connected"))),
    };
    let others = cluster
        .members
        .iter()
        .filter(|other| other.id != member.id && !member.probes.is_empty());
    let zone = member.scrapes().last().and_then(|scrape| scrape.label("quorate_zone", "zone"));
    MemberDetails {
        id: member.id.clone(),
        client_urls: member.info.map_or_else(Vec::new, |info| urls(&info.client_urls)),
        peer_urls: member.info.map_or_else(Vec::new, |info| urls(&info.peer_urls)),
        zone: zone.filter(|zone| !zone.is_empty()).map(printable),
        uptime_seconds: cluster.uptime(member),
        cpu_cores: member
            .change("process_cpu_seconds_total")
            .zip(window_seconds)
            .map(|(used, of)| used.max(0.0) / of),
        memory: usage(
            positive("quorate_memory_anonymous_bytes").or(positive("process_resident_memory_bytes")),
            "quorate_memory_limit_bytes",
        ),
        data_disk: disk("data"),
        wal_disk: disk("wal"),
        descriptors: usage(positive("process_open_fds"), "process_max_fds"),
        watchers: member.last("etcd_debugging_mvcc_watcher_total"),
        repaired_seconds_ago: positive("quorate_last_repair_timestamp_seconds").map(|at| cluster.age(at)),
        links: others.map(link).collect(),
    }
}

//! Explains delays that no fault explains: by the load, by etcd's maintenance, or by what remains, the network.

use std::collections::BTreeSet;

use api::pb::quorate::TrafficRow;

use super::host::FSYNC;
use super::{Findings, LARGE_PING, finding, warning};
use crate::cluster::{Cluster, Member};
use crate::diagnosis::Cause;
use crate::metrics::{APPLIED, COMMITTED, label};
use crate::render::size;
use crate::{Finding, Probe, Severity};

const MESSAGES: &str = "grpc_server_msg_received_total";
/// Per second and member. A large cluster can exceed them, so load is a finding only with a delay.
const HEAVY_REQUESTS: f64 = 1000.0;
const HEAVY_WATCH_RESPONSES: f64 = 5000.0;
const HEAVY_BYTES: f64 = 10e6;
/// Per second: 2 GB in about a day.
const MIN_WRITER_BYTES: f64 = 20e3;
/// bcrypt takes a core for a tenth of a second.
const HEAVY_LOGINS: f64 = 5.0;
/// A member that uses this much of a core takes part in its host's CPU shortage.
const BUSY_CORES: f64 = 0.3;
/// A bound of the histograms of requests and of fsyncs.
const DELAYED_SECONDS: f64 = 0.128;
const DELAYED_SHARE: f64 = 0.1;
/// A key or a client is named if it has this share of a sample's top rows.
const DOMINANT_SHARE: f64 = 0.5;

/// A key or a client that dominates a sample.
struct Dominant<'e> {
    name: &'e str,
    /// Its weight per second.
    rate: f64,
}

/// The row that dominates a sample by `weight`.
fn dominant<'e>(probe: &Probe, rows: &'e [TrafficRow], weight: fn(&TrafficRow) -> u64) -> Option<Dominant<'e>> {
    let top = rows.iter().max_by_key(|row| weight(row)).filter(|row| weight(row) > 0)?;
    let total: f64 = rows.iter().map(|row| weight(row) as f64).sum();
    let rate = weight(top) as f64 * 1e3 / probe.sample_ms.max(1) as f64;
    (weight(top) as f64 >= DOMINANT_SHARE * total).then_some(Dominant { name: &top.name, rate })
}

/// A sentence about the key and the client that account for most of the written bytes, if any do.
pub(super) fn heaviest_writer(cluster: &Cluster<'_>) -> Option<String> {
    let written = |row: &TrafficRow| if row.writes > 0 { row.request_bytes } else { 0 };
    let probes = cluster.responding().flat_map(|member| &member.probes);
    let (probe, Dominant { name: client, rate }) = probes
        .filter_map(|probe| Some((probe, dominant(probe, &probe.busiest_clients, written)?)))
        .max_by(|(_, a), (_, b)| a.rate.total_cmp(&b.rate))?;
    // After a NOSPACE alarm, the client that filled the database may have stopped. The heaviest writer is then an
    // ordinary client, which must not be blamed.
    if rate < MIN_WRITER_BYTES {
        return None;
    }
    let key = dominant(probe, &probe.busiest_keys, written).filter(|key| key.rate >= DOMINANT_SHARE * rate);
    let key = key
        .map(|key| format!(", mostly to rewrite the key {}", key.name))
        .unwrap_or_default();
    Some(format!(
        " The heaviest writer is {client}, which sends {} a second{key}.",
        size(rate)
    ))
}

/// A histogram's observations during the examination.
struct Observations {
    slow: f64,
    all: f64,
}

fn delayed(member: &Member<'_>, name: &str) -> Option<Observations> {
    let (first, last) = member.window()?;
    let times = last.histogram(name, Some(first));
    Some(Observations {
        slow: times.above(DELAYED_SECONDS),
        all: times.count(),
    })
}

fn cores(member: &Member<'_>) -> f64 {
    member.rate("process_cpu_seconds_total")
}

/// One kind of load on a member.
struct Load {
    /// How many times its threshold it is.
    factor: f64,
    what: String,
    fix: &'static str,
}

/// The bytes per second that a member has "received" from its clients, or "sent" to them.
fn client_bytes(member: &Member<'_>, direction: &str) -> f64 {
    member.rate(&format!("etcd_network_client_grpc_{direction}_bytes_total"))
}

/// The kind of load that is furthest over its threshold, if any reaches it.
fn highest_load(member: &Member<'_>) -> Option<Load> {
    let methods = BTreeSet::from_iter(
        member
            .scrapes()
            .last()?
            .each(MESSAGES)
            .filter_map(|(labels, _)| label(labels, "grpc_method")),
    );
    let rate = |method: &str| member.rate(&format!("{MESSAGES} grpc_method={method}"));
    let method = methods.into_iter().max_by(|a, b| rate(a).total_cmp(&rate(b)))?;
    let received = client_bytes(member, "received");
    let sent = client_bytes(member, "sent");
    let requests = member.rate(MESSAGES);
    let logins = rate("Authenticate");
    let responses = member.rate("grpc_server_msg_sent_total grpc_method=Watch");
    let kinds = [
        Load {
            factor: requests / HEAVY_REQUESTS,
            what: format!("Clients send it {requests:.0} requests a second, mostly {method}."),
            fix: "Slow that client down",
        },
        Load {
            factor: received / HEAVY_BYTES,
            what: format!("Clients send it {} a second.", size(received)),
            fix: "Make that client write less",
        },
        Load {
            factor: sent / HEAVY_BYTES,
            what: format!(
                "It sends its clients {} a second, in {responses:.0} watch responses and {:.0} ranges.",
                size(sent),
                rate("Range")
            ),
            fix: "Make that client read or watch less",
        },
        Load {
            factor: responses / HEAVY_WATCH_RESPONSES,
            what: format!("It sends {responses:.0} watch responses a second, because many watchers get each write."),
            fix: "Reduce the watchers or the writes to their keys",
        },
        Load {
            factor: logins / HEAVY_LOGINS,
            what: format!("Clients log in {logins:.0} times a second, and each login computes a bcrypt hash."),
            fix: "Make that client reuse its token or use a certificate",
        },
    ];
    kinds
        .into_iter()
        .max_by(|a, b| a.factor.total_cmp(&b.factor))
        .filter(|load| load.factor >= 1.0)
}

fn heavy_load(member: &Member<'_>, load: Load) -> Finding {
    let Load { what, fix, .. } = load;
    let received = client_bytes(member, "received");
    let sent = client_bytes(member, "sent");
    let requests = member.rate(MESSAGES);
    let weight: fn(&TrafficRow) -> u64 = match received.max(sent) >= HEAVY_BYTES {
        true => |row| row.request_bytes.saturating_add(row.response_bytes).saturating_add(row.watch_bytes),
        false => |row| row.reads.saturating_add(row.writes).saturating_add(row.lease_grants),
    };
    let named = |words: &str, rows: fn(&Probe) -> &[TrafficRow]| {
        let all = if received.max(sent) >= HEAVY_BYTES {
            received + sent
        } else {
            requests
        };
        let top = member.probes.iter().find_map(|probe| dominant(probe, rows(probe), weight));
        let top = top.filter(|top| top.rate >= DOMINANT_SHARE * all / 2.0);
        top.map(|top| format!(" {words} {}.", top.name)).unwrap_or_default()
    };
    let evidence = format!(
        "{what} It uses {:.1} cores.{}{}",
        cores(member),
        named("The busiest client is", |probe| &probe.busiest_clients),
        named("The busiest key is", |probe| &probe.busiest_keys)
    );
    let find = if member.is_quorate() {
        "`etcdctl top --by=address`"
    } else {
        "`ss -tni` on its host"
    };
    let advice = format!("{fix}: find it with {find}. If the load is intended, give the members more resources.");
    warning("heavy-load", member, &evidence, &advice)
}

/// etcd compacts in batches, each under a lock that requests need. Quorate does not, so this applies only to etcd.
fn maintenance(member: &Member<'_>) -> Option<Finding> {
    if member.is_quorate() {
        return None;
    }
    let deleted = member.change("etcd_debugging_mvcc_db_compaction_keys_total")?;
    let batches = member.change("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count")?;
    let evidence = "It is compacting a long history, and requests wait for each batch.";
    let advice = "Wait until it has ended. Compact more often, so that each compaction is short.";
    (batches >= 3.0 || deleted >= 10_000.0).then(|| warning("compacting", member, evidence, advice))
}

fn network(cluster: &Cluster<'_>) -> Option<Finding> {
    let is_fast = |member: &Member<'_>| {
        let stages = [
            FSYNC,
            "etcd_disk_backend_commit_duration_seconds",
            "etcd_server_apply_duration_seconds",
            "etcd_server_range_duration_seconds",
        ];
        let mut pings = member.probes.iter().flat_map(|probe| &probe.response_times_us).peekable();
        stages.iter().all(|name| delayed(member, name).is_some_and(|seen| seen.slow == 0.0))
            && member.change(&format!("{FSYNC}_count")) > Some(0.0)
            && member
                .window()
                .is_some_and(|(first, last)| last.sum(APPLIED) >= first.sum(COMMITTED))
            && member.rate(&format!("{MESSAGES} grpc_method=Authenticate")) < HEAVY_LOGINS
            && pings.peek().is_some()
            && pings.all(|us| (*us as f64) < 2.0 * DELAYED_SECONDS * 1e6)
    };
    let evidence = "Requests wait, although every member's disk, applies and HTTP responses are fast. So the time is spent \
                    between the members, where packets are probably lost or delayed.";
    let advice = format!(
        "Look for retransmissions with `ss -ti` on the members' hosts. Test the paths with `mtr`, and with {LARGE_PING}."
    );
    (cluster.voters().count() > 1 && cluster.members.iter().all(is_fast))
        .then(|| finding("network-delays", Severity::Warning, None, evidence, &advice))
}

fn heaviest(cluster: &Cluster<'_>, is_affected: impl Fn(&Member<'_>) -> bool) -> Option<Finding> {
    let loads = cluster
        .responding()
        .filter(|member| is_affected(member))
        .filter_map(|member| Some((member, highest_load(member)?)));
    let (member, load) = loads.max_by(|(_, a), (_, b)| a.factor.total_cmp(&b.factor))?;
    Some(heavy_load(member, load))
}

/// The cause of what would otherwise be the first finding, if there is one.
pub(super) fn cause(cluster: &Cluster<'_>, first: &Finding) -> Option<Finding> {
    let is_unexplained = first.cause == Cause::Unknown;
    let is_affected = |member: &Member<'_>| match first.id {
        "cpu-starved" => cores(member) >= BUSY_CORES,
        "slow-link" | "packet-loss" => ["received", "sent"].iter().any(|it| client_bytes(member, it) >= HEAVY_BYTES),
        "lagging-follower" | "member-unfit" | "memory-nearly-used" | "slow-watchers" => true,
        _ => is_unexplained,
    };
    let heavy = heaviest(cluster, is_affected);
    if heavy.is_some() || !is_unexplained {
        return heavy;
    }
    let waits = matches!(first.id, "requests-slow" | "reads-fail" | "writes-stalled" | "writes-fail");
    let compacting = cluster.responding().find_map(maintenance);
    compacting.or_else(|| if waits { network(cluster) } else { None })
}

/// Load that delays requests, although too little for any other finding.
pub(super) fn delays(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    if !earlier.is_empty() {
        return Vec::new();
    }
    let is_delayed = |seen: Observations| seen.slow >= (DELAYED_SHARE * seen.all).max(3.0);
    Vec::from_iter(heaviest(cluster, |member| {
        delayed(member, "etcd_server_request_duration_seconds").is_some_and(is_delayed)
    }))
}

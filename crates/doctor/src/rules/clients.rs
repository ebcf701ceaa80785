//! Clients with expensive reads, slow or silent watches, or leaks.

use super::{Findings, Rule, host, network, resources, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::REVISION;
use crate::render::{count, size, time};
use crate::{Finding, Scrape};

/// This many large reads within the window are a pattern. Fewer may be a client's restart, or an export.
const MIN_LARGE_READS: usize = 3;
const LARGE_READ_WINDOW_MS: u64 = 300_000;
const LARGE_READ_BYTES: f64 = (16 << 20) as f64;
const SLOW_RANGE_SECONDS: f64 = 0.1;
/// A watch that starts in the past lags for a moment, too.
const SLOW_WATCH_MS: u64 = 3000;
/// Far more than a large Kubernetes cluster has.
const MANY_WATCHERS: f64 = 10_000.0;
const MANY_LEASES: f64 = 50_000.0;
/// A client can start a watch a few revisions ahead on purpose.
const MIN_REVISIONS_AHEAD: f64 = 100.0;
/// Less cannot be told from churn.
const MIN_LEAK_PER_SECOND: f64 = 10.0;

/// " at KEY from ADDRESS", unless the report was redacted.
pub(super) fn origin(key: &str, address: &str) -> String {
    let part = |word, text: &str| {
        if text.is_empty() {
            String::new()
        } else {
            format!(" {word} {text}")
        }
    };
    part("at", key) + &part("from", address)
}

/// If a member lacks memory, CPU or bandwidth, a client's large reads or leaks may be the cause, so they are reported
/// first. Without such a lack they explain no fault, and later rules report them.
pub(super) fn exhausting(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let lacks: [Rule; 4] = [resources::memory, host::cpu, network::slow_links, network::packet_loss];
    let mut found = lacks.iter().flat_map(|rule| rule(cluster, earlier));
    if found.any(|finding| finding.id != "cpu-throttled") {
        [expensive_ranges(cluster, earlier), leaks(cluster, earlier)].concat()
    } else {
        Vec::new()
    }
}

pub(super) fn expensive_ranges(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let recorded = |member: &Member<'_>| {
        let reads: Vec<_> = member
            .report()?
            .large_reads
            .iter()
            .filter(|read| read.age_ms < LARGE_READ_WINDOW_MS)
            .collect();
        if reads.len() < MIN_LARGE_READS {
            return None;
        }
        let worst = reads.iter().max_by_key(|read| (read.response_bytes, read.keys))?;
        Some(format!(
            "It served at least {} large reads in the last 5 min. The largest{} visited {} keys, returned {} and took {}.",
            reads.len(),
            origin(&worst.key, &worst.address),
            worst.keys,
            size(worst.response_bytes as f64),
            time(worst.duration_us as f64 / 1e6)
        ))
    };
    let scraped = |member: &Member<'_>| {
        if member.report().is_some() {
            return None;
        }
        let (first, last) = member.window()?;
        let slow = last
            .histogram("etcd_server_range_duration_seconds", Some(first))
            .above(SLOW_RANGE_SECONDS);
        let own = member.probes.iter().map(|probe| probe.reads.len()).sum::<usize>() as f64;
        let all = member
            .change("grpc_server_handled_total grpc_method=Range")
            .filter(|ranges| *ranges > 0.0)?;
        let ranges = (all - own).max(1.0);
        let bytes = member.change("etcd_network_client_grpc_sent_bytes_total")?;
        let evidence = format!(
            "Just now, it served {ranges} ranges and sent {}. {slow} took over {}.",
            size(bytes),
            time(SLOW_RANGE_SECONDS)
        );
        (slow >= MIN_LARGE_READS as f64 || bytes / ranges >= LARGE_READ_BYTES).then_some(evidence)
    };
    let describe = |member: &Member<'_>| {
        let find = match member.report() {
            Some(_) => "Find the client with `etcdctl top --by address`",
            None => "Find the client in the member's log under \"request stats\"",
        };
        let evidence = recorded(member).or_else(|| scraped(member))?;
        Some(warning(
            "expensive-ranges",
            member,
            &evidence,
            &format!("{find}, and make it read in pages or watch."),
        ))
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn slow_watchers(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    const SLOW_WATCHERS: &str = "etcd_debugging_mvcc_slow_watcher_total";
    let describe = |member: &Member<'_>| {
        let Some(report) = member.report() else {
            if !member.always(SLOW_WATCHERS, |slow| slow > 0.0) {
                return None;
            }
            let slow = member.last(SLOW_WATCHERS)?;
            let evidence = format!("{} lagged throughout the examination.", count(slow as u64, "watcher"));
            let advice =
                "Find the client that does not read with `ss -tn` on the member's host, and check its CPU and network.";
            return Some(warning("slow-watchers", member, &evidence, advice));
        };
        let slow: Vec<_> = report.slow_watches.iter().filter(|watch| watch.age_ms >= SLOW_WATCH_MS).collect();
        let worst = slow.iter().max_by_key(|watch| watch.lag_revisions)?;
        let evidence = format!(
            "It has {} lagging. The slowest{} has lagged for {}, and is {} revisions behind.",
            count(slow.len() as u64, "watch stream"),
            origin(&worst.key, &worst.address),
            time(worst.age_ms as f64 / 1e3),
            worst.lag_revisions
        );
        let watchers = member.last("etcd_debugging_mvcc_watcher_total").unwrap_or(0.0);
        if watchers >= MANY_WATCHERS {
            let evidence = format!("{evidence} The member has {watchers} watchers, so a client may never cancel them.");
            let advice = "Find that client: WATCHERS in `etcdctl top --by=address`.";
            return Some(warning("slow-watchers", member, &evidence, advice));
        }
        let advice = "Check that client's CPU and network; a compaction will cancel its watch. `etcdctl top --by address` shows the lag.";
        Some(warning("slow-watchers", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}

/// After a restore, a client may watch from a revision that the cluster has not reached. It gets no event and no error.
pub(super) fn watches_ahead(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    const AHEAD: &str = "quorate_watch_ahead_revisions";
    let newest = cluster.responding().filter_map(|member| member.last(REVISION)).fold(0.0, f64::max);
    let describe = |member: &Member<'_>| {
        // A watch is also ahead of a member that only lags. A linearizable read gives the cluster's real revision.
        if !member.serves_reads() || !member.always(AHEAD, |it| it > 0.0) {
            return None;
        }
        let newest = newest.max(member.read?.revision as f64);
        let start = member.last(REVISION)? + member.last(AHEAD)?;
        let evidence = format!(
            "A client's watch waits for about revision {start}, but the cluster is at {newest}, so it misses all events until \
             then. The revision has probably gone back in a restore from a snapshot."
        );
        let advice = "Restart the clients, which may also cache lost data: under Kubernetes, the API servers, then the \
                      controllers and kubelets. In future, restore with --bump-revision and --mark-compacted.";
        (start - newest >= MIN_REVISIONS_AHEAD).then(|| warning("watch-ahead", member, &evidence, advice))
    };
    cluster.responding().filter_map(describe).collect()
}

/// Something that clients can leak.
struct Leak {
    id: &'static str,
    noun: &'static str,
    /// A smaller count is no finding.
    many: f64,
    advice: &'static str,
}

/// A large count may be normal, and varies a little. A leak goes on at about the rate that has built it up, so the
/// count must still grow at a quarter of its mean rate since startup.
pub(super) fn leaks(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let describe = |member: &Member<'_>, leak: &Leak, count: fn(&Scrape) -> Option<f64>| {
        let Leak { id, noun, many, advice } = *leak;
        let (first, last) = member.window()?;
        let now = count(last).filter(|count| *count >= many)?;
        let rate = (now - count(first)?) * 1e3 / last.at_ms.saturating_sub(first.at_ms).max(1) as f64;
        let evidence = format!("It has {now} {noun}, and gains {rate:.0} a second.");
        (rate >= MIN_LEAK_PER_SECOND.max(now / cluster.uptime(member)?.max(1.0) / 4.0))
            .then(|| warning(id, member, &evidence, advice))
    };
    let watchers = Leak {
        id: "watchers-growing",
        noun: "watchers",
        many: MANY_WATCHERS,
        advice: "Find the client that opens watches and does not cancel them: WATCHERS in `etcdctl top --by=address`.",
    };
    let leases = Leak {
        id: "leases-growing",
        noun: "leases",
        many: MANY_LEASES,
        advice: "Find the client that grants a lease for each write, and make it reuse one: LEASE/s in `etcdctl top --by=address`.",
    };
    let live = |scrape: &Scrape| {
        Some(scrape.sum("etcd_debugging_lease_granted_total")? - scrape.sum("etcd_debugging_lease_revoked_total")?)
    };
    let open = |scrape: &Scrape| scrape.sum("etcd_debugging_mvcc_watcher_total");
    let of_watchers = cluster.responding().filter_map(|member| describe(member, &watchers, open));
    // All members have the same leases.
    of_watchers
        .chain(cluster.responding().find_map(|member| describe(member, &leases, live)))
        .collect()
}

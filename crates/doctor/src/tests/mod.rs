//! Rules on constructed evidence. `tests/lab` injects the faults into real clusters.

mod causes;
mod peer_ports;
mod proof;
mod relay;
mod resources;
mod rotation;
mod servers;
mod shadow;
mod split;
mod stopping;

use api::pb::quorate::*;

use super::*;

const NOW_SECONDS: i64 = 1_800_000_000;

fn read(id: u64, revision: i64) -> Read {
    Read {
        member: id.to_string(),
        revision,
        ..Read::default()
    }
}

/// A member of three, of which 1 leads.
fn probe(id: u64) -> Probe {
    let scrape = |n: u64| {
        let mut text = format!(
            "etcd_server_id{{server_id=\"{id}\"}} 1\netcd_server_has_leader 1\netcd_server_is_leader {}\n\
             etcd_server_proposals_committed_total {index}\netcd_server_proposals_applied_total {index}\n\
             etcd_server_quota_backend_bytes 1e+09\netcd_mvcc_db_total_size_in_bytes 1000\n",
            u8::from(id == 1),
            index = 100 + 50 * n
        );
        for other in (1..=3).filter(|other| *other != id && (id == 1 || *other == 1)) {
            text += &format!("etcd_network_peer_received_bytes_total{{From=\"{other}\"}} {n}\n");
        }
        for other in (1..=3).filter(|other| *other != id) {
            text += &format!("etcd_network_active_peers{{Remote=\"{other}\"}} 1\n");
        }
        Scrape::parse(&text, 2000 * n).unwrap()
    };
    let flags = vec![Flag {
        name: "election-timeout".to_owned(),
        value: "1000".to_owned(),
    }];
    Probe {
        endpoint: format!("http://m{id}:2379"),
        advertised_by: Some(id.to_string()),
        scrapes: vec![scrape(0), scrape(1)],
        report: Some(ReportResponse {
            id: id.to_string(),
            leader: "1".to_owned(),
            flags,
            ..Default::default()
        }),
        clock_offset_ms: Some((-50, 50)),
        reads: vec![read(id, 70), read(id, 70)],
        ..Probe::default()
    }
}

fn healthy() -> Evidence {
    let member = |id: u64| MemberInfo {
        id: id.to_string(),
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        client_urls: vec![format!("http://m{id}:2379")],
        is_learner: false,
    };
    let hash = |id: u64| Hash {
        member: id.to_string(),
        revision: 70,
        ..Hash::default()
    };
    Evidence {
        time_ms: NOW_SECONDS * 1000,
        cluster_id: "c1".to_owned(),
        members: (1..=3).map(member).collect(),
        probes: (1..=3).map(probe).collect(),
        hashes: (1..=3).map(hash).collect(),
        ..Evidence::default()
    }
}

fn report(evidence: &mut Evidence, id: usize) -> &mut ReportResponse {
    evidence.probes[id - 1].report.as_mut().unwrap()
}

fn set(evidence: &mut Evidence, id: usize, series: &str, values: [f64; 2]) {
    for (scrape, value) in evidence.probes[id - 1].scrapes.iter_mut().zip(values) {
        scrape.series.insert(series.to_owned(), value);
    }
}

fn silence(evidence: &mut Evidence, id: usize) {
    let probe = &mut evidence.probes[id - 1];
    (probe.scrapes, probe.report, probe.reads) = (Vec::new(), None, Vec::new());
    evidence.hashes.retain(|hash| hash.member != id.to_string());
}

fn fail_reads(evidence: &mut Evidence, id: usize) {
    let failed = Read {
        error: "no response in time".to_owned(),
        ..Read::default()
    };
    evidence.probes[id - 1].reads = vec![failed; 2];
}

fn kill(evidence: &mut Evidence, id: usize) {
    silence(evidence, id);
    evidence.probes[id - 1]
        .errors
        .entry("Status".to_owned())
        .or_insert(RequestError::from_message("connection refused"));
    set(
        evidence,
        1,
        &format!("etcd_network_peer_received_bytes_total{{From=\"{id}\"}}"),
        [5.0; 2],
    );
}

fn interval(age_seconds: u64, stage: &str, max_us: u64) -> Interval {
    let stages = vec![StageTime {
        stage: stage.to_owned(),
        count: 1,
        max_us,
        ..Default::default()
    }];
    Interval {
        age_ms: age_seconds * 1000,
        stages,
        ..Default::default()
    }
}

fn found(evidence: &Evidence) -> Vec<String> {
    let diagnosis = diagnose(evidence);
    assert_eq!(diagnose(&Evidence::from_bundle(&evidence.to_bundle()).unwrap()), diagnosis);
    diagnosis
        .findings
        .iter()
        .map(|finding| format!("{} {}", finding.id, finding.member))
        .collect()
}

#[test]
fn the_margin_shrinks_with_each_dead_member() {
    let mut evidence = healthy();
    let verdict = |evidence: &Evidence| (diagnose(evidence).severity, diagnose(evidence).failures_tolerated);
    assert_eq!(
        (verdict(&evidence), diagnose(&evidence).unchecked.len()),
        ((Severity::Healthy, Some(1)), 0)
    );
    kill(&mut evidence, 3);
    assert_eq!(verdict(&evidence), (Severity::Warning, Some(0)));
    kill(&mut evidence, 2);
    fail_reads(&mut evidence, 1);
    assert_eq!(verdict(&evidence), (Severity::Critical, None));
    assert_eq!(found(&evidence), ["quorum-lost ", "member-down m2", "member-down m3"]);
}

#[test]
fn a_member_that_only_we_cannot_reach_is_unknown_and_not_down() {
    let mut evidence = healthy();
    silence(&mut evidence, 3);
    let diagnosis = diagnose(&evidence);
    assert_eq!(
        (found(&evidence), diagnosis.failures_tolerated),
        (vec!["member-unknown m3".to_owned()], Some(0))
    );
    assert_eq!(
        diagnosis.summary,
        "Clients are served at m1, m2. The cluster may not survive a further failure (2 of 3 voters known to work). The \
         health of m3 is unknown."
    );
    assert!(
        diagnosis.unchecked[0].starts_with("m3: everything but"),
        "{:?}",
        diagnosis.unchecked
    );
}

#[test]
fn a_wiped_member_that_leads_a_cluster_of_its_own_is_no_voter() {
    for id in ["3", "4"] {
        let mut evidence = healthy();
        kill(&mut evidence, 3);
        let stray = ReportResponse {
            id: id.to_owned(),
            leader: id.to_owned(),
            cluster_id: "c2".to_owned(),
            ..Default::default()
        };
        evidence.probes[2].report = Some(stray);
        assert_eq!(found(&evidence), ["member-in-other-cluster m3"]);
        let diagnosis = diagnose(&evidence);
        assert_eq!((diagnosis.failures_tolerated, diagnosis.members[0].role), (Some(0), "leader"));
    }
}

#[test]
fn a_member_of_another_cluster_does_not_stand_in_for_a_dead_one_with_its_id() {
    let mut evidence = healthy();
    kill(&mut evidence, 3);
    evidence.probes.push(Probe {
        endpoint: "http://other:2379".to_owned(),
        advertised_by: None,
        ..probe(3)
    });
    report(&mut evidence, 4).cluster_id = "c2".to_owned();
    let diagnosis = diagnose(&evidence);
    assert_eq!((diagnosis.failures_tolerated, diagnosis.members[2].state), (Some(0), "down"));
}

#[test]
fn a_cause_comes_before_its_effects() {
    let mut evidence = healthy();
    report(&mut evidence, 2).in_flight = vec![InFlight {
        stage: "fsync".to_owned(),
        age_ms: 4000,
    }];
    set(&mut evidence, 2, metrics::APPLIED, [90.0; 2]);
    assert_eq!(found(&evidence), ["hung-disk m2", "lagging-follower m2"]);
    assert_eq!(diagnose(&evidence).failures_tolerated, Some(0));
}

#[test]
fn prefix_quotas_are_reported_from_80_percent_and_where_they_are_not_enforced() {
    let mut evidence = healthy();
    for id in [1, 2] {
        set(&mut evidence, id, "quorate_prefix_quotas", [2.0; 2]);
        let warns = r#"quorate_prefix_quota_exceeded_total{action="accepted",prefix="/w/"}"#;
        set(&mut evidence, id, warns, [0.0; 2]);
        for (prefix, used) in [("/a/", 79.0), (r#"/b\\\"/"#, 80.0), ("/w/", 400.0)] {
            set(
                &mut evidence,
                id,
                &format!("quorate_prefix_quota_limit_keys{{prefix=\"{prefix}\"}}"),
                [100.0; 2],
            );
            set(
                &mut evidence,
                id,
                &format!("quorate_prefix_quota_used_keys{{prefix=\"{prefix}\"}}"),
                [used; 2],
            );
        }
    }
    assert_eq!(found(&evidence), ["prefix-quota ", "prefix-quota ", "quota-not-enforced m3"]);
    let findings = diagnose(&evidence).findings;
    assert_eq!(findings[0].evidence, r#"/b\"/ uses 80% of its quota (80 of 100 keys)."#);
    assert!(findings[1].evidence.ends_with("which only warns."));
}

#[test]
fn a_paused_process_explains_its_slow_fsync() {
    let mut evidence = healthy();
    report(&mut evidence, 2).intervals = vec![interval(600, "fsync", 3_000_000)];
    report(&mut evidence, 3).intervals =
        vec![interval(600, "fsync", 3_000_000), interval(600, "scheduling", 3_000_000)];
    assert_eq!(found(&evidence), ["disk-stall m2", "process-stall m3"]);
    assert_eq!(
        diagnose(&evidence).findings[0].evidence,
        "A WAL fsync blocked for 3.0 s, 10 min ago."
    );
}

#[test]
fn latency_is_no_finding_if_the_election_timeout_allows_for_it() {
    let with_round_trips = |ms: fn(usize, usize) -> u64| {
        let mut evidence = healthy();
        for from in 1..=3 {
            let link = |to: usize| Link {
                to: to.to_string(),
                round_trip_us: ms(from, to) * 1000,
                error: String::new(),
            };
            report(&mut evidence, from).links = (1..=3).filter(|to| *to != from).map(link).collect();
        }
        found(&evidence)
    };
    assert_eq!(with_round_trips(|_, _| 70), [""; 0]);
    assert_eq!(
        with_round_trips(|from, to| if from == 2 || to == 2 { 70 } else { 1 }),
        ["slow-link m2"]
    );
    assert_eq!(with_round_trips(|_, _| 150), ["slow-link "]);
}

#[test]
fn clock_skew_ignores_the_local_clock() {
    let mut evidence = healthy();
    evidence
        .probes
        .iter_mut()
        .for_each(|probe| probe.clock_offset_ms = Some((60_000, 60_200)));
    assert_eq!(found(&evidence), [""; 0]);
    evidence.probes[0].clock_offset_ms = Some((0, 200));
    assert_eq!(found(&evidence), ["clock-skew m1"]);
}

#[test]
fn a_young_kubernetes_cluster_and_a_bulk_load_need_no_compaction_yet() {
    let history = |keys: f64, is_kubernetes, uptime_seconds: u64| {
        let mut evidence = healthy();
        evidence.probes[0].is_kubernetes = is_kubernetes;
        report(&mut evidence, 1).uptime_ms = uptime_seconds * 1000;
        for (name, value) in [("current_revision", 1e6), ("compact_revision", -1.0), ("keys_total", keys)] {
            set(&mut evidence, 1, &format!("etcd_debugging_mvcc_{name}"), [value; 2]);
        }
        found(&evidence).len()
    };
    assert_eq!(
        [
            history(1e3, false, 60),
            history(1e6, false, 60),
            history(1e3, true, 60),
            history(1e3, true, 1000)
        ],
        [1, 0, 0, 1]
    );
}

#[test]
fn a_filling_quota_names_the_prefix_and_the_time() {
    let mut evidence = healthy();
    set(&mut evidence, 2, metrics::DATABASE_BYTES, [6e8; 2]);
    set(&mut evidence, 2, "etcd_mvcc_db_total_size_in_use_in_bytes", [6e8; 2]);
    assert_eq!(found(&evidence), [""; 0]);
    report(&mut evidence, 2).intervals = vec![Interval {
        age_ms: 900_000,
        database_bytes: 500_000_000,
        ..Default::default()
    }];
    let rows = vec![SpaceRow {
        name: "/registry/events/".to_owned(),
        live_bytes: 400_000_000,
        ..Default::default()
    }];
    evidence.probes[1].space = vec![SpaceResponse { rows, other: None }];
    let text = &diagnose(&evidence).findings[0].evidence;
    assert!(
        text.contains("full in 60 min. Most of it is live data. The largest prefix is /registry/events/: 400 MB live"),
        "{text}"
    );
}

#[test]
fn names_cannot_control_the_terminal_or_enter_a_command() {
    let mut evidence = healthy();
    evidence.members[2].name = "\x1b[2J`reboot`\n".to_owned();
    evidence.members[2].peer_urls = vec!["http://a;reboot".to_owned()];
    evidence.probes[2]
        .errors
        .insert("Status".to_owned(), RequestError::other("\u{9b}\u{202e}"));
    kill(&mut evidence, 3);
    let diagnosis = diagnose(&evidence);
    assert!(
        diagnosis.to_string().chars().all(|c| c == '\n' || c.is_ascii() && !c.is_control()),
        "{diagnosis}"
    );
    assert!(diagnosis.findings[0].advice.contains("`etcdctl member replace 3 --peer-urls=URL`"));
    evidence.members[2].id = "$(reboot)".to_owned();
    assert!(diagnose(&evidence).findings.iter().all(|finding| !finding.advice.contains('$')));
}

#[test]
fn only_harmless_flags_are_kept_from_a_command_line() {
    let flags = |line: &str| flags_of_command_line(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    let kept = flags("etcd --name m1 --discovery-password=secret -max-txn-ops 500 --pre-vote=false");
    assert_eq!(
        [&kept["max-txn-ops"], &kept["pre-vote"], &kept["election-timeout"]],
        ["500", "false", "1000"]
    );
    assert!(!format!("{kept:?}").contains("secret"));
    assert!(flags("etcd").is_empty() && flags("etcd --name=a --config-file=f").is_empty());
}

#[test]
fn other_files_are_not_bundles() {
    let bundle = healthy().to_bundle();
    for file in [&b""[..], b"{}", b"{\"findings\":[]}", &bundle[..bundle.len() / 2]] {
        assert!(Evidence::from_bundle(file).unwrap_err().starts_with("not a complete file"));
    }
    assert!(
        Evidence::from_bundle(br#"{"doctorBundleFormat":2,"evidence":7}"#)
            .unwrap_err()
            .contains("format 2")
    );
    assert_eq!(found(&Evidence::default()), ["unreachable "]);
}

#[test]
fn quorate_builds_are_compared_only_where_the_metrics_name_them() {
    let is_reported =
        |evidence: &Evidence| diagnose(evidence).findings.iter().any(|found| found.id == "unequal-versions");
    let cluster = |commits: [&str; 3]| {
        let mut evidence = healthy();
        for (id, commit) in (1..).zip(commits) {
            let series = format!("quorate_build_info{{commit=\"{commit}\",version=\"0.2.0\"}}");
            set(&mut evidence, id, &series, [1.0; 2]);
            evidence.probes[id - 1].status = Some(Status {
                id: id.to_string(),
                leader: "1".to_owned(),
                version: "3.7.4".to_owned(),
                ..Default::default()
            });
        }
        evidence
    };
    assert!(is_reported(&cluster(["aa", "aa", "bb"])));

    let mut equal = cluster(["aa"; 3]);
    assert_eq!(diagnose(&equal).members[0].quorate_version.as_deref(), Some("0.2.0+aa"));
    for scrape in &mut equal.probes[2].scrapes {
        scrape.series.retain(|series, _| !series.starts_with("quorate_build_info"));
    }
    assert_eq!(diagnose(&equal).members[2].quorate_version, None);
    assert!(is_reported(&equal));
    equal.probes[2].scrapes.clear();
    assert!(!is_reported(&equal));
}

#[test]
fn a_member_that_judges_itself_unfit_is_a_finding() {
    let mut evidence = healthy();
    set(&mut evidence, 2, "quorate_unfit{cause=\"no-quorum\"}", [1.0, 0.0]);
    set(&mut evidence, 3, "quorate_unfit{cause=\"entries-lost\"}", [0.0, 1.0]);
    assert_eq!(found(&evidence), ["member-unfit m3"]);
    assert!(diagnose(&evidence).findings[0].advice.contains("large packets"));
    assert!(diagnose(&evidence).findings[0].evidence.contains("Go clients"));
    set(&mut evidence, 2, "quorate_unfit{cause=\"slow-disk\"}", [1.0; 2]);
    assert!(diagnose(&evidence).findings[0].evidence.ends_with("keeps its clients."));
    set(&mut evidence, 3, "quorate_state{state=\"distrusted\"}", [1.0; 2]);
    let states: Vec<_> = diagnose(&evidence).members.iter().map(|member| member.state).collect();
    assert_eq!(states, ["up", "up, unfit", "up, quarantined"]);
}

#[test]
fn a_standby_is_a_finding_unless_its_lag_is_known_and_short() {
    let mut evidence = healthy();
    set(&mut evidence, 3, "quorate_standby", [1.0; 2]);
    assert_eq!(found(&evidence), ["standby-lagging m3"]);
    for (lag, findings) in [(0.3, 0), (45.0, 1)] {
        set(&mut evidence, 3, "quorate_replication_lag_seconds", [lag; 2]);
        assert_eq!(found(&evidence).len(), findings);
    }
}

#[test]
fn the_summary_names_the_zones_that_the_quorum_needs() {
    for (zones, sentence) in [
        (["a", "a", "b"], " The loss of zone a would end the quorum."),
        (["a", "b", "c"], " It survives the loss of any one zone."),
        (["a", "b", ""], ""),
    ] {
        let mut evidence = healthy();
        for (id, zone) in (1..).zip(zones) {
            set(&mut evidence, id, &format!("quorate_zone{{zone=\"{zone}\"}}"), [1.0; 2]);
        }
        let summary =
            format!("Clients are served. The cluster survives 1 more failure (3 of 3 voters working).{sentence}");
        assert_eq!(diagnose(&evidence).summary, summary);
    }
}

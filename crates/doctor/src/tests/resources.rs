//! Causes that a member's own metrics show.

use super::*;

/// The findings if member 2 has these series, each with its two values.
fn found_with(series: &[(&str, [f64; 2])]) -> String {
    let mut evidence = healthy();
    report(&mut evidence, 2).uptime_ms = 500_000;
    series.iter().for_each(|(name, values)| set(&mut evidence, 2, name, *values));
    found(&evidence).join(", ")
}

#[test]
fn each_resource_is_reported_only_near_its_end() {
    let disk = |free: f64, rate: f64| {
        found_with(&[
            ("quorate_disk_size_bytes{dir=\"wal\"}", [1e11; 2]),
            ("quorate_disk_available_bytes{dir=\"wal\"}", [free; 2]),
            ("quorate_disk_fill_bytes_per_second{dir=\"wal\"}", [rate; 2]),
        ])
    };
    assert_eq!(
        [disk(5e9, 1e3), disk(1e9, 0.0), disk(5e9, 1e6)],
        ["", "disk-nearly-full m2", "disk-nearly-full m2"]
    );
    assert_eq!([disk(9e10, 1e7), disk(9e10, 1e8)], ["", "disk-nearly-full m2"]);
    let files = |used| found_with(&[("process_open_fds", [used; 2]), ("process_max_fds", [1024.0; 2])]);
    assert_eq!([files(600.0), files(720.0)], ["", "descriptors-nearly-used m2"]);
    let memory = |limit| {
        found_with(&[
            ("quorate_memory_anonymous_bytes", [9e8; 2]),
            ("quorate_memory_limit_bytes", [limit; 2]),
        ])
    };
    assert_eq!([memory(0.0), memory(2e9), memory(1e9)], ["", "", "memory-nearly-used m2"]);
    let watchers = |last| found_with(&[("etcd_debugging_mvcc_watcher_total", [1e5, last])]);
    assert_eq!([watchers(100_005.0), watchers(100_400.0)], ["", "watchers-growing m2"]);
    let leases = |last| {
        found_with(&[
            ("etcd_debugging_lease_granted_total", [1e5, last]),
            ("etcd_debugging_lease_revoked_total", [9.0; 2]),
        ])
    };
    assert_eq!([leases(100_005.0), leases(100_400.0)], ["", "leases-growing m2"]);
}

/// Under k3s and RKE2, the client port does not serve HTTP.
#[test]
fn without_metrics_the_status_shows_a_filling_quota() {
    let mut evidence = healthy();
    evidence.probes[1].scrapes.clear();
    evidence.probes[1].status = Some(Status {
        id: "2".to_owned(),
        cluster_id: "c1".to_owned(),
        leader: "1".to_owned(),
        database_bytes: 900_000_000,
        in_use_bytes: 900_000_000,
        quota_bytes: 1_000_000_000,
        ..Status::default()
    });
    let findings = diagnose(&evidence).findings;
    assert!(findings.iter().any(|it| it.id == "quota-nearly-full"), "{:?}", found(&evidence));
}

#[test]
fn past_events_are_reported_while_they_are_recent() {
    let ago = |seconds: i64| [(NOW_SECONDS - seconds) as f64; 2];
    let rejected = |last, streak| {
        found_with(&[
            ("quorate_rejected_certificates_total{listener=\"client\"}", [90.0, last]),
            ("quorate_rejected_certificates_streak_seconds{listener=\"client\"}", [streak; 2]),
        ])
    };
    assert_eq!(rejected(90.0, 3.0), "");
    assert_eq!([rejected(95.0, 3.0), rejected(90.0, 600.0)], ["client-certificates-rejected m2"; 2]);
    let of_peers = found_with(&[
        ("quorate_rejected_certificates_total{listener=\"peer\"}", [90.0, 95.0]),
        ("quorate_rejected_certificates_streak_seconds{listener=\"peer\"}", [3.0; 2]),
    ]);
    assert_eq!(of_peers, "peer-certificates-rejected m2");
    let repaired = |seconds| found_with(&[("quorate_last_repair_timestamp_seconds", ago(seconds))]);
    assert_eq!([repaired(3600), repaired(90_000)], ["member-repaired m2", ""]);
}

#[test]
fn states_of_a_member_are_findings() {
    for (series, expected) in [
        ("quorate_quarantined{evidence=\"hash\"}", "member-quarantined m2"),
        ("quorate_unclean_start", "unclean-stop m2"),
        ("quorate_backup_ephemeral", "backup-ephemeral m2"),
        ("quorate_backup_stopped", "backup-stopped "),
        ("quorate_untrusted_client_connections", "client-untrusted m2"),
        ("quorate_audit_written_records_total", "audit-gap m1, audit-gap m3"),
    ] {
        assert_eq!([0.0, 1.0].map(|value| found_with(&[(series, [value; 2])])), ["", expected]);
    }
}

#[test]
fn a_lasting_backup_error_counts_beside_a_healthy_uploader() {
    for (behind, expected) in [(2.0, &[][..]), (30.0, &["backup-unhealthy m2"])] {
        let mut evidence = healthy();
        for (id, behind) in [(1, 0.0), (2, behind)] {
            set(&mut evidence, id, "quorate_backup_behind_seconds{target=\"s3://b\"}", [behind; 2]);
        }
        report(&mut evidence, 2).backup = Some(BackupStatusResponse {
            error: "permission denied".to_owned(),
            ..Default::default()
        });
        assert_eq!(found(&evidence), expected);
    }
}

#[test]
fn any_flag_that_members_report_is_compared() {
    let mut evidence = healthy();
    for (id, value) in [(1, "set"), (2, "unset"), (3, "set")] {
        let (name, value) = ("a-new-flag".to_owned(), value.to_owned());
        report(&mut evidence, id).flags.push(Flag { name, value });
    }
    assert_eq!(found(&evidence), ["unequal-flags m2"]);
}

#[test]
fn restarts_are_told_from_a_flapping_link() {
    let mut evidence = healthy();
    (report(&mut evidence, 1).uptime_ms, report(&mut evidence, 2).uptime_ms) = (900_000, 60_000);
    set(
        &mut evidence,
        1,
        "etcd_network_disconnected_peers_total{Local=\"1\",Remote=\"2\"}",
        [6.0; 2],
    );
    assert_eq!(found(&evidence), ["member-restarting m2"]);
    set(
        &mut evidence,
        2,
        "etcd_network_disconnected_peers_total{Local=\"2\",Remote=\"1\"}",
        [5.0; 2],
    );
    assert_eq!(found(&evidence), [""; 0]);
}

#[test]
fn rare_slow_fsyncs_are_found_until_they_end() {
    let mut evidence = healthy();
    for (bound, count) in [("0.002", 120.0), ("0.256", 121.0), ("+Inf", 135.0)] {
        set(
            &mut evidence,
            2,
            &format!("etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"{bound}\"}}"),
            [count; 2],
        );
    }
    assert_eq!(found(&evidence), [""; 0]);
    report(&mut evidence, 2).intervals = vec![interval(20, "fsync", 700_000)];
    report(&mut evidence, 2).intervals[0].stages[0].p99_us = 700_000;
    assert_eq!(found(&evidence), ["slow-disk m2"]);
}

#[test]
fn no_defragmentation_is_advised_while_etcd_sends_a_snapshot() {
    let mut evidence = healthy();
    evidence.probes[0].report = None;
    set(&mut evidence, 1, metrics::DATABASE_BYTES, [9e8; 2]);
    let advice = |evidence: &Evidence| {
        let mut findings = diagnose(evidence).findings.into_iter();
        findings.find(|found| found.id == "quota-nearly-full").unwrap().advice
    };
    assert!(advice(&evidence).contains("`etcdctl defrag"));
    set(&mut evidence, 1, "grpc_server_started_total{grpc_method=\"Snapshot\"}", [1.0; 2]);
    assert!(!advice(&evidence).contains('`'));
}

#[test]
fn a_quota_must_spare_the_api_servers_own_keys() {
    for (prefix, expected) in [("/registry/", 1), ("/registry/events/", 0)] {
        let mut evidence = healthy();
        evidence.probes[0].is_kubernetes = true;
        set(
            &mut evidence,
            1,
            &format!("quorate_prefix_quota_limit_keys{{prefix=\"{prefix}\"}}"),
            [100.0; 2],
        );
        assert_eq!(found(&evidence).len(), expected);
    }
}

#[test]
fn details_have_only_what_a_member_reported() {
    let mut evidence = healthy();
    set(&mut evidence, 1, "process_cpu_seconds_total", [10.0, 11.0]);
    set(&mut evidence, 1, "quorate_disk_size_bytes{dir=\"data\"}", [100.0; 2]);
    set(&mut evidence, 1, "quorate_disk_available_bytes{dir=\"data\"}", [30.0; 2]);
    report(&mut evidence, 1).links = vec![Link {
        to: "3".to_owned(),
        round_trip_us: 0,
        error: "refused".to_owned(),
    }];
    kill(&mut evidence, 3);
    let [leader, _, dead] = &member_details(&evidence)[..] else {
        panic!()
    };
    assert_eq!((leader.cpu_cores, leader.data_disk.map(|disk| disk.used)), (Some(0.5), Some(70.0)));
    assert!(leader.links.iter().map(|link| link.error.as_deref()).eq([None, Some("refused")]));
    assert_eq!((dead.uptime_seconds, dead.memory, dead.links.len()), (None, None, 0));
}

#[test]
fn a_limit_below_the_cluster_version_allows_no_rollback() {
    for (limit, findings) in [("", 0), ("3.6", 0), ("3.5", 1)] {
        let mut evidence = healthy();
        set(&mut evidence, 2, r#"etcd_cluster_version{cluster_version="3.6"}"#, [1.0; 2]);
        report(&mut evidence, 2).flags.push(Flag {
            name: "max-cluster-version".to_owned(),
            value: limit.to_owned(),
        });
        assert_eq!(found(&evidence).len(), findings);
    }
}

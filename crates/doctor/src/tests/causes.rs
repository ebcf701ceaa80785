//! The first finding names the cause, and not only its symptom.

use super::*;

fn first(evidence: &Evidence) -> (&'static str, String) {
    let finding = diagnose(evidence).findings.remove(0);
    (finding.id, format!("{} {}", finding.evidence, finding.advice))
}

#[track_caller]
fn assert_first(evidence: &Evidence, id: &str, phrase: &str) {
    let (found, text) = first(evidence);
    assert!(found == id && text.contains(phrase), "{found}: {text}");
}

fn fail_link(evidence: &mut Evidence, from: usize, to: usize, error: &str) {
    report(evidence, from).links.push(Link {
        to: to.to_string(),
        error: error.to_owned(),
        ..Link::default()
    });
}

/// Sets a histogram to `count` new observations between two bounds.
fn observe(evidence: &mut Evidence, id: usize, series: &str, (low, high): (f64, f64), count: f64) {
    for (bound, count) in [(low, 0.0), (high, count), (f64::INFINITY, count)] {
        set(evidence, id, &series.replace("BOUND", &bound.to_string()), [0.0, count]);
    }
}

fn slow_down(evidence: &mut Evidence, id: usize) {
    observe(
        evidence,
        id,
        r#"etcd_server_request_duration_seconds_bucket{le="BOUND"}"#,
        (1.024, 2.048),
        9.0,
    );
}

#[test]
fn a_member_that_is_cut_off_is_explained_by_the_error_of_its_links() {
    for (error, meaning) in [
        ("dial 10.0.0.3:2380: i/o timeout", "packets are dropped"),
        ("dial expired-proxy.example:2380: i/o timeout", "packets are dropped"),
        ("lookup m3: no such host", "does not resolve"),
        ("no route to host", "no route"),
        ("cluster ID mismatch", "different cluster IDs"),
        ("x509: certificate signed by unknown authority", "does not trust"),
        ("x509: certificate is valid for a, not b", "alternative names"),
    ] {
        let mut evidence = healthy();
        for (id, from) in [(1, 3), (3, 1)] {
            let series = format!("etcd_network_peer_received_bytes_total{{From=\"{from}\"}}");
            set(&mut evidence, id, &series, [5.0; 2]);
        }
        set(&mut evidence, 3, "etcd_server_has_leader", [0.0; 2]);
        fail_link(&mut evidence, 1, 3, error);
        assert_first(&evidence, "member-partitioned", meaning);
        report(&mut evidence, 3).flags.push(Flag {
            name: "listen-peer-urls".to_owned(),
            value: "http://127.0.0.1:2380".to_owned(),
        });
        assert_first(&evidence, "wrong-peer-url", "listens only at");
    }
}

#[test]
fn a_new_peer_url_cannot_be_registered_without_a_quorum() {
    let mut evidence = healthy();
    fail_link(&mut evidence, 1, 3, "connection refused");
    set(&mut evidence, 1, "etcd_network_peer_received_bytes_total{From=\"3\"}", [5.0; 2]);
    set(&mut evidence, 3, "etcd_network_peer_received_bytes_total{From=\"1\"}", [5.0; 2]);
    report(&mut evidence, 3).flags.push(Flag {
        name: "initial-advertise-peer-urls".to_owned(),
        value: "http://10.9.9.9:2380".to_owned(),
    });
    let advice = |evidence: &Evidence| {
        let found = diagnose(evidence)
            .findings
            .into_iter()
            .find(|finding| finding.id == "wrong-peer-url");
        found.unwrap().advice
    };
    assert!(
        advice(&evidence).ends_with("--peer-urls=http://10.9.9.9:2380`."),
        "{}",
        advice(&evidence)
    );
    for id in 1..=3 {
        set(&mut evidence, id, "etcd_server_has_leader", [0.0; 2]);
    }
    assert!(advice(&evidence).contains("Recover from lost addresses"), "{}", advice(&evidence));
}

#[test]
fn a_closed_grpc_connection_is_explained() {
    let mut evidence = healthy();
    silence(&mut evidence, 3);
    let error = RequestError::from_message("connection lost: the peer closed the connection");
    evidence.probes[2].errors.insert("Status".to_owned(), error);
    assert_first(&evidence, "member-unknown", "a proxy whose member is down");
}

#[test]
fn a_quarantined_leader_explains_a_follower_that_gets_no_entries() {
    let mut evidence = healthy();
    set(&mut evidence, 2, metrics::COMMITTED, [90.0; 2]);
    set(&mut evidence, 2, metrics::APPLIED, [90.0; 2]);
    set(&mut evidence, 2, "quorate_unfit{cause=\"entries-lost\"}", [1.0; 2]);
    let mentioning = |evidence: &Evidence, phrase: &str| {
        let mut findings = diagnose(evidence).findings;
        findings.retain(|finding| finding.evidence.contains(phrase) || finding.advice.contains(phrase));
        Vec::from_iter(findings.iter().map(|finding| finding.id))
    };
    assert_eq!(mentioning(&evidence, "MTU"), ["lagging-follower", "member-unfit"]);
    set(&mut evidence, 1, "quorate_quarantined{evidence=\"hash\"}", [1.0; 2]);
    assert_eq!(mentioning(&evidence, "quarantined leader"), ["lagging-follower", "member-unfit"]);
    assert!(mentioning(&evidence, "MTU").is_empty());
}

#[test]
fn a_cluster_that_has_never_formed_needs_no_recovery() {
    let mut evidence = healthy();
    evidence.members.iter_mut().for_each(|member| member.client_urls.clear());
    [2, 3].into_iter().for_each(|id| kill(&mut evidence, id));
    fail_reads(&mut evidence, 1);
    let text = diagnose(&evidence).to_string();
    assert!(
        text.contains("never formed") && !text.contains("recover") && !text.contains("existing"),
        "{text}"
    );
}

#[test]
fn members_without_a_quorum_do_not_know_that_the_others_have_never_started() {
    let mut evidence = healthy();
    evidence.members.iter_mut().for_each(|member| member.client_urls.clear());
    for id in [2, 3] {
        kill(&mut evidence, id);
        fail_link(&mut evidence, 1, id, "cluster ID mismatch");
    }
    fail_reads(&mut evidence, 1);
    assert_first(&evidence, "quorum-unreachable", "different cluster IDs");
}

#[test]
fn a_rare_error_hides_no_timeouts() {
    let mut evidence = healthy();
    let labels = r#"grpc_code="Unavailable",grpc_method="Txn",grpc_service="etcdserverpb.KV""#;
    set(&mut evidence, 2, &format!("grpc_server_handled_total{{{labels}}}"), [0.0, 500.0]);
    report(&mut evidence, 2).failures.push(Failure {
        method: "Txn".to_owned(),
        error: api::Error::TooManyOps.message().to_owned(),
        count: 9,
        first_age_ms: 60_000,
        ..Failure::default()
    });
    assert_first(&evidence, "requests-fail", "500 of 500");
}

#[test]
fn a_member_that_keeps_exiting_is_not_to_be_replaced() {
    let mut evidence = healthy();
    kill(&mut evidence, 3);
    report(&mut evidence, 1).events.extend([1000, 6000, 11_000].map(|age_ms| Event {
        age_ms,
        kind: "peer-lost".to_owned(),
        detail: "3".to_owned(),
    }));
    assert_first(&evidence, "member-down", "come and gone 3 times");
    assert!(!first(&evidence).1.contains("etcdctl member"));
}

#[test]
fn a_waiting_process_is_quoted() {
    let mut evidence = healthy();
    silence(&mut evidence, 3);
    evidence.probes[2].accepts_connections = Some(true);
    let error = RequestError::from_bundle("no member runs there yet: waiting to join a cluster: no room", None);
    evidence.probes[2].errors.insert("/metrics".to_owned(), error);
    assert_first(&evidence, "member-waiting", "waiting to join a cluster: no room");
}

#[test]
fn voters_that_are_starting_need_no_recovery() {
    let advice = |evidence: &Evidence| {
        let findings = diagnose(evidence).findings;
        findings.into_iter().find(|finding| finding.id == "quorum-lost").unwrap().advice
    };
    let mut evidence = healthy();
    [2, 3].into_iter().for_each(|id| kill(&mut evidence, id));
    fail_reads(&mut evidence, 1);
    assert!(advice(&evidence).contains("etcdutl recover"));
    for id in [2, 3] {
        evidence.probes[id - 1].errors = [
            ("Status".to_owned(), RequestError::timeout()),
            (
                "/metrics".to_owned(),
                RequestError::new(FailureKind::Waiting, "opening the database"),
            ),
        ]
        .into();
        let advice = advice(&evidence);
        assert!(advice.contains("member-waiting") && !advice.contains("etcdutl recover"), "{advice}");
    }
}

#[test]
fn a_running_member_that_waits_is_quoted() {
    let mut evidence = healthy();
    report(&mut evidence, 2).waiting_reason = "waiting to repair this member: make 16 MiB free".to_owned();
    assert_first(&evidence, "member-waiting", "make 16 MiB free");
}

#[test]
fn a_frozen_process_is_told_from_a_host_that_is_gone() {
    let mut evidence = healthy();
    evidence.probes[2].errors.insert("Status".to_owned(), RequestError::timeout());
    let mut is_heard = evidence.clone();
    kill(&mut evidence, 3);
    evidence.probes[2].accepts_connections = Some(false);
    assert_first(&evidence, "member-down", "its host is off");
    evidence.probes[2].accepts_connections = Some(true);
    assert_first(&evidence, "member-down", "is frozen");
    assert!(!first(&evidence).1.contains("member remove"));

    silence(&mut is_heard, 3);
    is_heard.probes[2].accepts_connections = Some(true);
    assert_first(&is_heard, "member-unresponsive", "file descriptors");
    is_heard.probes[2].accepts_connections = Some(false);
    assert_first(&is_heard, "member-unknown", "firewall drops");
    is_heard.members[2].client_urls = vec!["http://127.0.0.1:2379".to_owned()];
    assert_first(&is_heard, "member-unknown", "loopback");
}

#[test]
fn a_rare_error_counts_only_while_it_recurs() {
    let with = |method: &str, error: api::Error, (count, first_age_ms, age_ms)| {
        let mut evidence = healthy();
        report(&mut evidence, 2).failures.push(Failure {
            method: method.to_owned(),
            error: error.message().to_owned(),
            key: "/key".to_owned(),
            address: "10.0.0.9".to_owned(),
            request_bytes: 2_000_000,
            count,
            first_age_ms,
            age_ms,
        });
        evidence
    };
    let (too_large, compacted) = (api::Error::RequestTooLarge, api::Error::Compacted);
    assert_first(
        &with("Put", too_large, (4, 100_000, 20_000)),
        "requests-fail",
        "at /key from 10.0.0.9 with 2.0 MB",
    );
    assert_first(&with("Watch", compacted, (20, 40_000, 1000)), "requests-fail", "keep more history");
    for (method, error, streak) in [
        ("Put", too_large, (2, 100_000, 0)),
        ("Put", too_large, (50, 4000, 0)),
        ("Put", too_large, (50, 100_000, 60_000)),
        ("Watch", compacted, (4, 100_000, 0)),
        ("Compact", compacted, (50, 50_000, 0)),
        ("LeaseRevoke", api::Error::LeaseNotFound, (50, 50_000, 0)),
        ("Put", api::Error::InvalidAuthToken, (50, 50_000, 0)),
    ] {
        assert_eq!(found(&with(method, error, streak)), [""; 0], "{method} {error} {streak:?}");
    }
}

#[test]
fn load_is_a_finding_only_if_something_suffers() {
    let mut evidence = healthy();
    set(
        &mut evidence,
        2,
        r#"grpc_server_msg_received_total{grpc_method="Put"}"#,
        [0.0, 9000.0],
    );
    evidence.probes[1].sample_ms = 1500;
    evidence.probes[1].busiest_clients = vec![TrafficRow {
        name: "10.0.0.9".to_owned(),
        writes: 6000,
        ..TrafficRow::default()
    }];
    assert_eq!(found(&evidence), [""; 0]);
    slow_down(&mut evidence, 2);
    assert_first(&evidence, "heavy-load", "4500 requests a second, mostly Put");
    assert_first(&evidence, "heavy-load", "busiest client is 10.0.0.9");
    // A fault of the host is the better explanation.
    report(&mut evidence, 2).intervals = vec![Interval {
        duration_ms: 5000,
        throttled_ms: 3000,
        ..Interval::default()
    }];
    assert_eq!(found(&evidence), ["cpu-throttled m2", "requests-slow m2"]);
}

#[test]
fn the_network_is_blamed_only_if_every_member_is_shown_to_be_fast() {
    let mut evidence = healthy();
    slow_down(&mut evidence, 2);
    for id in 1..=3 {
        assert_eq!(found(&evidence), ["requests-slow m2"]);
        set(&mut evidence, id, "etcd_disk_wal_fsync_duration_seconds_count", [0.0, 9.0]);
        evidence.probes[id - 1].response_times_us = vec![300];
    }
    assert_eq!(found(&evidence), ["network-delays ", "requests-slow m2"]);
    observe(
        &mut evidence,
        1,
        r#"etcd_disk_wal_fsync_duration_seconds_bucket{le="BOUND"}"#,
        (0.128, 0.256),
        1.0,
    );
    assert_eq!(found(&evidence), ["requests-slow m2"]);
}

#[test]
fn a_slow_apply_on_etcd_is_reported_only_if_it_can_be_dated() {
    let mut evidence = healthy();
    let series = r#"etcd_server_apply_duration_seconds_bucket{op="LeaseRevoke",le="BOUND"}"#;
    for id in [1, 2] {
        evidence.probes[id - 1].report = None;
        for other in 1..=3 {
            set(
                &mut evidence,
                id,
                &format!("etcd_network_active_peers{{Remote=\"{other}\"}}"),
                [1.0; 2],
            );
        }
        observe(&mut evidence, id, series, (1.6384, 3.2768), 1.0);
    }
    assert_eq!(found(&evidence), ["apply-stall m1"]);
    assert_first(&evidence, "apply-stall", "LeaseRevoke took over 1.6 s just now");
    for id in [1, 2] {
        for bound in ["3.2768", "inf"] {
            set(&mut evidence, id, &series.replace("BOUND", bound), [1.0; 2]);
        }
    }
    for (uptime, findings) in [(600, 1), (86_400, 0)] {
        set(&mut evidence, 1, "process_start_time_seconds", [(NOW_SECONDS - uptime) as f64; 2]);
        assert_eq!(found(&evidence).len(), findings);
    }
}

#[test]
fn an_unclean_stop_names_a_lack_of_memory() {
    let mut evidence = healthy();
    set(&mut evidence, 2, "quorate_unclean_start", [1.0; 2]);
    set(&mut evidence, 2, "quorate_memory_oom_kills", [4.0; 2]);
    set(&mut evidence, 2, "quorate_memory_limit_bytes", [1e8; 2]);
    assert_first(&evidence, "unclean-stop", "has killed 4 processes");
}

#[test]
fn free_pages_need_no_compaction() {
    let mut evidence = healthy();
    set(&mut evidence, 2, metrics::DATABASE_BYTES, [9e8; 2]);
    set(&mut evidence, 2, metrics::IN_USE_BYTES, [1e8; 2]);
    assert_first(&evidence, "quota-nearly-full", "free pages");
    assert!(!first(&evidence).1.contains("compaction"));
}

#[test]
fn one_client_that_is_rejected_now_and_then_is_a_finding() {
    let mut evidence = healthy();
    set(
        &mut evidence,
        2,
        r#"quorate_rejected_certificates_streak_seconds{listener="client"}"#,
        [20.0; 2],
    );
    assert_eq!(found(&evidence), [""; 0]);
    report(&mut evidence, 2).failures.push(Failure {
        method: "client-connection".to_owned(),
        error: "x509: certificate has expired or is not yet valid".to_owned(),
        count: 5,
        first_age_ms: 24_000,
        age_ms: 4000,
        ..Failure::default()
    });
    assert_first(&evidence, "client-certificates-rejected", "wrong clock");
}

#[test]
fn a_loopback_client_url_is_wrong_only_for_a_member_that_serves_other_hosts() {
    let mut evidence = healthy();
    evidence.members[1].client_urls = vec!["http://localhost:2379".to_owned()];
    evidence.probes[1].status = Some(Status {
        id: "2".to_owned(),
        ..Status::default()
    });
    assert_eq!(found(&evidence), ["client-url-local m2"]);
    evidence.probes[1].endpoint = "http://127.0.0.1:2379".to_owned();
    assert_eq!(found(&evidence), [""; 0]);
}

#[test]
fn a_status_outranks_the_alarm_metric() {
    let mut evidence = healthy();
    set(
        &mut evidence,
        2,
        "etcd_debugging_server_alarms{alarm_type=\"CORRUPT\",server_id=\"2\"}",
        [1.0; 2],
    );
    assert_eq!(found(&evidence), ["corrupt m2"]);
    evidence.probes[0].status = Some(Status {
        id: "1".to_owned(),
        ..Status::default()
    });
    assert_eq!(found(&evidence), [""; 0]);
}

#[test]
fn calls_of_any_method_are_slow_if_they_queue() {
    let with_calls = |method: &str, handled: [f64; 2]| {
        let mut evidence = healthy();
        let labels = format!("{{grpc_method=\"{method}\",grpc_service=\"s\",grpc_type=\"unary\"}}");
        set(&mut evidence, 2, &format!("grpc_server_handled_total{labels}"), handled);
        set(
            &mut evidence,
            2,
            &format!("grpc_server_started_total{labels}"),
            handled.map(|count| count + 40.0),
        );
        found(&evidence).join(", ")
    };
    assert_eq!(with_calls("Authenticate", [100.0, 110.0]), "requests-slow m2");
    assert_eq!(with_calls("LeaseTimeToLive", [100.0, 100.0]), "requests-slow m2");
    assert_eq!(with_calls("Authenticate", [100.0, 900.0]), "");
    assert_eq!(with_calls("Lock", [100.0, 100.0]), "");
}

#[test]
fn the_doctors_own_login_is_slow_and_not_a_failure() {
    let mut evidence = healthy();
    evidence.probes[1].errors.insert("Authenticate".to_owned(), RequestError::timeout());
    let series =
        r#"grpc_server_handled_total{grpc_code="Unknown",grpc_method="Authenticate",grpc_service="etcdserverpb.Auth"}"#;
    set(&mut evidence, 2, series, [5.0, 6.0]);
    assert_eq!(found(&evidence), ["requests-slow m2"]);
}

#[test]
fn one_unknown_voter_of_three_has_no_quorum_elsewhere() {
    let mut evidence = healthy();
    kill(&mut evidence, 2);
    silence(&mut evidence, 1);
    fail_reads(&mut evidence, 3);
    set(&mut evidence, 3, "etcd_network_peer_received_bytes_total{From=\"1\"}", [0.0; 2]);
    let diagnosis = diagnose(&evidence);
    assert_eq!(diagnosis.findings[0].id, "quorum-lost", "{diagnosis}");
    assert!(diagnosis.findings[0].advice.contains("etcdutl recover"));
}

#[test]
fn certificate_findings_scale_with_the_lifetime() {
    const HOUR: i64 = 3600;
    let severity = |lifetime: Option<i64>, left: i64| {
        let (mut evidence, expiry) = (healthy(), NOW_SECONDS + left);
        evidence.probes[0].certificate_expiry_seconds = Some(expiry);
        evidence.probes[0].certificate_start_seconds = lifetime.map(|lifetime| expiry - lifetime);
        diagnose(&evidence).severity as u8
    };
    assert_eq!([8, 5, 2, -1].map(|hours| severity(Some(24 * HOUR), hours * HOUR)), [0, 1, 2, 2]);
    for lifetime in [Some(365 * 24 * HOUR), None] {
        assert_eq!([22, 20, 2].map(|days| severity(lifetime, days * 24 * HOUR)), [0, 1, 2]);
    }
}

#[test]
fn findings_with_the_same_advice_become_one() {
    let mut evidence = healthy();
    for (probe, seconds) in evidence.probes.iter_mut().zip([1, 30, 1]) {
        probe.reads.iter_mut().for_each(|read| read.took_us = seconds * 1_000_000);
    }
    assert_eq!(found(&evidence), ["requests-slow "]);
    let diagnosis = diagnose(&evidence);
    assert_eq!(
        diagnosis.findings[0].evidence,
        "On m1, m3: The fastest linearizable read took 1.0 s. On m2: The fastest linearizable read took 30 s."
    );
    assert!(diagnosis.summary.starts_with("Requests are slow at m1, m2, m3."));
}

#[test]
fn large_reads_come_first_only_if_a_member_lacks_something() {
    let mut evidence = healthy();
    report(&mut evidence, 1).large_reads = vec![Default::default(); 3];
    report(&mut evidence, 3).links = vec![Link {
        to: "2".to_owned(),
        error: "i/o timeout".to_owned(),
        ..Link::default()
    }];
    assert_eq!(found(&evidence), ["one-way-link m2", "expensive-ranges m1"]);
    set(&mut evidence, 1, "quorate_memory_limit_bytes", [1e9; 2]);
    set(&mut evidence, 1, "quorate_memory_anonymous_bytes", [9e8; 2]);
    assert_eq!(
        found(&evidence),
        ["expensive-ranges m1", "memory-nearly-used m1", "one-way-link m2"]
    );
}

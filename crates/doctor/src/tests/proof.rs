//! What a verdict needs, and what clients experience.

use super::*;
use crate::metrics::{COMMITTED, COMPACT_REVISION, IN_USE_BYTES, LAST_COMPACTION, REVISION};

#[test]
fn no_part_of_the_proof_may_be_missing() {
    let removals: [fn(&mut Evidence); 5] = [
        |evidence| evidence.probes[1].reads.clear(),
        |evidence| evidence.probes[1].scrapes.clear(),
        |evidence| drop(evidence.hashes.remove(1)),
        |evidence| evidence.hashes[1].compact_revision = 5,
        |evidence| {
            evidence.probes[1].scrapes.pop();
            evidence.probes[1]
                .errors
                .insert("/metrics".to_owned(), RequestError::other("HTTP 500"));
        },
    ];
    for remove in removals {
        let mut evidence = healthy();
        remove(&mut evidence);
        assert_eq!(found(&evidence), ["not-verified m2"]);
        let summary = diagnose(&evidence).summary;
        assert!(
            summary.ends_with("(2 of 3 voters known to work). The health of m2 is unknown."),
            "{summary}"
        );
    }
    let mut evidence = healthy();
    evidence.members.clear();
    assert_eq!(
        (found(&evidence), diagnose(&evidence).failures_tolerated),
        (vec!["not-verified ".to_owned()], None)
    );
}

#[test]
fn members_differ_by_hash_or_by_a_revision_that_goes_back() {
    let mut evidence = healthy();
    for (probe, id) in evidence.probes.iter_mut().zip(1..) {
        probe.reads = vec![read(id, 70 + id as i64), read(id, 80 - id as i64)];
    }
    assert_eq!(found(&evidence), [""; 0]);
    evidence.hashes[0].hash = 1;
    assert_eq!(found(&evidence), ["members-differ m1"]);
    evidence.hashes[1].hash = 2;
    assert_eq!(found(&evidence), ["members-differ "]);
    assert_eq!(diagnose(&evidence).failures_tolerated, None);
    evidence.probes[2].reads = vec![read(3, 3), read(3, 9)];
    assert_eq!(found(&evidence), ["members-differ m3"]);
    assert!(diagnose(&evidence).summary.starts_with("Clients get different data"));
}

#[test]
fn a_large_etcd_member_is_asked_only_for_a_stored_hash() {
    let plan = |evidence: &Evidence| plan_hashes(evidence).map(|plan| plan.map(|it| (it.revision, it.scanned_bytes)));
    let mut evidence = healthy();
    (1..=3).for_each(|id| set(&mut evidence, id, IN_USE_BYTES, [1e9; 2]));
    assert_eq!(plan(&evidence), Ok(Some((0, 1_000_000_000))));
    evidence.probes[0].reads[1].revision = 71;
    assert_eq!(plan(&evidence), Ok(Some((70, 1_000_000_000))));
    evidence.probes[2].report = None;
    assert!(plan(&evidence).is_err());
    for id in 1..=3 {
        set(&mut evidence, id, COMPACT_REVISION, [40.0; 2]);
        set(&mut evidence, id, LAST_COMPACTION, [NOW_SECONDS as f64 - 60.0; 2]);
        set(
            &mut evidence,
            id,
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count",
            [2.0; 2],
        );
    }
    assert_eq!(plan(&evidence), Ok(Some((40, 0))));
    assert!(
        diagnose(&evidence)
            .unchecked
            .iter()
            .any(|line| line.contains("writes after revision"))
    );
    set(
        &mut evidence,
        3,
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count",
        [5.0, 9.0],
    );
    assert!(plan(&evidence).is_err());
}

#[test]
fn a_hash_that_the_doctor_did_not_request_needs_no_permission() {
    let advice = |evidence: &Evidence| {
        let findings = diagnose(evidence).findings;
        findings.into_iter().find(|finding| finding.id == "not-verified").unwrap().advice
    };
    let mut evidence = healthy();
    evidence.hashes.clear();
    (1..=3).for_each(|id| set(&mut evidence, id, IN_USE_BYTES, [1e9; 2]));
    assert!(advice(&evidence).contains("root"));
    // Without a report, the member is etcd.
    evidence.probes[2].report = None;
    let advice = advice(&evidence);
    assert!(advice.contains("hashkv") && !advice.contains("root"), "{advice}");
}

#[test]
fn silence_does_not_prove_a_lost_quorum() {
    let mut evidence = healthy();
    (1..=2).for_each(|id| silence(&mut evidence, id));
    fail_reads(&mut evidence, 3);
    set(&mut evidence, 3, "etcd_server_has_leader", [0.0; 2]);
    set(&mut evidence, 3, "etcd_network_peer_received_bytes_total{From=\"1\"}", [0.0; 2]);
    assert_eq!(found(&evidence), ["quorum-unreachable ", "member-unknown "]);
    let text = diagnose(&evidence).to_string();
    assert!(
        text.contains("may still have a quorum") && text.contains("Recover nothing while"),
        "{text}"
    );
    assert!(text.contains("etcdutl recover"), "{text}");
}

#[test]
fn behind_a_load_balancer_no_two_members_are_mixed() {
    let mut evidence = healthy();
    let mut front = probe(1);
    (front.advertised_by, front.scrapes[1]) = (None, probe(2).scrapes.remove(1));
    front.attribute();
    (1..=3).for_each(|id| silence(&mut evidence, id));
    evidence.probes.push(front);
    // It lacks both a compared hash and a second scrape.
    assert_eq!(found(&evidence), ["member-unknown ", "not-verified m1", "not-verified m1"]);
    assert!(diagnose(&evidence).findings[0].evidence.ends_with("is a load balancer."));
    evidence.probes[3].responders = [("1", "c1"), ("9", "c2")].map(|(id, of)| (id.to_owned(), of.to_owned())).into();
    assert_eq!(found(&evidence)[0], "endpoint-mixes-clusters ");
}

#[test]
fn writes_that_wait_are_an_outage_only_if_none_is_applied() {
    let mut evidence = healthy();
    set(&mut evidence, 2, "etcd_server_proposals_pending", [1.0; 2]);
    assert_eq!(found(&evidence), [""; 0]);
    set(&mut evidence, 2, COMMITTED, [150.0; 2]);
    set(&mut evidence, 1, REVISION, [20.0, 70.0]);
    assert_eq!(found(&evidence), ["writes-fail m2"]);
    set(&mut evidence, 1, REVISION, [70.0; 2]);
    set(&mut evidence, 1, "etcd_server_proposals_failed_total", [3.0, 5.0]);
    assert_eq!(found(&evidence), ["writes-stalled "]);
    let diagnosis = diagnose(&evidence);
    assert_eq!((&*diagnosis.summary, diagnosis.failures_tolerated), ("Writes fail.", None));
}

#[test]
fn failures_are_reported_without_a_known_cause() {
    let mut evidence = healthy();
    let calls = |method: &str, code: &str| {
        let labels =
            format!(r#"grpc_code="{code}",grpc_method="{method}",grpc_service="etcdserverpb.KV",grpc_type="unary""#);
        format!("grpc_server_handled_total{{{labels}}}")
    };
    set(&mut evidence, 1, &calls("Compact", "OutOfRange"), [0.0, 90.0]);
    set(&mut evidence, 1, &calls("Range", "PermissionDenied"), [0.0, 2.0]);
    set(&mut evidence, 2, &calls("Put", "InvalidArgument"), [50.0, 54.0]);
    fail_reads(&mut evidence, 3);
    assert_eq!(found(&evidence), ["reads-fail m3", "requests-fail m2"]);
    let diagnosis = diagnose(&evidence);
    assert!(
        diagnosis
            .summary
            .starts_with("Requests fail at m2, m3. The cluster survives no further")
    );
    assert!(diagnosis.findings[1].evidence.contains("--max-request-bytes"));
}

#[test]
fn a_learner_that_keeps_up_is_the_third_voter() {
    let mut evidence = healthy();
    evidence.members[2].is_learner = true;
    assert_eq!(found(&evidence), ["learner-not-promoted m3", "even-member-count "]);
    assert!(
        diagnose(&evidence)
            .findings
            .iter()
            .all(|found| found.advice.contains("`etcdctl member promote 3`"))
    );
}

#[test]
fn a_hash_that_nothing_was_compared_with_proves_nothing() {
    let mut evidence = healthy();
    (2..=3).for_each(|id| silence(&mut evidence, id));
    assert_eq!(found(&evidence), ["member-unknown ", "not-verified m1"]);
    assert_eq!(diagnose(&evidence).failures_tolerated, Some(0));
}

#[test]
fn slow_requests_are_reported_without_a_known_cause() {
    let mut evidence = healthy();
    for (bound, count) in [("0.8192", 10.0), ("+Inf", 14.0)] {
        let series = format!("etcd_server_request_duration_seconds_bucket{{le=\"{bound}\"}}");
        set(&mut evidence, 2, &series, [0.0, count]);
    }
    evidence.probes[2].reads.iter_mut().for_each(|read| read.took_us = 900_000);
    assert_eq!(found(&evidence), ["requests-slow "]);
    assert!(diagnose(&evidence).summary.starts_with("Requests are slow at m2, m3."));
}

#[test]
fn retransmissions_are_packet_loss_unless_they_are_rare_or_harmless_or_a_member_is_down() {
    let mut evidence = healthy();
    for (id, sent) in [(1, 5000.0), (2, 100.0)] {
        set(&mut evidence, id, "quorate_tcp_sent_segments_total", [0.0, sent]);
        set(&mut evidence, id, "quorate_tcp_retransmitted_segments_total", [900.0, 910.0]);
    }
    assert_eq!(found(&evidence), [""; 0]);
    evidence.probes[0].reads[0].took_us = 210_000;
    assert_eq!(found(&evidence), ["packet-loss m2"]);
    kill(&mut evidence, 3);
    assert_eq!(found(&evidence), ["member-down m3"]);
}

#[test]
fn rare_failures_count_if_they_recur_and_streams_count_unless_their_client_left() {
    let cases = [
        ("KV", "Put", "ResourceExhausted", [9.0, 10.0], true),
        ("KV", "Put", "ResourceExhausted", [0.0, 1.0], false),
        ("KV", "Put", "Canceled", [9.0, 10.0], false),
        ("KV", "RangeStream", "Unavailable", [0.0, 5.0], true),
        ("Watch", "Watch", "Unauthenticated", [0.0, 5.0], true),
        ("Watch", "Watch", "Unavailable", [9.0, 90.0], false),
    ];
    for (service, method, code, counts, is_reported) in cases {
        let mut evidence = healthy();
        let labels = format!(r#"grpc_code="{code}",grpc_method="{method}",grpc_service="etcdserverpb.{service}""#);
        set(&mut evidence, 1, &format!("grpc_server_handled_total{{{labels}}}"), counts);
        assert_eq!(found(&evidence) == ["requests-fail m1"], is_reported, "{method} {code}");
    }
}

#[test]
fn nothing_is_compacted_or_disarmed_while_members_differ() {
    let mut evidence = healthy();
    set(
        &mut evidence,
        1,
        r#"etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="1"}"#,
        [1.0; 2],
    );
    let advises_disarm = |evidence: &Evidence| {
        let findings = diagnose(evidence).findings;
        findings.iter().any(|finding| finding.advice.contains("`etcdctl alarm disarm`"))
    };
    assert!(advises_disarm(&evidence));
    evidence.hashes[0].hash = 1;
    assert!(!advises_disarm(&evidence));
}

#[test]
fn a_watch_far_ahead_of_every_member_is_reported() {
    let mut evidence = healthy();
    set(&mut evidence, 2, REVISION, [70.0; 2]);
    set(&mut evidence, 2, "quorate_watch_ahead_revisions", [3000.0; 2]);
    assert_eq!(found(&evidence), ["watch-ahead m2"]);
    assert!(diagnose(&evidence).summary.starts_with("Watches miss events at m2."));
    // The client has come from a member that is further on.
    set(&mut evidence, 1, REVISION, [3070.0; 2]);
    assert_eq!(found(&evidence), [""; 0]);
}

#[test]
fn what_keeps_running_members_from_a_quorum_comes_first() {
    let mut evidence = healthy();
    for id in 1..=3 {
        fail_reads(&mut evidence, id);
        report(&mut evidence, id).leader.clear();
        set(&mut evidence, id, "etcd_server_has_leader", [0.0; 2]);
        set(&mut evidence, id, "etcd_server_is_leader", [0.0; 2]);
    }
    set(
        &mut evidence,
        2,
        r#"quorate_rejected_certificates_streak_seconds{listener="peer"}"#,
        [0.0; 2],
    );
    set(
        &mut evidence,
        2,
        r#"quorate_rejected_certificates_total{listener="peer",reason="expired"}"#,
        [0.0, 9.0],
    );
    assert_eq!(found(&evidence)[..2], ["peer-certificates-rejected m2", "quorum-lost "]);
    assert!(diagnose(&evidence).findings[0].evidence.contains("has expired"));
}

#[test]
fn an_alarm_comes_before_a_slowdown() {
    let mut evidence = healthy();
    set(
        &mut evidence,
        1,
        r#"etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="1"}"#,
        [1.0; 2],
    );
    report(&mut evidence, 1).links.push(Link {
        to: "2".to_owned(),
        round_trip_us: 200_000,
        ..Link::default()
    });
    assert_eq!(found(&evidence), ["quota-full m3", "slow-link m2"]);
}

#[test]
fn a_member_that_is_down_has_told_the_others_why() {
    let mut evidence = healthy();
    kill(&mut evidence, 3);
    let failures = [
        (1000, "2 not this one"),
        (2000, "3 no space left on device"),
        (9000, "3 an earlier reason"),
    ];
    report(&mut evidence, 1).events.extend(failures.map(|(age_ms, detail)| Event {
        age_ms,
        kind: "peer-failed".to_owned(),
        detail: detail.to_owned(),
    }));
    let said = |evidence: &Evidence| diagnose(evidence).findings[0].evidence.clone();
    assert!(said(&evidence).ends_with("It failed to start 2.0 s ago: no space left on device."));
    let mut has_run_since = evidence.clone();
    report(&mut has_run_since, 1)
        .events
        .iter_mut()
        .for_each(|event| event.age_ms += 60_000);
    report(&mut has_run_since, 2).events.push(Event {
        age_ms: 3000,
        kind: "peer-lost".to_owned(),
        detail: "3".to_owned(),
    });
    assert!(!said(&has_run_since).contains("failed to start"));
    report(&mut evidence, 1).events.iter_mut().for_each(|event| event.age_ms += 600_000);
    assert!(!said(&evidence).contains("failed to start"));
}

#[test]
fn the_kind_of_connection_error_says_why_a_member_is_absent() {
    for (error, meaning) in [
        ("connection refused", "has probably exited"),
        ("received fatal alert", "TLS handshakes"),
    ] {
        let mut evidence = healthy();
        kill(&mut evidence, 3);
        report(&mut evidence, 1).links.push(Link {
            to: "3".to_owned(),
            error: error.to_owned(),
            ..Link::default()
        });
        let finding = &diagnose(&evidence).findings[0];
        assert!(finding.evidence.contains(meaning), "{finding:?}");
        assert_eq!(finding.advice.contains("`etcdctl member remove 3`"), error == "connection refused");
    }
}

#[test]
fn an_alarm_with_room_to_spare_only_needs_to_be_disarmed() {
    let mut evidence = healthy();
    set(
        &mut evidence,
        1,
        r#"etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="1"}"#,
        [1.0; 2],
    );
    assert_eq!(diagnose(&evidence).findings[0].advice, "Run `etcdctl alarm disarm`.");
    set(&mut evidence, 2, r#"quorate_disk_available_bytes{dir="data"}"#, [1e6; 2]);
    set(&mut evidence, 2, r#"quorate_disk_size_bytes{dir="data"}"#, [1e10; 2]);
    assert!(
        diagnose(&evidence)
            .findings
            .iter()
            .all(|finding| !finding.advice.starts_with("Run `etcdctl alarm"))
    );
}

#[test]
fn a_defragmentation_blocks_only_etcd() {
    let mut evidence = healthy();
    set(&mut evidence, 2, "etcd_disk_defrag_inflight", [1.0; 2]);
    assert_eq!(found(&evidence), [""; 0]);
    evidence.probes[1].report = None;
    assert_eq!(found(&evidence)[0], "defragmenting m2");
}

#[test]
fn leadership_should_move_only_if_no_near_quorum_includes_the_leader() {
    let advice = |slow: &[(usize, &str)]| {
        let mut evidence = healthy();
        for (from, to) in slow {
            report(&mut evidence, *from).links.push(Link {
                to: (*to).to_owned(),
                round_trip_us: 200_000,
                ..Link::default()
            });
        }
        diagnose(&evidence).findings[0].advice.clone()
    };
    assert!(advice(&[(2, "1"), (3, "1")]).ends_with("`etcdctl move-leader 2`."));
    assert!(!advice(&[(2, "1")]).contains("move-leader"));
}

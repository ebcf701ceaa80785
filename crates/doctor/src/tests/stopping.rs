//! `member ok-to-stop`.

use super::*;
use crate::stopping::{StopRefusal, check_stop, inconclusive_failure};

fn verdict(evidence: &Evidence, names: &[&str]) -> Result<String, StopRefusal> {
    check_stop(evidence, &names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
}

#[test]
fn a_quorum_must_remain() {
    let mut evidence = healthy();
    assert_eq!(
        verdict(&evidence, &["m1", "1"]).unwrap(),
        "a quorum needs 2 of 3 voters, and m2, m3 work"
    );
    assert!(matches!(verdict(&evidence, &["m1", "m2"]), Err(StopRefusal::Never(_))));
    assert!(matches!(verdict(&evidence, &["m4"]), Err(StopRefusal::Argument(_))));
    kill(&mut evidence, 3);
    assert!(verdict(&evidence, &["m3"]).is_ok());
    let reason = "a quorum needs 2 of 3 voters, but m3 has the state \"down\"".to_owned();
    assert_eq!(verdict(&evidence, &["m2"]), Err(StopRefusal::NotNow(reason)));
    assert!(matches!(verdict(&Evidence::default(), &["m1"]), Err(StopRefusal::NotNow(_))));
}

#[test]
fn a_member_counts_only_with_the_whole_proof() {
    let faults: [fn(&mut Evidence); 10] = [
        |evidence| silence(evidence, 3),
        |evidence| fail_reads(evidence, 3),
        |evidence| evidence.probes[2].scrapes.clear(),
        |evidence| evidence.hashes[2].hash = 1,
        |evidence| evidence.hashes.clear(),
        |evidence| evidence.members[2].is_learner = true,
        |evidence| set(evidence, 3, "quorate_state{state=\"draining\"}", [0.0, 1.0]),
        |evidence| set(evidence, 3, "quorate_quarantined{evidence=\"wal\"}", [1.0; 2]),
        |evidence| set(evidence, 1, "etcd_server_proposals_failed_total", [0.0, 5.0]),
        |evidence| {
            report(evidence, 2).links = vec![Link {
                to: "3".to_owned(),
                error: "i/o timeout".to_owned(),
                ..Link::default()
            }];
        },
    ];
    for (n, fault) in faults.into_iter().enumerate() {
        let mut evidence = healthy();
        set(&mut evidence, 1, metrics::REVISION, [70.0; 2]);
        fault(&mut evidence);
        assert!(verdict(&evidence, &["m1"]).is_err(), "fault {n}");
        assert!(diagnose(&evidence).failures_tolerated < Some(1), "fault {n}");
    }
}

#[test]
fn a_large_etcd_needs_no_hash() {
    let mut evidence = healthy();
    evidence.hashes.clear();
    for id in 1..=3 {
        evidence.probes[id - 1].report = None;
        set(&mut evidence, id, metrics::IN_USE_BYTES, [5e8; 2]);
    }
    assert!(verdict(&evidence, &["m1"]).unwrap().ends_with("their hashes could not be compared"));
}

#[test]
fn older_etcd_proves_its_links_by_their_heartbeats() {
    let with_heartbeats = |count: f64| {
        let mut evidence = healthy();
        evidence.probes[1].report = None;
        evidence.probes[1].scrapes[1].at_ms = 5300;
        set(&mut evidence, 2, "etcd_server_version{server_version=\"3.6.8\"}", [1.0; 2]);
        set(
            &mut evidence,
            2,
            "etcd_network_peer_received_bytes_total{From=\"0\"}",
            [0.0, 20.0 * count],
        );
        ["m1", "m3"].map(|name| verdict(&evidence, &[name]).is_ok())
    };
    assert_eq!([12.0, 8.0].map(with_heartbeats), [[true, true], [false, true]]);
}

#[test]
fn only_some_failures_show_that_no_member_runs_at_an_endpoint() {
    let failed = |error: &str| Probe {
        errors: [("Status".to_owned(), RequestError::from_bundle(error, None))].into(),
        ..Probe::default()
    };
    for error in ["no response in time", "connection reset by peer"] {
        assert_eq!(inconclusive_failure(&failed(error)).unwrap().to_string(), error);
    }
    // A member that exits removes its Unix socket.
    for error in ["connection refused", "no such file or directory"] {
        assert_eq!(inconclusive_failure(&failed(error)), None, "{error}");
    }

    let mut joining = failed("no response in time");
    let reason = RequestError::new(FailureKind::Waiting, "waiting to join a cluster");
    joining.errors.insert("/metrics".to_owned(), reason);
    assert_eq!(inconclusive_failure(&joining), None);
    assert_eq!(inconclusive_failure(&healthy().probes[0]), None);
}

#[test]
fn a_member_keeps_running_for_clients_that_could_not_connect_again() {
    let mut evidence = healthy();
    set(&mut evidence, 2, "quorate_untrusted_client_connections", [1.0; 2]);
    assert!(matches!(verdict(&evidence, &["m2"]), Err(StopRefusal::NotNow(_))));
    assert!(verdict(&evidence, &["m1"]).is_ok());
}

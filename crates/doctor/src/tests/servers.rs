//! Several endpoints that respond with one member's ID.

use super::*;
use crate::evidence::Identity;

const STARTED: &str = "process_start_time_seconds";
const SHARED: [&str; 1] = ["servers-share-id m1"];

/// Two further endpoints, the probes 4 and 5, respond exactly as m1 does.
fn with_aliases() -> Evidence {
    let mut evidence = healthy();
    set(&mut evidence, 1, STARTED, [1000.0; 2]);
    evidence.probes[0].status = Some(Status {
        id: "1".to_owned(),
        ..Status::default()
    });
    for host in ["a", "b"] {
        evidence.probes.push(Probe {
            endpoint: format!("http://{host}:2379"),
            advertised_by: None,
            ..evidence.probes[0].clone()
        });
    }
    evidence
}

fn identity(id: &str, host: &str) -> Identity {
    Identity {
        id: id.to_owned(),
        name: "m1".to_owned(),
        client_urls: vec![format!("http://{host}:2379")],
    }
}

#[test]
fn each_difference_between_endpoints_shows_separate_servers() {
    let differences: [fn(&mut Evidence); 4] = [
        |evidence| set(evidence, 4, STARTED, [1000.01; 2]),
        |evidence| evidence.probes[3].reads = vec![read(1, 69); 2],
        |evidence| {
            evidence.probes[0].identities = [identity("1", "m1")].into();
            evidence.probes[3].identities = [identity("1", "a")].into();
        },
        |evidence| evidence.probes[3].identities = [identity("1", "m1"), identity("1", "a")].into(),
    ];
    for differ in differences {
        let mut evidence = with_aliases();
        differ(&mut evidence);
        assert_eq!(found(&evidence), SHARED);
        let diagnosis = diagnose(&evidence);
        assert_eq!((diagnosis.severity, diagnosis.failures_tolerated), (Severity::Critical, None));
        assert_eq!(diagnosis.members[0].state, "several servers");
        assert!(diagnosis.summary.starts_with("Separate servers"), "{diagnosis}");
        assert!(diagnosis.findings[0].evidence.contains("http://a:2379"), "{diagnosis}");
    }
}

#[test]
fn writes_a_restart_and_a_load_balancer_do_not_look_like_separate_servers() {
    let changes: [fn(&mut Evidence); 5] = [
        |_| {},
        |evidence| {
            evidence.probes[0].reads = vec![read(1, 60), read(1, 90)];
            evidence.probes[3].reads = vec![read(1, 70), read(1, 70)];
        },
        |evidence| [1, 4, 5].into_iter().for_each(|n| set(evidence, n, STARTED, [1000.0, 2000.0])),
        |evidence| {
            set(evidence, 4, STARTED, [1000.0, 2000.0]);
            set(evidence, 5, STARTED, [1000.0, 2000.0]);
            set(evidence, 1, STARTED, [2000.0; 2]);
        },
        |evidence| evidence.probes[3].identities = [identity("1", "m1"), identity("2", "m2")].into(),
    ];
    for change in changes {
        let mut evidence = with_aliases();
        change(&mut evidence);
        assert_eq!(found(&evidence), [""; 0]);
    }
}

#[test]
fn endpoints_that_cannot_be_compared_are_not_verified() {
    // The processes were not seen at the same time, so a restart may lie between them.
    let mut evidence = with_aliases();
    set(&mut evidence, 4, STARTED, [2000.0; 2]);
    evidence.probes[3].scrapes.iter_mut().for_each(|scrape| scrape.at_ms += 5000);
    assert_eq!(found(&evidence), ["not-verified m1"]);

    let mut evidence = with_aliases();
    evidence.probes[3].scrapes.clear();
    assert_eq!(found(&evidence), ["not-verified m1"]);
    for (host, findings) in [("localhost", 1), ("m1", 0)] {
        for probe in &mut evidence.probes[3..] {
            probe.identities = [identity("1", host)].into();
        }
        assert_eq!(found(&evidence).len(), findings);
    }
}

//! A shadow beside the three voters.

use super::*;

fn with_shadow() -> Evidence {
    let mut evidence = healthy();
    evidence.members.push(MemberInfo {
        id: "4".to_owned(),
        name: "shadow".to_owned(),
        is_learner: true,
        ..MemberInfo::default()
    });
    evidence.probes.push(Probe {
        advertised_by: None,
        ..probe(4)
    });
    set(&mut evidence, 1, "etcd_network_peer_received_bytes_total{From=\"4\"}", [0.0, 1.0]);
    set(&mut evidence, 4, "quorate_build_info{commit=\"aa\",version=\"9.9.9\"}", [1.0; 2]);
    set(&mut evidence, 4, "quorate_replication_lag_seconds", [0.2; 2]);
    set(&mut evidence, 4, "quorate_shadow_comparisons_total{result=\"agreed\"}", [12.0; 2]);
    evidence
}

#[test]
fn a_working_trial_is_a_note() {
    let mut evidence = with_shadow();
    assert_eq!(found(&evidence), ["shadow-trial shadow"]);
    let diagnosis = diagnose(&evidence);
    assert_eq!((diagnosis.severity, diagnosis.members[3].role), (Severity::Healthy, "shadow"));
    assert!(diagnosis.findings[0].evidence.starts_with("12 of 12 comparisons"), "{diagnosis}");
    evidence.probes.pop();
    assert!(diagnose(&evidence).findings[0].evidence.contains("unknown"));
}

#[test]
fn a_fault_of_the_shadow_is_not_one_of_the_cluster() {
    type Fault = fn(&mut Evidence);
    let faults: [(Fault, &str); 5] = [
        (|evidence| kill(evidence, 4), "shadow-failed"),
        (
            |evidence| set(evidence, 4, "quorate_replication_lag_seconds", [45.0; 2]),
            "shadow-failed",
        ),
        (
            |evidence| set(evidence, 4, "quorate_quarantined{evidence=\"hash\"}", [1.0; 2]),
            "shadow-differs",
        ),
        (
            |evidence| set(evidence, 4, "quorate_shadow_comparisons_total{result=\"disputed\"}", [1.0; 2]),
            "voters-differ",
        ),
        (
            |evidence| {
                set(evidence, 1, metrics::COMPACT_REVISION, [60.0; 2]);
                set(evidence, 4, metrics::COMPACT_REVISION, [40.0; 2]);
            },
            "shadow-differs",
        ),
    ];
    for (fault, id) in faults {
        let mut evidence = with_shadow();
        fault(&mut evidence);
        assert_eq!(found(&evidence), [format!("{id} shadow")]);
        assert_eq!(diagnose(&evidence).summary, diagnose(&healthy()).summary);
    }
}

#[test]
fn a_shadow_that_hangs_in_a_snapshot_is_critical() {
    let mut evidence = with_shadow();
    kill(&mut evidence, 4);
    set(&mut evidence, 1, "etcd_network_snapshot_send_inflights_total{To=\"4\"}", [1.0; 2]);
    let finding = diagnose(&evidence).findings.remove(0);
    assert!(
        finding.severity == Severity::Critical && finding.advice.contains("member remove 4"),
        "{finding:?}"
    );
}

#[test]
fn a_promoted_shadow_is_reported_with_or_without_its_endpoint() {
    let mut evidence = with_shadow();
    evidence.members[3].is_learner = false;
    assert!(found(&evidence).contains(&"shadow-promoted shadow".to_owned()));
    evidence.probes.pop();
    assert!(found(&evidence).contains(&"shadow-promoted shadow".to_owned()));
}

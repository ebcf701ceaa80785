//! `member ok-to-stop`.

use super::*;
use crate::stopping::{Refusal, check};

fn verdict(evidence: &Evidence, names: &[&str]) -> Result<String, Refusal> {
    check(evidence, &names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
}

#[test]
fn a_quorum_must_remain() {
    let mut evidence = healthy();
    assert_eq!(
        verdict(&evidence, &["m1", "1"]).unwrap(),
        "a quorum needs 2 of 3 voters, and m2, m3 work"
    );
    assert!(matches!(verdict(&evidence, &["m1", "m2"]), Err(Refusal::Never(_))));
    assert!(matches!(verdict(&evidence, &["m4"]), Err(Refusal::Argument(_))));
    kill(&mut evidence, 3);
    assert!(verdict(&evidence, &["m3"]).is_ok());
    let reason = "a quorum needs 2 of 3 voters, but m3 has the state \"down\"".to_owned();
    assert_eq!(verdict(&evidence, &["m2"]), Err(Refusal::NotNow(reason)));
    assert!(matches!(verdict(&Evidence::default(), &["m1"]), Err(Refusal::NotNow(_))));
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
    }
}

#[test]
fn a_large_etcd_needs_no_hash() {
    let mut evidence = healthy();
    evidence.hashes.clear();
    for id in 1..=3 {
        evidence.probes[id - 1].report = None;
        set(&mut evidence, id, metrics::IN_USE_BYTES, [5e8; 2]);
        for other in 1..=3 {
            set(
                &mut evidence,
                id,
                &format!("etcd_network_active_peers{{Remote=\"{other}\"}}"),
                [1.0; 2],
            );
        }
    }
    assert!(verdict(&evidence, &["m1"]).unwrap().ends_with("their hashes could not be compared"));
}

//! A recovered member beside the members of its old cluster.

use super::*;

/// m3 serves alone with these IDs, and m1 and m2 still have a quorum.
fn split(cluster_id: &str, id: u64) -> Evidence {
    let mut evidence = healthy();
    kill(&mut evidence, 3);
    let members = evidence.members.clone();
    for old in [1, 2] {
        report(&mut evidence, old).cluster_id = "c1".to_owned();
        report(&mut evidence, old).members = members.clone();
    }
    evidence.probes[2].errors.clear();
    evidence.probes[2].reads = vec![read(id, 900); 2];
    evidence.probes[2].report = Some(ReportResponse {
        id: id.to_string(),
        leader: id.to_string(),
        cluster_id: cluster_id.to_owned(),
        members: vec![MemberInfo {
            id: id.to_string(),
            ..members[2].clone()
        }],
        ..Default::default()
    });
    evidence
}

fn assert_shows_both(evidence: &Evidence, id: &str, old_state: &str) {
    let findings = diagnose(evidence).findings;
    let found = findings.iter().find(|it| it.id == id).unwrap_or_else(|| panic!("{findings:#?}"));
    assert!(found.evidence.contains("(m3) serves revision 900"), "{found:?}");
    assert!(found.evidence.contains(&format!("(m1, m2, m3) {old_state}")), "{found:?}");
    assert!(found.advice.contains("Delete no data"), "{found:?}");
    assert_eq!(found.advice.matches("snapshot save").count(), 2, "{found:?}");
    assert!(findings.iter().all(|it| !it.advice.contains("etcdutl recover")), "{findings:#?}");
}

#[test]
fn both_clusters_are_shown_whichever_is_examined() {
    for (cluster_id, id) in [("c2", 4), ("c1", 3)] {
        let mut evidence = split(cluster_id, id);
        assert_shows_both(&evidence, "member-in-other-cluster", "serves revision 70");
        assert!(diagnose(&evidence).summary.starts_with("Clients get different data"));

        evidence.cluster_id = cluster_id.to_owned();
        evidence.members = report(&mut evidence, 3).members.clone();
        evidence.probes.iter_mut().for_each(|probe| probe.advertised_by = None);
        assert_shows_both(&evidence, "two-clusters", "serves revision 70");
        assert!(diagnose(&evidence).summary.starts_with("Clients get different data"));
    }
}

#[test]
fn an_old_member_without_a_quorum_is_not_sent_to_a_second_recovery() {
    let mut evidence = split("c2", 4);
    kill(&mut evidence, 1);
    fail_reads(&mut evidence, 2);
    assert_shows_both(&evidence, "two-clusters", "served no read");
}

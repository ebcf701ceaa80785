//! The advice of a member that has assessed its own files, and failed to start.

use super::*;

#[test]
fn a_members_own_advice_replaces_the_general_one() {
    const STEP: &str = "run `etcdutl recover --data-dir='/my data' --wal-dir=/wal`";
    for (has_quorum, verdict) in [(true, "have a quorum"), (false, "have no quorum")] {
        let mut evidence = healthy();
        kill(&mut evidence, 3);
        if !has_quorum {
            kill(&mut evidence, 2);
            fail_reads(&mut evidence, 1);
        }
        report(&mut evidence, 1).events.push(Event {
            age_ms: 2000,
            kind: "peer-failed".to_owned(),
            detail: format!("3 crc mismatch. Next step: {STEP}"),
        });
        let findings = diagnose(&evidence).findings;
        let down = findings.iter().find(|finding| finding.member == "m3").unwrap();
        assert!(down.evidence.ends_with("It failed to start 2.0 s ago: crc mismatch."), "{down:?}");
        assert_eq!(
            down.advice,
            format!("The other members {verdict}. The member itself advises, for its own host: {STEP}.")
        );
    }
}

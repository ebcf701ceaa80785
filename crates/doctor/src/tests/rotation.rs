//! Members at different steps of a CA rotation.

use super::*;

/// Each member trusts some CAs, and has a certificate from one. A CA's name is a letter.
fn at_steps(members: [(&str, &str); 3]) -> Evidence {
    let mut evidence = healthy();
    for ((trusted, issuer), id) in members.into_iter().zip(1..) {
        for (flag, cas) in [("peer-trusted-ca-file", trusted), ("peer-cert-file", issuer)] {
            let series = format!("quorate_certificate_issuers{{flag=\"{flag}\",id=\"{cas}\",names=\"{cas}\"}}");
            set(&mut evidence, id, &series, [cas.len() as f64; 2]);
        }
    }
    evidence
}

#[test]
fn a_host_that_has_missed_any_step_is_named() {
    let steps = [("a", "a"), ("ab", "a"), ("ab", "b"), ("b", "b")];
    for pair in steps.windows(2) {
        assert_eq!(found(&at_steps([pair[1]; 3])), [""; 0]);
        let evidence = at_steps([pair[1], pair[0], pair[1]]);
        assert_eq!(found(&evidence), ["cas-differ "]);
        assert!(diagnose(&evidence).findings[0].evidence.contains(" on m2, but "));
    }
}

#[test]
fn intermediates_of_one_ca_may_differ() {
    assert_eq!(found(&at_steps([("a", "x"), ("a", "y"), ("a", "y")])), [""; 0]);
}

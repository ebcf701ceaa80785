//! What a peer port does with the doctor's client certificate.

use super::*;
use crate::evidence::{PeerAccess, PeerPort};

fn with_access(access: PeerAccess) -> Evidence {
    let port = |id: u64| PeerPort {
        member: id.to_string(),
        url: format!("https://m{id}:2380"),
        access,
        serves_our_certificate: false,
    };
    Evidence {
        peer_ports: (1..=3).map(port).collect(),
        ..healthy()
    }
}

#[test]
fn an_accepted_certificate_is_a_warning_unless_the_cluster_never_had_a_user() {
    let mut evidence = with_access(PeerAccess::Accepted);
    assert_eq!(diagnose(&evidence).severity, Severity::Warning);
    for (revision, severity) in [(1.0, Severity::Healthy), (2.0, Severity::Warning)] {
        (1..=3).for_each(|id| set(&mut evidence, id, "etcd_debugging_auth_revision", [revision; 2]));
        assert_eq!(found(&evidence), ["peer-port-accepts-clients "]);
        assert_eq!(diagnose(&evidence).severity, severity);
        assert_eq!(diagnose(&evidence).to_string().contains("1. NOTE"), severity == Severity::Healthy);
    }
}

#[test]
fn a_members_own_certificate_and_an_unreachable_port_show_nothing() {
    let mut own = with_access(PeerAccess::Accepted);
    own.peer_ports[1].serves_our_certificate = true;
    for evidence in [own, with_access(PeerAccess::Unknown)] {
        assert_eq!(found(&evidence), [""; 0]);
        assert!(diagnose(&evidence).unchecked.concat().contains("peer port"));
    }
    let mut open = with_access(PeerAccess::Open);
    open.peer_ports[1].serves_our_certificate = true;
    assert_eq!(found(&open), ["peer-port-open "]);
}

#[test]
fn the_doctors_own_rejections_are_no_finding() {
    let with_rejections = |access, now: f64| {
        let mut evidence = with_access(access);
        let series = |name| format!("quorate_rejected_certificates_{name}{{listener=\"peer\"}}");
        set(&mut evidence, 2, &series("streak_seconds"), [600.0; 2]);
        set(&mut evidence, 2, &series("total"), [10.0, 10.0 + now]);
        found(&evidence)
    };
    assert_eq!(with_rejections(PeerAccess::Rejected, 1.0), [""; 0]);
    assert_eq!(with_rejections(PeerAccess::Rejected, 3.0), ["peer-certificates-rejected m2"]);
    assert_eq!(with_rejections(PeerAccess::OtherCa, 0.0), ["peer-certificates-rejected m2"]);
}

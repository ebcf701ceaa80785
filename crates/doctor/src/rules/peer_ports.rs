//! Peer ports that let the doctor in, although it is no member.

use super::{Findings, finding, names};
use crate::cluster::{Cluster, Member};
use crate::evidence::PeerAccess;
use crate::{Finding, Severity};

const RISK: &str = "The peer port checks no user or role, and gives full access to the data.";

/// An operator may run the doctor with a member's own certificate. The peer ports must accept that one, so it shows
/// nothing about those of clients.
fn has_member_certificate(cluster: &Cluster<'_>) -> bool {
    cluster.evidence.peer_ports.iter().any(|port| port.serves_our_certificate)
}

/// Authentication needs a user, and adding one raises this revision. Asking with AuthStatus would write to etcd's WAL.
fn never_had_users(cluster: &Cluster<'_>) -> bool {
    let revisions = cluster
        .responding()
        .filter_map(|member| member.last("etcd_debugging_auth_revision"));
    revisions.reduce(f64::max).is_some_and(|revision| revision <= 1.0)
}

pub(super) fn exposed(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let report = |access, id, severity, what: &str, advice: &str| {
        let members: Vec<_> = cluster
            .members
            .iter()
            .filter(|member| member.peer_access.contains(&access))
            .collect();
        let only = match members[..] {
            [] => return None,
            [only] => Some(only),
            _ => None,
        };
        let evidence = format!("The peer port of {} {what}", names(members));
        Some(finding(id, severity, only, &evidence, advice))
    };
    let open = report(
        PeerAccess::Open,
        "peer-port-open",
        Severity::Warning,
        &format!("asks for no certificate, so any host that reaches it is treated as a member. {RISK}"),
        "Allow only the members' hosts to reach it, with a firewall. To require certificates, follow the runbook \
         \"The peer port accepts clients\": a rolling restart can disconnect the members.",
    );
    let (severity, risk) = match never_had_users(cluster) {
        true => (
            Severity::Healthy,
            "Without authentication, that certificate has full access anyway.",
        ),
        false => (Severity::Warning, RISK),
    };
    let accepts = report(
        PeerAccess::Accepted,
        "peer-port-accepts-clients",
        severity,
        &format!("accepts the doctor's client certificate, and probably every other one from its CA. {risk}"),
        "If you rely on users and roles, allow only the members' hosts to reach that port, or give the members a CA \
         of their own. Follow the runbook \"The peer port accepts clients\".",
    );
    let mut found = Vec::from_iter(open);
    if !has_member_certificate(cluster) {
        found.extend(accepts);
    }
    found
}

/// Why it is unknown whether a member's peer port accepts clients.
pub(super) fn gap(cluster: &Cluster<'_>, member: &Member<'_>) -> Option<String> {
    let reason = if member.peer_access.contains(&PeerAccess::Accepted) && has_member_certificate(cluster) {
        "the doctor's certificate is a member's own"
    } else if member.peer_access.contains(&PeerAccess::Unknown) {
        "it does not respond to this host"
    } else {
        return None;
    };
    Some(format!("whether the peer port accepts clients, because {reason}."))
}

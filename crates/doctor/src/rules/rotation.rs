//! Members that are at different steps of a CA rotation. They work now, but the next step would lock some out.

use std::collections::BTreeMap;

use super::{Findings, finding, names};
use crate::certificates::Issuers;
use crate::cluster::{Cluster, Member};
use crate::{Finding, Severity};

type Groups<'c, 'e> = BTreeMap<Issuers<'e>, Vec<&'c Member<'e>>>;

fn group<'c, 'e>(cluster: &'c Cluster<'e>, flag: &str) -> Groups<'c, 'e> {
    let mut groups = Groups::new();
    for member in cluster.responding() {
        if let Some(issuers) = Issuers::of(member, flag) {
            groups.entry(issuers).or_default().push(member);
        }
    }
    groups
}

fn list(groups: &Groups<'_, '_>) -> String {
    let parts = groups
        .iter()
        .map(|(it, members)| format!("[{}] (ID {}) on {}", it.names, it.id, names(members.clone())));
    parts.collect::<Vec<_>>().join(", but ")
}

pub(super) fn unequal_cas(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let mut differences = Vec::new();
    for (ca_flag, flag) in [("trusted-ca-file", "cert-file"), ("peer-trusted-ca-file", "peer-cert-file")] {
        let (trusted, issued) = (group(cluster, ca_flag), group(cluster, flag));
        if trusted.len() > 1 {
            differences.push(format!("--{ca_flag} has the CAs {}.", list(&trusted)));
        // Below a single CA, different issuers are its intermediates.
        } else if issued.len() > 1 && trusted.keys().any(|cas| cas.count > 1) {
            differences.push(format!("The certificate of --{flag} is from {}.", list(&issued)));
        }
    }
    if differences.is_empty() {
        return Vec::new();
    }
    let advice = "A host has probably missed a step of a CA rotation. Install the current files on every host before \
                  you take the next step.";
    vec![finding("cas-differ", Severity::Warning, None, &differences.join(" "), advice)]
}

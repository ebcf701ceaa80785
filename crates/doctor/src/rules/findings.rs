//! The findings so far. A rule reads them, and nothing changes or moves one once it is added.

use std::collections::BTreeSet;

use super::finding;
use crate::cluster::Member;
use crate::diagnosis::Cause;
use crate::{Finding, Severity};

/// Each of these takes its member out of service or sets it apart from the others, so scripts need it by name.
const NEVER_MERGED: [&str; 12] = [
    "member-down",
    "member-in-other-cluster",
    "member-partitioned",
    "member-waiting",
    "member-quarantined",
    "members-differ",
    "servers-share-id",
    "corrupt",
    "hung-disk",
    "unequal-flags",
    "quota-not-enforced",
    "audit-gap",
];

#[derive(Default)]
pub(crate) struct Findings {
    pub list: Vec<Finding>,
    /// Each finding's ID with each member that it is about. A merged finding names them only in its text.
    subjects: BTreeSet<(&'static str, String)>,
}

impl Findings {
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn has(&self, ids: &[&str]) -> bool {
        self.list.iter().any(|finding| ids.contains(&finding.id))
    }

    pub(crate) fn is_about(&self, ids: &[&str], member: &Member<'_>) -> bool {
        self.subjects.iter().any(|(id, name)| ids.contains(id) && *name == member.name)
    }

    /// A finding that describes only a symptom. It advises `check`, after the earlier findings if there are any.
    pub(crate) fn symptom(
        &self,
        id: &'static str,
        severity: Severity,
        member: Option<&Member<'_>>,
        evidence: &str,
        check: &str,
    ) -> Finding {
        let (cause, advice) = if self.is_empty() {
            (Cause::Unknown, format!("No rule knows the cause, so {check}"))
        } else {
            (Cause::Earlier, format!("Fix the findings above. If that does not help, {check}"))
        };
        Finding {
            cause,
            ..finding(id, severity, member, evidence, &advice)
        }
    }

    /// Adds a rule's findings, except those that an earlier rule has made. Those that give several members the same
    /// advice become one.
    pub(crate) fn add(&mut self, mut found: Vec<Finding>) {
        found.retain(|finding| !self.subjects.contains(&(finding.id, finding.member.clone())));
        let mut groups: Vec<Vec<Finding>> = Vec::new();
        for finding in found {
            self.subjects.insert((finding.id, finding.member.clone()));
            match groups.iter_mut().find(|group| are_alike(&group[0], &finding)) {
                Some(group) => group.push(finding),
                None => groups.push(vec![finding]),
            }
        }
        self.list.extend(groups.into_iter().map(merge));
    }
}

fn are_alike(a: &Finding, b: &Finding) -> bool {
    let are_about_members = !a.member.is_empty() && !b.member.is_empty() && a.member != b.member;
    are_about_members && !NEVER_MERGED.contains(&a.id) && (a.id, a.severity, &a.advice) == (b.id, b.severity, &b.advice)
}

/// Keeps each member's evidence, once for all that have the same.
fn merge(mut group: Vec<Finding>) -> Finding {
    if group.len() == 1 {
        return group.remove(0);
    }
    let mut members_by_evidence: Vec<(&str, Vec<&str>)> = Vec::new();
    for finding in &group {
        match members_by_evidence.iter_mut().find(|(evidence, _)| *evidence == finding.evidence) {
            Some((_, members)) => members.push(&finding.member),
            None => members_by_evidence.push((&finding.evidence, vec![&finding.member])),
        }
    }
    let describe = |(evidence, members): &(&str, Vec<&str>)| format!("On {}: {evidence}", members.join(", "));
    Finding {
        member: String::new(),
        evidence: members_by_evidence.iter().map(describe).collect::<Vec<_>>().join(" "),
        ..group.remove(0)
    }
}

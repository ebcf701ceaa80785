//! Shrinks one key's history before the search, without changing the verdict.
//!
//! A write without a response can take effect at any later time, so each one doubles the search space. But values are
//! unique, and a response that depends on the key reports its value. If a client saw the value, the write took effect
//! before that response, at the reported revision. If none did, any linearization remains valid without the write.

use std::collections::{HashMap, HashSet};

use super::{Action, Done, Expect, KeyResponse, Nanos, Operation, Revision, Value};

/// What a key's responses reveal about its writes with unknown outcomes.
#[derive(Default)]
struct Evidence {
    written: HashMap<Value, usize>,
    /// The time of the first response that reported each value, and its mod revision (`None` if responses disagree).
    observed: HashMap<Value, (Nanos, Option<Revision>)>,
    /// Values that a swap expects. The swap may depend on such a value although no response reported it.
    expected: HashSet<Value>,
    revisions: HashSet<Revision>,
    /// Revisions that a swap expects.
    expected_revisions: HashSet<Revision>,
}

impl Evidence {
    fn of(operations: &[Operation]) -> Evidence {
        let mut evidence = Evidence::default();
        for operation in operations {
            if let Some(value) = operation.action.written() {
                *evidence.written.entry(value).or_default() += 1;
            }
            evidence.revisions.extend(operation.acknowledged());
            if let Action::Swap { expect, .. } = operation.action {
                match expect {
                    Expect::Value(value) => drop(evidence.expected.insert(value)),
                    Expect::ModRevision(0) => {}
                    Expect::ModRevision(revision) => drop(evidence.expected_revisions.insert(revision)),
                }
            }
            if let Some(Done { at, answer }) = operation.done
                && let Some(Some(seen)) = answer.seen()
            {
                evidence.revisions.insert(seen.mod_revision);
                let (first, revision) = evidence.observed.entry(seen.value).or_insert((at, Some(seen.mod_revision)));
                *first = at.min(*first);
                *revision = revision.filter(|revision| *revision == seen.mod_revision);
            }
        }
        evidence
    }

    /// Whether a swap expects a revision that no response reported. Any write with an unknown outcome may have created
    /// it.
    fn expects_unknown_revision(&self) -> bool {
        !self.expected_revisions.is_subset(&self.revisions)
    }
}

/// Resolves operations without a response where possible: drops reads and unobserved writes, and gives observed writes
/// a response.
pub(crate) fn simplify(operations: &[Operation]) -> Vec<Operation> {
    let evidence = Evidence::of(operations);
    operations.iter().filter_map(|operation| resolve(operation, &evidence)).collect()
}

fn resolve(operation: &Operation, evidence: &Evidence) -> Option<Operation> {
    if operation.done.is_some() {
        return Some(*operation);
    }
    let value = match operation.action {
        Action::Get => return None,
        Action::Delete => return Some(*operation),
        Action::Put(value) | Action::Swap { value, .. } => value,
    };
    let is_unique = evidence.written.get(&value) == Some(&1);
    match evidence.observed.get(&value) {
        Some((at, Some(revision))) if is_unique && *at >= operation.call => {
            let revision = *revision;
            let answer = match operation.action {
                Action::Put(_) => KeyResponse::Put { revision },
                _ => KeyResponse::Swapped { revision },
            };
            Some(Operation {
                done: Some(Done { at: *at, answer }),
                ..*operation
            })
        }
        None if !evidence.expected.contains(&value) && !evidence.expects_unknown_revision() => None,
        _ => Some(*operation),
    }
}

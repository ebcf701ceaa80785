//! Checks linearizability: some order of all operations, in which each takes effect between its call and its response,
//! must explain every response.
//!
//! Linearizability is local, so each key is searched separately. A violation is reported as the shortest
//! non-linearizable prefix of the key's history, with the operations in it that cannot be ordered.

use std::collections::BTreeMap;
use std::fmt;

use super::register::{Input, Register};
use super::search::{Interval, SearchResult, search};
use super::simplify::simplify;
use super::{Done, Key, Nanos, Operation};

/// The maximum number of search steps for one key. Beyond it, the result is [`Fault::GaveUp`].
pub const MAX_STEPS_PER_KEY: u64 = 5_000_000;

/// The size of a history that passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub keys: usize,
    pub operations: usize,
    /// Operations whose outcome is unknown.
    pub unanswered: usize,
}

/// A minimal counterexample to linearizability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub key: Key,
    /// The time of the response that ends the shortest non-linearizable prefix.
    pub until: Nanos,
    /// The number of responses in that prefix.
    pub answers: usize,
    /// The last operations of the longest partial linearization, oldest first.
    pub ordered: Vec<Operation>,
    /// The completed operations that this linearization lacks.
    pub unordered: Vec<Operation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Violation(Box<Violation>),
    /// The search reached its step limit, so the result is unknown.
    GaveUp(Key),
}

/// Checks a history over any number of keys, all of which were absent at its start.
///
/// # Errors
/// The first key whose history is not linearizable, or exceeds the step limit.
pub fn check(operations: &[Operation]) -> Result<Counts, Fault> {
    let mut by_key: BTreeMap<Key, Vec<Operation>> = BTreeMap::new();
    for operation in operations {
        by_key.entry(operation.key).or_default().push(*operation);
    }
    for (key, operations) in &by_key {
        check_key(*key, operations)?;
    }
    Ok(Counts {
        keys: by_key.len(),
        operations: operations.len(),
        unanswered: operations.iter().filter(|operation| operation.done.is_none()).count(),
    })
}

fn check_key(key: Key, operations: &[Operation]) -> Result<(), Fault> {
    match find(operations) {
        SearchResult::Order(_) => Ok(()),
        SearchResult::GaveUp => Err(Fault::GaveUp(key)),
        SearchResult::Nothing { .. } => Err(explain(key, operations)),
    }
}

fn find(operations: &[Operation]) -> SearchResult {
    find_simplified(&simplify(operations))
}

fn find_simplified(simplified: &[Operation]) -> SearchResult {
    let revisions = simplified.iter().filter_map(Operation::acknowledged).collect();
    search(&Register::new(revisions), &intervals(simplified), MAX_STEPS_PER_KEY)
}

fn intervals(operations: &[Operation]) -> Vec<Interval<Input>> {
    let interval = |operation: &Operation| Interval {
        call: operation.call,
        end: operation.done.map(|done| done.at),
        input: (operation.action, operation.response()),
    };
    operations.iter().map(interval).collect()
}

/// The history as it was known at `until`: operations that completed later have no response yet.
fn prefix(operations: &[Operation], until: Nanos) -> Vec<Operation> {
    let known = |done: &Done| done.at <= until;
    let called = operations.iter().filter(|operation| operation.call <= until);
    called
        .map(|operation| Operation {
            done: operation.done.filter(known),
            ..*operation
        })
        .collect()
}

fn explain(key: Key, operations: &[Operation]) -> Fault {
    let mut ends: Vec<Nanos> = operations
        .iter()
        .filter_map(|operation| operation.done.map(|done| done.at))
        .collect();
    ends.sort_unstable();
    // Every prefix of a linearizable history is linearizable, so a binary search finds the shortest one that is not.
    let shortest = ends.partition_point(|until| matches!(find(&prefix(operations, *until)), SearchResult::Order(_)));
    let until = ends[shortest.min(ends.len() - 1)];
    let simplified = simplify(&prefix(operations, until));
    let SearchResult::Nothing { tail, lacks } = find_simplified(&simplified) else {
        return Fault::GaveUp(key);
    };
    let to_operations = |indexes: Vec<usize>| indexes.into_iter().map(|index| simplified[index]).collect();
    let (ordered, unordered) = (to_operations(tail), to_operations(lacks));
    Fault::Violation(Box::new(Violation {
        key,
        until,
        answers: shortest + 1,
        ordered,
        unordered,
    }))
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let violation = match self {
            Fault::GaveUp(key) => {
                return write!(f, "key {}: the search reached its limit of {MAX_STEPS_PER_KEY} steps", key.0);
            }
            Fault::Violation(violation) => violation,
        };
        let Violation {
            key,
            until,
            answers,
            ordered,
            unordered,
        } = &**violation;
        writeln!(
            f,
            "key {}: no linearization of its first {answers} responses (up to {:.6} s)",
            key.0,
            *until as f64 / 1e9
        )?;
        for operation in ordered {
            writeln!(f, "  in order:        {operation}")?;
        }
        for operation in unordered {
            writeln!(f, "  cannot be next:  {operation}")?;
        }
        Ok(())
    }
}

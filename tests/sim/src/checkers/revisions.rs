//! Checks that revisions respect real-time order across all keys: a later operation never has a lower revision, a later
//! write always has a higher one, and no two writes share one.

use std::collections::HashMap;
use std::fmt;

use super::{Nanos, Operation, Revision};

/// The timing and revision of an operation.
pub trait Timed: Clone {
    /// When the client sent the request.
    fn begun(&self) -> Nanos;
    /// When the response arrived, and the revision in its header.
    fn answered(&self) -> Option<(Nanos, Revision)>;
    /// The revision that the operation created, if its response reports a write.
    fn made(&self) -> Option<Revision>;
}

impl Timed for Operation {
    fn begun(&self) -> Nanos {
        self.call
    }

    fn answered(&self) -> Option<(Nanos, Revision)> {
        self.done.map(|done| (done.at, done.answer.revision()))
    }

    fn made(&self) -> Option<Revision> {
        self.acknowledged()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault<O = Operation> {
    /// Two writes were acknowledged with the same revision.
    Shared(O, O),
    /// The second operation started after the first had completed, and its revision is too low.
    Backwards(O, O),
}

/// Checks all completed operations and returns their number. Reads must be linearizable.
///
/// # Errors
/// The first pair of operations that violates the order.
pub fn check<O: Timed>(operations: &[O]) -> Result<usize, Box<Fault<O>>> {
    let mut by_call: Vec<(&O, Nanos, Revision)> = Vec::new();
    let mut writers: HashMap<Revision, &O> = HashMap::new();
    for operation in operations {
        by_call.extend(operation.answered().map(|(end, revision)| (operation, end, revision)));
        if let Some(revision) = operation.made()
            && let Some(other) = writers.insert(revision, operation)
        {
            return Err(Box::new(Fault::Shared(other.clone(), operation.clone())));
        }
    }
    let mut by_end = by_call.clone();
    by_call.sort_by_key(|(operation, ..)| operation.begun());
    by_end.sort_by_key(|(_, end, _)| *end);
    let mut ended = by_end.iter().peekable();
    let mut highest: Option<(&O, Revision)> = None;
    for (operation, _, revision) in &by_call {
        while let Some((before, _, known)) = ended.next_if(|(_, end, _)| *end < operation.begun()) {
            highest = highest.filter(|highest| highest.1 >= *known).or(Some((before, *known)));
        }
        let min_revision = highest.map_or(0, |highest| highest.1) + i64::from(operation.made().is_some());
        if let Some((before, _)) = highest
            && *revision < min_revision
        {
            return Err(Box::new(Fault::Backwards(before.clone(), (*operation).clone())));
        }
    }
    Ok(by_call.len())
}

impl<O: fmt::Display> fmt::Display for Fault<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Shared(a, b) => write!(f, "two writes have the same revision:\n  {a}\n  {b}"),
            Fault::Backwards(a, b) => write!(f, "revisions violate real-time order:\n  {a}\n  then {b}"),
        }
    }
}

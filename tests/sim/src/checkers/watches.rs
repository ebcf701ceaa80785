//! Checks that every watch delivers the history between its first and last revision: completely, in order and without
//! duplicates.
//!
//! The history consists of the acknowledged writes. Any other event must come from a write with an unknown outcome,
//! which may take effect only once. Versions and create revisions chain each key's events, so a missing event is
//! detected even if its write was never acknowledged.

use std::collections::{HashMap, HashSet};
use std::fmt;

use super::{Action, Key, Operation, Revision, Value};

/// A watch event. `value` is `None` for a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Event {
    pub key: Key,
    pub revision: Revision,
    pub value: Option<Value>,
    /// Zero for a deletion.
    pub version: i64,
    /// Zero for a deletion.
    pub create_revision: Revision,
}

/// The events that one watcher received over all its streams, in order of arrival.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// The requested start revision.
    pub first: Revision,
    /// All events up to this revision must have arrived.
    pub last: Revision,
    pub events: Vec<Event>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    OutOfOrder {
        before: Event,
        after: Event,
    },
    /// Two events have the same revision.
    Twice(Event),
    /// The event is older than the start revision.
    Outside(Event),
    /// The watch lacks the event of this acknowledged write.
    Missing(Operation),
    /// Another write was acknowledged with the event's revision.
    Different {
        event: Event,
        write: Operation,
    },
    /// No client sent this write.
    FromNowhere(Event),
    /// A write with an unknown outcome took effect twice.
    Again {
        first: Event,
        second: Event,
    },
    /// The key's versions or create revisions show that an event is missing before `after`.
    Torn {
        before: Option<Event>,
        after: Event,
    },
    /// Another watch received this event, and this one did not.
    Withheld(Event),
    /// Another watch received a different event for this revision.
    Disagree(Event, Event),
}

/// The index of a watch, and its violation.
pub type WatchFault = (usize, Box<Fault>);

/// The writes of a history, indexed for matching with events.
struct Writes<'a> {
    acknowledged: HashMap<Revision, &'a Operation>,
    /// Writes with an unknown outcome, by key and value. A deletion has no value.
    unknown: HashSet<(Key, Option<Value>)>,
}

impl Writes<'_> {
    fn of(operations: &[Operation]) -> Writes<'_> {
        let mut writes = Writes {
            acknowledged: HashMap::new(),
            unknown: HashSet::new(),
        };
        for operation in operations {
            match (operation.acknowledged(), operation.done, operation.action) {
                (Some(revision), ..) => drop(writes.acknowledged.insert(revision, operation)),
                (None, None, Action::Put(_) | Action::Swap { .. } | Action::Delete) => {
                    writes.unknown.insert((operation.key, operation.action.written()));
                }
                _ => {}
            }
        }
        writes
    }
}

/// Checks watches of all keys against the history and against each other. Returns the number of events.
///
/// # Errors
/// The first violation.
pub fn check(operations: &[Operation], watches: &[Watch]) -> Result<usize, WatchFault> {
    let writes = Writes::of(operations);
    let mut delivered: HashMap<Revision, Event> = HashMap::new();
    for (number, watch) in watches.iter().enumerate() {
        let faults = [
            check_order(watch),
            check_generations(watch),
            check_content(watch, &writes),
            check_complete(watch, &writes),
        ];
        if let Some(Err(fault)) = faults.into_iter().find(Result::is_err) {
            return Err((number, fault));
        }
        for event in &watch.events {
            let first = *delivered.entry(event.revision).or_insert(*event);
            if first != *event {
                return Err((number, Box::new(Fault::Disagree(first, *event))));
            }
        }
    }
    // An event that one watch received must reach every watch that covers its revision.
    for (number, watch) in watches.iter().enumerate() {
        let received: HashSet<Revision> = watch.events.iter().map(|event| event.revision).collect();
        let missing = delivered
            .values()
            .find(|event| (watch.first..=watch.last).contains(&event.revision) && !received.contains(&event.revision));
        if let Some(event) = missing {
            return Err((number, Box::new(Fault::Withheld(*event))));
        }
    }
    Ok(watches.iter().map(|watch| watch.events.len()).sum())
}

/// Each write in a history changes one key, so revisions must increase strictly.
fn check_order(watch: &Watch) -> Result<(), Box<Fault>> {
    if let Some(event) = watch.events.iter().find(|event| event.revision < watch.first) {
        return Err(Box::new(Fault::Outside(*event)));
    }
    for pair in watch.events.windows(2) {
        if pair[1].revision == pair[0].revision {
            return Err(Box::new(Fault::Twice(pair[1])));
        }
        if pair[1].revision < pair[0].revision {
            return Err(Box::new(Fault::OutOfOrder {
                before: pair[0],
                after: pair[1],
            }));
        }
    }
    Ok(())
}

fn check_generations(watch: &Watch) -> Result<(), Box<Fault>> {
    let mut latest: HashMap<Key, Event> = HashMap::new();
    for event in &watch.events {
        let before = latest.insert(event.key, *event);
        let follows = match before {
            // The state before the watch is unknown, but a generation that began during the watch must start at version
            // 1.
            None if event.value.is_none() => true,
            None => event.create_revision < watch.first || event.version == 1,
            Some(before) if event.value.is_none() => before.value.is_some(),
            Some(before) if before.value.is_none() => event.version == 1,
            Some(before) => event.version == before.version + 1 && event.create_revision == before.create_revision,
        };
        let is_valid_creation = event.version != 1 || event.create_revision == event.revision;
        if !follows || !is_valid_creation {
            return Err(Box::new(Fault::Torn { before, after: *event }));
        }
    }
    Ok(())
}

fn check_content(watch: &Watch, writes: &Writes) -> Result<(), Box<Fault>> {
    let mut happened: HashMap<(Key, Value), Event> = HashMap::new();
    for event in &watch.events {
        if let Some(write) = writes.acknowledged.get(&event.revision) {
            if (write.key, write.action.written()) != (event.key, event.value) {
                return Err(Box::new(Fault::Different {
                    event: *event,
                    write: **write,
                }));
            }
            continue;
        }
        if !writes.unknown.contains(&(event.key, event.value)) {
            return Err(Box::new(Fault::FromNowhere(*event)));
        }
        // Values are unique; deletions are not.
        if let Some(value) = event.value
            && let Some(first) = happened.insert((event.key, value), *event)
        {
            return Err(Box::new(Fault::Again { first, second: *event }));
        }
    }
    Ok(())
}

fn check_complete(watch: &Watch, writes: &Writes) -> Result<(), Box<Fault>> {
    let received: HashSet<Revision> = watch.events.iter().map(|event| event.revision).collect();
    let missing = writes
        .acknowledged
        .iter()
        .filter(|(revision, _)| (watch.first..=watch.last).contains(revision));
    match missing
        .filter(|(revision, _)| !received.contains(revision))
        .min_by_key(|(revision, _)| **revision)
    {
        Some((_, write)) => Err(Box::new(Fault::Missing(**write))),
        None => Ok(()),
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::OutOfOrder { before, after } => write!(f, "out of order: {before:?}, then {after:?}"),
            Fault::Twice(event) => write!(f, "duplicate event: {event:?}"),
            Fault::Outside(event) => write!(f, "event before the start revision: {event:?}"),
            Fault::Missing(write) => write!(f, "missing: {write}"),
            Fault::Different { event, write } => write!(f, "{event:?} should be {write}"),
            Fault::FromNowhere(event) => write!(f, "no client wrote {event:?}"),
            Fault::Again { first, second } => write!(f, "a write took effect twice: {first:?} and {second:?}"),
            Fault::Torn { before, after } => write!(f, "an event is missing between {before:?} and {after:?}"),
            Fault::Withheld(event) => write!(f, "missed an event that another watch received: {event:?}"),
            Fault::Disagree(first, second) => write!(f, "two watches disagree: {first:?} and {second:?}"),
        }
    }
}

//! The store's content at every revision: the reference for all responses and watches.
//!
//! The first observer of a revision records its changes, and later observers must report the same ones. An observer is
//! a simulated member that applies the revision or, in a real cluster, a watch of all keys.

use std::collections::BTreeMap;
use std::fmt;

use api::pb::mvccpb::event::EventType;
use api::pb::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use super::Revision;

/// All keys at one revision.
pub type Keys = BTreeMap<Bytes, KeyValue>;

/// A key's content from a revision on. `None` is a deletion.
type KeyVersion = (Revision, Option<KeyValue>);

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    changes: BTreeMap<Revision, Vec<Event>>,
    keys: BTreeMap<Bytes, Vec<KeyVersion>>,
    /// The revision at which a restored store starts. Changes up to it are unknown.
    restored: Revision,
    /// The highest compact revision of any member. Events up to it may lack `prev_kv`.
    pub compacted: Revision,
}

#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a fault is always boxed")]
pub enum Fault {
    /// Two observers reported different changes for one revision.
    Differs {
        revision: Revision,
        first: Vec<Event>,
        second: Vec<Event>,
    },
    /// The previous revision was never recorded.
    Gap { last: Revision, revision: Revision },
    /// The event's version or revisions do not follow from the key's previous state.
    Impossible { before: Option<KeyValue>, event: Event },
}

impl Timeline {
    /// A timeline that continues from `keys`, the store's content at `revision`.
    pub fn starting_at(revision: Revision, keys: &Keys) -> Timeline {
        let as_version = |kv: &KeyValue| (kv.key.clone(), vec![(kv.mod_revision, Some(kv.clone()))]);
        Timeline {
            changes: BTreeMap::new(),
            keys: keys.values().map(as_version).collect(),
            restored: revision,
            compacted: revision,
        }
    }

    /// Forgets the content of the keys outside a range. Checking a response takes time for each known key.
    pub fn retain_range(&mut self, from: &[u8], range_end: &[u8]) {
        self.keys.retain(|key, _| is_in_range(key, from, range_end));
    }

    /// Records a revision's changes.
    ///
    /// # Errors
    /// If they contradict the timeline.
    pub fn record(&mut self, revision: Revision, events: Vec<Event>) -> Result<(), Box<Fault>> {
        if let Some(first) = self.changes.get(&revision) {
            if *first == events {
                return Ok(());
            }
            let first = first.clone();
            return Err(Box::new(Fault::Differs {
                revision,
                first,
                second: events,
            }));
        }
        if revision != self.last() + 1 {
            return Err(Box::new(Fault::Gap {
                last: self.last(),
                revision,
            }));
        }
        for event in &events {
            self.apply_event(revision, event)?;
        }
        self.changes.insert(revision, events);
        Ok(())
    }

    fn apply_event(&mut self, revision: Revision, event: &Event) -> Result<(), Box<Fault>> {
        let kv = event.kv.clone().unwrap_or_default();
        let before = self.get(&kv.key, revision).cloned();
        let is_put = event.r#type == EventType::Put as i32;
        let expected = match &before {
            Some(before) if is_put => Some((before.version + 1, before.create_revision)),
            None if is_put => Some((1, revision)),
            Some(_) => Some((0, 0)),
            None => None,
        };
        if expected != Some((kv.version, kv.create_revision)) || kv.mod_revision != revision {
            let event = event.clone();
            return Err(Box::new(Fault::Impossible { before, event }));
        }
        let versions = self.keys.entry(kv.key.clone()).or_default();
        versions.push((revision, is_put.then_some(kv)));
        Ok(())
    }

    /// The timeline of a store that was restored from a snapshot at revision `snapshot`, with its revision bumped to
    /// `last`.
    #[must_use]
    pub fn restored(&self, snapshot: Revision, last: Revision) -> Timeline {
        let as_saved = |(key, versions): (&Bytes, &Vec<KeyVersion>)| {
            let saved = versions.iter().filter(|(revision, _)| *revision <= snapshot);
            (key.clone(), saved.cloned().collect())
        };
        Timeline {
            changes: BTreeMap::new(),
            keys: self.keys.iter().map(as_saved).collect(),
            restored: last,
            compacted: last,
        }
    }

    /// The first revision whose changes are known.
    pub fn first_revision(&self) -> Revision {
        self.restored + 1
    }

    /// The newest revision. An empty store is at revision 1.
    pub fn last(&self) -> Revision {
        self.changes
            .last_key_value()
            .map_or(self.restored.max(1), |(revision, _)| *revision)
    }

    /// The events of a revision. Empty if it is not recorded.
    pub fn changes(&self, revision: Revision) -> &[Event] {
        self.changes.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// The events of each revision in `from..=to`.
    pub fn between(&self, from: Revision, to: Revision) -> impl Iterator<Item = (Revision, &[Event])> {
        let range = if from <= to { Some(self.changes.range(from..=to)) } else { None };
        range.into_iter().flatten().map(|(revision, events)| (*revision, events.as_slice()))
    }

    /// A key at a revision.
    pub fn get(&self, key: &[u8], at: Revision) -> Option<&KeyValue> {
        let versions = self.keys.get(key)?;
        let next = versions.partition_point(|(revision, _)| *revision <= at);
        versions[..next].last()?.1.as_ref()
    }

    /// All keys at a revision.
    pub fn state(&self, at: Revision) -> Keys {
        let keys = self.keys.keys().filter_map(|key| Some((key.clone(), self.get(key, at)?.clone())));
        keys.collect()
    }
}

/// Whether `key` is in a range, by etcd's rules: an empty `range_end` means `from` alone, and `\0` all keys from it on.
pub fn is_in_range(key: &[u8], from: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        [] => key == from,
        [0] => key >= from,
        end => key >= from && key < end,
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Differs { revision, first, second } => {
                write!(out, "observers disagree on revision {revision}:\n  {first:?}\n  {second:?}")
            }
            Fault::Gap { last, revision } => write!(out, "revision gap: {revision} follows {last}"),
            Fault::Impossible { before, event } => write!(out, "{event:?} cannot follow {before:?}"),
        }
    }
}

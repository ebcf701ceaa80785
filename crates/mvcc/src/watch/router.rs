//! Maps a key to the watchers whose key or range matches it.
//!
//! Watchers of the same key or range are the *members* of one group, identified by number. Events are matched against
//! groups, and an event list built for a group serves all of its members. A member is in exactly one group, and its
//! position there is recorded, so removing it does not depend on the size of the group.

use std::collections::HashMap;

use bytes::Bytes;

use super::intervals::{IntervalTree, UpperBound};
use super::slots::Slots;
use crate::index::{KeyRange, Until};

/// A watched key or key range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub key: Bytes,
    /// `None` for a single key.
    pub until: Option<UpperBound>,
}

impl Target {
    /// Whether the target contains `key`. Requires `key >= self.key`.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match &self.until {
            None => key == self.key.as_ref(),
            Some(until) => until.is_above(key),
        }
    }

    pub(crate) fn range(&self) -> KeyRange<'_> {
        let until = match &self.until {
            None => Until::Single,
            Some(UpperBound::Unbounded) => Until::Unbounded,
            Some(UpperBound::Before(end)) => Until::Before(end),
        };
        KeyRange { from: &self.key, until }
    }

    /// The `range_end` of a request for this target.
    pub(crate) fn range_end(&self) -> Bytes {
        match &self.until {
            None => Bytes::new(),
            Some(UpperBound::Unbounded) => Bytes::from_static(&[0]),
            Some(UpperBound::Before(end)) => end.clone(),
        }
    }
}

#[derive(Debug)]
struct Group {
    target: Target,
    members: Vec<u32>,
}

/// A member's group, and its index in that group.
#[derive(Clone, Copy, Debug, Default)]
struct Location {
    group: u32,
    position: u32,
}

#[derive(Debug, Default)]
pub(super) struct Router {
    groups: Slots<Group>,
    /// Indexed by member. The entries of absent members are stale.
    locations: Vec<Location>,
    // Never iterated, because a hash map's order would make simulations nondeterministic.
    keys: HashMap<Bytes, u32>,
    ranges: IntervalTree,
}

impl Router {
    pub(crate) fn insert(&mut self, target: &Target, member: u32) {
        let group = self.find(target).unwrap_or_else(|| self.create_group(target));
        let members = &mut self.groups.at_mut(group).members;
        let position = u32::try_from(members.len()).expect("group size fits in u32");
        members.push(member);
        if self.locations.len() <= member as usize {
            self.locations.resize(member as usize + 1, Location::default());
        }
        self.locations[member as usize] = Location { group, position };
    }

    fn create_group(&mut self, target: &Target) -> u32 {
        let group = self.groups.insert(Group {
            target: target.clone(),
            members: Vec::new(),
        });
        match &target.until {
            None => {
                self.keys.insert(target.key.clone(), group);
            }
            Some(until) => self.ranges.insert(target.key.clone(), until.clone(), group),
        }
        group
    }

    /// Removes a member, which must be present.
    pub(crate) fn remove(&mut self, member: u32) {
        let Location { group, position } = self.locations[member as usize];
        let members = &mut self.groups.at_mut(group).members;
        assert_eq!(members.swap_remove(position as usize), member, "the watcher is in the router");
        if let Some(moved) = members.get(position as usize) {
            self.locations[*moved as usize].position = position;
        }
        if members.is_empty() {
            self.remove_group(group);
        }
    }

    fn remove_group(&mut self, group: u32) {
        let target = self.groups.remove(group).target;
        match &target.until {
            None => {
                self.keys.remove(&target.key);
            }
            Some(until) => self.ranges.remove(&target.key, until),
        }
        if self.groups.len() == 0 {
            // Release the capacity that earlier watchers needed.
            *self = Router::default();
        }
    }

    fn find(&self, target: &Target) -> Option<u32> {
        match &target.until {
            None => self.keys.get(&target.key).copied(),
            Some(until) => self.ranges.get(&target.key, until),
        }
    }

    /// Calls `visit` with every group that matches `key`.
    pub(crate) fn groups_of(&self, key: &[u8], visit: &mut dyn FnMut(u32)) {
        if let Some(group) = self.keys.get(key) {
            visit(*group);
        }
        self.ranges.stab(key, visit);
    }

    pub(crate) fn members(&self, group: u32) -> &[u32] {
        &self.groups.at(group).members
    }

    /// The number of groups.
    pub(crate) fn len(&self) -> usize {
        self.groups.len()
    }

    /// All groups with their targets.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (u32, &Target)> {
        self.groups.iter().map(|(number, group)| (number, &group.target))
    }
}

//! What must hold of the members themselves at every moment: one leader a term, one entry an index, one state an index.

use std::collections::BTreeMap;

use member::maintenance::compaction::Mode;

use super::Micros;
use super::life::StateHash;

/// What was seen first, and by whom.
#[derive(Debug, Default)]
pub struct Laws {
    leaders: BTreeMap<u64, (u64, usize)>,
    entries: BTreeMap<u64, (u64, u32, usize)>,
    /// The index of each request, by its ID.
    requests: BTreeMap<u64, u64>,
    states: BTreeMap<u64, (StateHash, usize)>,
    /// By compact revision and revision.
    compactions: BTreeMap<(i64, i64), (u32, usize)>,
    /// When each revision was first applied.
    revisions: BTreeMap<i64, Micros>,
    /// What stands in the log from terms up to this one, some members may have forgotten.
    forgotten: u64,
}

impl Laws {
    /// Whether this is the first term behind those that some members may have forgotten. Until it has a leader, the one
    /// of before may still tell what the cluster is about to lose.
    pub fn parts(&self, term: u64) -> bool {
        let behind = self.forgotten + 1;
        self.forgotten > 0 && term >= behind && self.leaders.range(behind..).next().is_none()
    }

    pub fn has_leader(&self, term: u64) -> bool {
        self.leaders.contains_key(&term)
    }

    /// A member knows this leader of this term; 0: none.
    ///
    /// # Errors
    /// Another one was known before.
    pub fn leader(&mut self, host: usize, term: u64, leader: u64) -> Result<(), String> {
        if leader == 0 {
            return Ok(());
        }
        let (first, by) = *self.leaders.entry(term).or_insert((leader, host));
        if first == leader {
            Ok(())
        } else {
            Err(format!("two leaders of term {term}: {first:x} (m{by}) and {leader:x} (m{host})"))
        }
    }

    /// A member was handed this committed entry.
    ///
    /// # Errors
    /// Another entry was committed there before.
    pub fn committed(&mut self, host: usize, (index, term, sum): (u64, u64, u32)) -> Result<(), String> {
        if term <= self.forgotten {
            return Ok(());
        }
        let (first_term, first_sum, by) = *self.entries.entry(index).or_insert((term, sum, host));
        if (first_term, first_sum) == (term, sum) {
            Ok(())
        } else {
            Err(format!(
                "two committed entries at index {index}: term {first_term}, sum {first_sum:x} (m{by}) and term \
                 {term}, sum {sum:x} (m{host})"
            ))
        }
    }

    /// A member was handed this request.
    ///
    /// # Errors
    /// It was committed before, at another index.
    pub fn request(&mut self, (id, index, term): (u64, u64, u64)) -> Result<(), String> {
        if term <= self.forgotten {
            return Ok(());
        }
        match *self.requests.entry(id).or_insert(index) {
            first if first == index => Ok(()),
            first => Err(format!("request {id:x} is committed twice, at indexes {first} and {index}")),
        }
    }

    /// A member's state once this index is applied.
    ///
    /// # Errors
    /// Another member, or another life of this one, had another state there.
    pub fn state(&mut self, host: usize, (index, term): (u64, u64), state: StateHash) -> Result<(), String> {
        if term <= self.forgotten {
            return Ok(());
        }
        let (first, by) = *self.states.entry(index).or_insert((state, host));
        if first == state {
            Ok(())
        } else {
            Err(format!("two states at index {index}: {first:?} (m{by}) and {state:?} (m{host})"))
        }
    }

    /// A member has finished a compaction, which hashed what it read.
    ///
    /// # Errors
    /// Another member found something else.
    pub fn compacted(&mut self, host: usize, hash: mvcc::HashKv) -> Result<(), String> {
        if self.forgotten > 0 {
            return Ok(());
        }
        let at = (hash.compact_revision, hash.revision);
        let (first, by) = *self.compactions.entry(at).or_insert((hash.hash, host));
        if first == hash.hash {
            Ok(())
        } else {
            Err(format!(
                "compactions {at:?} differ: {first:x} (m{by}) and {:x} (m{host})",
                hash.hash
            ))
        }
    }

    pub fn revision(&mut self, revision: i64, now: Micros) {
        self.revisions.entry(revision).or_insert(now);
    }

    /// A leader, whose clock may run fast by `drift` millionths, compacts automatically to this revision.
    ///
    /// # Errors
    /// That deletes history within the retention.
    pub fn retention(&self, mode: Mode, revision: i64, now: Micros, drift: u64) -> Result<(), String> {
        let age = self.revisions.get(&revision).map(|applied| now - applied);
        let newest = self.revisions.last_key_value().map_or(revision, |(newest, _)| *newest);
        let is_kept = match mode {
            Mode::Periodic(period) => {
                age.is_none_or(|age| u128::from(age * (1_000_000 + drift) / 1_000_000) >= period.as_micros())
            }
            Mode::Revision { keep, .. } => newest - revision >= keep,
        };
        if is_kept {
            Ok(())
        } else {
            Err(format!(
                "compacts to revision {revision} of {newest}, aged {age:?} µs, within {mode:?}"
            ))
        }
    }

    /// Disks were put back: from terms up to this one, members may have committed different things.
    pub fn begin_again(&mut self, term: u64) {
        self.forgotten = term;
        self.entries.clear();
        self.requests.clear();
        self.states.clear();
    }

    /// A cluster was begun anew by one member: its terms may have been others' before.
    pub fn forget_leaders(&mut self) {
        self.leaders.clear();
    }

    /// Terms that had a leader.
    pub fn terms(&self) -> usize {
        self.leaders.len()
    }

    /// The highest committed index.
    pub fn last(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }
}

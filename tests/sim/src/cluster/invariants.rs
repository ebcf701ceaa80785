//! Invariants that hold across members at all times: one leader per term, and one entry and one state per index.

use std::collections::BTreeMap;

use member::CompactionMode;

use super::Micros;
use super::incarnation::StateHash;

/// The first observation of each fact. Where a host index is stored, it is that of the observer.
#[derive(Debug, Default)]
pub(crate) struct Invariants {
    leaders: BTreeMap<u64, (u64, usize)>,
    entries: BTreeMap<u64, (u64, u32, usize)>,
    /// The index of each request, by its ID.
    requests: BTreeMap<u64, u64>,
    states: BTreeMap<u64, (StateHash, usize)>,
    /// By compact revision and revision.
    compactions: BTreeMap<(i64, i64), (u32, usize)>,
    /// When each revision was first applied.
    revisions: BTreeMap<i64, Micros>,
    /// The term of a disk rollback, or 0. Members may disagree about entries of terms up to it.
    rollback_term: u64,
}

impl Invariants {
    /// Whether `term` is after the rollback's term, and no such term has had a leader yet. Until one has, the old
    /// leader may still acknowledge writes that the cluster is about to lose.
    pub(crate) fn is_first_term_after_rollback(&self, term: u64) -> bool {
        let next_term = self.rollback_term + 1;
        self.rollback_term > 0 && term >= next_term && self.leaders.range(next_term..).next().is_none()
    }

    pub(crate) fn has_leader(&self, term: u64) -> bool {
        self.leaders.contains_key(&term)
    }

    /// Records the leader that a member knows for `term`. 0 means none.
    ///
    /// # Errors
    /// If the term already had another leader.
    pub(crate) fn leader(&mut self, host: usize, term: u64, leader: u64) -> Result<(), String> {
        if leader == 0 {
            return Ok(());
        }
        let (first, by) = *self.leaders.entry(term).or_insert((leader, host));
        if first == leader {
            Ok(())
        } else {
            Err(format!("two leaders in term {term}: {first:x} (m{by}) and {leader:x} (m{host})"))
        }
    }

    /// Records a committed entry that a member passed to its applier.
    ///
    /// # Errors
    /// If a different entry was committed at that index.
    pub(crate) fn committed(&mut self, host: usize, (index, term, checksum): (u64, u64, u32)) -> Result<(), String> {
        if term <= self.rollback_term {
            return Ok(());
        }
        let (first_term, first_checksum, by) = *self.entries.entry(index).or_insert((term, checksum, host));
        if (first_term, first_checksum) == (term, checksum) {
            Ok(())
        } else {
            Err(format!(
                "two committed entries at index {index}: term {first_term}, checksum {first_checksum:x} (m{by}) and \
                 term {term}, checksum {checksum:x} (m{host})"
            ))
        }
    }

    /// Records the request ID of a committed entry.
    ///
    /// # Errors
    /// If the request was already committed at another index.
    pub(crate) fn request(&mut self, (id, index, term): (u64, u64, u64)) -> Result<(), String> {
        if term <= self.rollback_term {
            return Ok(());
        }
        match *self.requests.entry(id).or_insert(index) {
            first if first == index => Ok(()),
            first => Err(format!("request {id:x} is committed twice, at indexes {first} and {index}")),
        }
    }

    /// Records a member's state after it has applied an index.
    ///
    /// # Errors
    /// If another member, or an earlier incarnation of this one, had a different state at that index.
    pub(crate) fn state(&mut self, host: usize, (index, term): (u64, u64), state: StateHash) -> Result<(), String> {
        if term <= self.rollback_term {
            return Ok(());
        }
        let (first, by) = *self.states.entry(index).or_insert((state, host));
        if first == state {
            Ok(())
        } else {
            Err(format!("two states at index {index}: {first:?} (m{by}) and {state:?} (m{host})"))
        }
    }

    /// Records the hash of a compaction that a member has finished.
    ///
    /// # Errors
    /// If another member computed a different hash.
    pub(crate) fn compacted(&mut self, host: usize, hash: mvcc::HashKv) -> Result<(), String> {
        if self.rollback_term > 0 {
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

    pub(crate) fn revision(&mut self, revision: i64, now: Micros) {
        self.revisions.entry(revision).or_insert(now);
    }

    /// Checks an automatic compaction to `revision` by a leader whose clock may run fast by `drift` parts per million.
    ///
    /// # Errors
    /// If it deletes revisions that the retention setting must keep.
    pub(crate) fn retention(&self, mode: CompactionMode, revision: i64, now: Micros, drift: u64) -> Result<(), String> {
        let age = self.revisions.get(&revision).map(|applied| now - applied);
        let newest = self.revisions.last_key_value().map_or(revision, |(newest, _)| *newest);
        let is_kept = match mode {
            CompactionMode::Periodic(period) => {
                age.is_none_or(|age| u128::from(age * (1_000_000 + drift) / 1_000_000) >= period.as_micros())
            }
            CompactionMode::Revision { keep, .. } => newest - revision >= keep,
        };
        if is_kept {
            Ok(())
        } else {
            Err(format!(
                "compacts to revision {revision} of {newest}, aged {age:?} µs, within {mode:?}"
            ))
        }
    }

    /// Records a disk rollback in `term`. Members may have committed different entries up to that term.
    pub(crate) fn record_rollback(&mut self, term: u64) {
        self.rollback_term = term;
        self.entries.clear();
        self.requests.clear();
        self.states.clear();
    }

    /// Resets the leaders after `--force-new-cluster`, because the survivor may reuse terms that other members led.
    pub(crate) fn forget_leaders(&mut self) {
        self.leaders.clear();
    }

    /// The number of terms that had a leader.
    pub(crate) fn terms(&self) -> usize {
        self.leaders.len()
    }

    /// The highest committed index.
    pub(crate) fn last_index(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }
}

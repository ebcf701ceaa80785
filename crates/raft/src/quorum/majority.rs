//! A set of voters that decides by simple majority.

use std::collections::BTreeSet;
use std::collections::btree_set;
use std::fmt;

use super::{ShownIndex, UNBOUNDED, VoteResult};

/// Up to this many voters, `committed_index` does not allocate. Larger clusters are rare.
const MAX_VOTERS_ON_STACK: usize = 7;

/// A set of IDs, more than half of which form a quorum. It is ordered because log lines and `ConfState` expose the
/// order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Majority(BTreeSet<u64>);

impl Majority {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.0.contains(&id)
    }

    pub(crate) fn insert(&mut self, id: u64) -> bool {
        self.0.insert(id)
    }

    pub(crate) fn remove(&mut self, id: u64) -> bool {
        self.0.remove(&id)
    }

    /// The ids, ascending.
    pub fn iter(&self) -> std::iter::Copied<btree_set::Iter<'_, u64>> {
        self.0.iter().copied()
    }

    pub(super) fn ids(&self) -> &BTreeSet<u64> {
        &self.0
    }

    /// The size of the symmetric difference.
    pub(crate) fn differing(&self, other: &Majority) -> usize {
        self.0.symmetric_difference(&other.0).count()
    }

    /// How many voters make a quorum.
    pub(crate) fn quorum(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// The highest index that a majority has acknowledged, or [`UNBOUNDED`] for the empty set. `acked` returns `None`
    /// for a voter whose index is unknown.
    pub fn committed_index(&self, acked: impl Fn(u64) -> Option<u64>) -> u64 {
        let count = self.0.len();
        if count == 0 {
            return UNBOUNDED;
        }
        let mut stack = [0; MAX_VOTERS_ON_STACK];
        let mut heap = Vec::new();
        let indexes = if count <= MAX_VOTERS_ON_STACK {
            &mut stack[..count]
        } else {
            heap.resize(count, 0);
            heap.as_mut_slice()
        };
        for (slot, id) in indexes.iter_mut().zip(self.iter()) {
            *slot = acked(id).unwrap_or(0);
        }
        indexes.sort_unstable();
        indexes[count - self.quorum()]
    }

    /// The result of a vote so far. The empty set always wins, so that a joint quorum with an empty half behaves like
    /// the other half.
    pub fn vote_result(&self, vote: impl Fn(u64) -> Option<bool>) -> VoteResult {
        if self.0.is_empty() {
            return VoteResult::Won;
        }
        let (mut granted, mut missing) = (0, 0);
        for id in self.iter() {
            match vote(id) {
                Some(true) => granted += 1,
                Some(false) => {}
                None => missing += 1,
            }
        }
        if granted >= self.quorum() {
            VoteResult::Won
        } else if granted + missing >= self.quorum() {
            VoteResult::Pending
        } else {
            VoteResult::Lost
        }
    }

    /// A table of each voter's acknowledged index. A voter's bar has one `x` per voter that is behind it; `?` marks an
    /// unknown index.
    pub fn describe(&self, acked: impl Fn(u64) -> Option<u64>) -> String {
        use fmt::Write;
        if self.0.is_empty() {
            return "<empty majority quorum>".to_owned();
        }
        let width = self.0.len();
        let rows: Vec<(u64, Option<u64>)> = self.iter().map(|id| (id, acked(id))).collect();
        let mut text = format!("{:width$}    idx\n", "");
        for &(id, index) in &rows {
            let shown = index.unwrap_or(0);
            let bar = match index {
                None => "?".to_owned(),
                // Equal indexes have equal bars: only those strictly behind count.
                Some(index) => {
                    let behind = rows.iter().filter(|(_, other)| other.unwrap_or(0) < index).count();
                    "x".repeat(behind) + ">"
                }
            };
            let _ = writeln!(
                text,
                "{bar:<bar_width$} {:>5}    (id={id})",
                ShownIndex(shown),
                bar_width = width + 1
            );
        }
        text
    }
}

impl FromIterator<u64> for Majority {
    fn from_iter<I: IntoIterator<Item = u64>>(ids: I) -> Self {
        Majority(ids.into_iter().collect())
    }
}

impl fmt::Display for Majority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt_ids(f, &self.0)
    }
}

/// `(1 2 3)`.
fn fmt_ids(f: &mut fmt::Formatter<'_>, ids: &BTreeSet<u64>) -> fmt::Result {
    f.write_str("(")?;
    for (nth, id) in ids.iter().enumerate() {
        let separator = if nth > 0 { " " } else { "" };
        write!(f, "{separator}{id}")?;
    }
    f.write_str(")")
}

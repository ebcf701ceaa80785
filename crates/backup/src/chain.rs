//! Format 1: the objects of one chain (format 1's term for a history), and the indexes that they can restore.

use crate::target::Item;
use crate::{ChainName, LogName, SnapshotName};

/// The listing of a chain's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    pub name: ChainName,
    /// Sorted by index.
    pub snapshots: Vec<SnapshotName>,
    /// The segments, sorted by first index. They overlap if two members uploaded at once.
    pub logs: Vec<LogName>,
    /// The size of all objects.
    pub bytes: u64,
    /// Names that are not backup objects.
    pub strange: Vec<String>,
}

/// A range of Raft indexes that no segment holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hole {
    pub first: u64,
    pub last: u64,
}

impl Chain {
    pub fn of(name: ChainName, items: &[Item]) -> Chain {
        let mut chain = Chain {
            name,
            snapshots: Vec::new(),
            logs: Vec::new(),
            bytes: 0,
            strange: Vec::new(),
        };
        for item in items {
            chain.bytes = chain.bytes.saturating_add(item.size);
            if let Some(snapshot) = SnapshotName::parse(&item.name) {
                chain.snapshots.push(snapshot);
            } else if let Some(log) = LogName::parse(&item.name) {
                chain.logs.push(log);
            } else {
                chain.strange.push(item.name.clone());
            }
        }
        chain.snapshots.sort_unstable();
        chain.logs.sort_unstable();
        chain
    }

    /// The fewest segments that hold the entries after `from`, up to the first gap.
    pub(crate) fn path(&self, from: u64) -> Vec<LogName> {
        let path = crate::history::cover(&self.logs, from, |log| (log.first, log.last));
        path.into_iter().copied().collect()
    }

    /// The last index that replay from the snapshot at `from` reaches.
    pub fn reach(&self, from: u64) -> u64 {
        self.path(from).last().map_or(from, |log| log.last)
    }

    /// Entries after the first snapshot that no segment holds. Members leave no gaps, so objects were lost.
    pub fn holes(&self) -> Vec<Hole> {
        let Some(first) = self.snapshots.first() else { return Vec::new() };
        let (mut holes, mut end) = (Vec::new(), first.index);
        for log in &self.logs {
            if log.first > end + 1 {
                holes.push(Hole {
                    first: end + 1,
                    last: log.first - 1,
                });
            }
            end = end.max(log.last);
        }
        holes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Moment;

    fn chain(snapshots: &[u64], logs: &[(u64, u64)]) -> Chain {
        let item = |name: String| Item { name, size: 1 };
        let snapshot = |index: &u64| SnapshotName {
            index: *index,
            taken: Moment::default(),
            revision: 1,
        };
        let log = |(first, last): &(u64, u64)| LogName {
            first: *first,
            last: *last,
            digest: 0,
        };
        let snapshots = snapshots.iter().map(|index| item(snapshot(index).to_string()));
        let items: Vec<Item> = snapshots.chain(logs.iter().map(|range| item(log(range).to_string()))).collect();
        let name = ChainName {
            cluster: 1,
            begun: Moment::default(),
        };
        Chain::of(name, &items)
    }

    fn path(chain: &Chain, from: u64) -> Vec<(u64, u64)> {
        chain.path(from).iter().map(|log| (log.first, log.last)).collect()
    }

    #[test]
    fn path_uses_the_fewest_segments() {
        let chain = chain(&[12], &[(10, 15), (10, 20), (16, 18), (18, 30), (21, 25), (31, 31)]);
        assert_eq!(path(&chain, 12), [(10, 20), (18, 30), (31, 31)]);
        assert_eq!(path(&chain, 31), []);
        assert_eq!(chain.reach(12), 31);
        assert_eq!(chain.holes(), []);
    }

    #[test]
    fn replay_stops_at_a_gap() {
        let chain = chain(&[12, 40], &[(10, 20), (25, 30), (31, 50)]);
        assert_eq!(chain.holes(), [Hole { first: 21, last: 24 }]);
        assert_eq!((chain.reach(12), chain.reach(40)), (20, 50));
        assert_eq!(chain.reach(5), 5, "the first segment starts later");
    }

    #[test]
    fn the_highest_index_does_not_overflow() {
        let chain = chain(&[12, u64::MAX], &[(10, u64::MAX), (25, 30)]);
        assert_eq!(chain.strange.len(), 2, "no entry could follow those objects");
        assert_eq!(chain.holes(), [Hole { first: 13, last: 24 }]);
        assert_eq!(chain.reach(u64::MAX), u64::MAX);
    }

    #[test]
    fn the_sizes_in_a_listing_do_not_overflow() {
        let name = chain(&[], &[]).name;
        let items = ["a", "b"].map(|name| Item {
            name: name.to_owned(),
            size: u64::MAX,
        });
        assert_eq!(Chain::of(name, &items).bytes, u64::MAX);
        let name = crate::HistoryName::parse(&name.to_string()).unwrap();
        assert_eq!(crate::History::of(name, &items).bytes, u64::MAX);
    }
}

//! Format 1: the pieces of one chain, and which moments they lead to.

use std::io;

use crate::target::{Item, Target};
use crate::{ChainName, LogName, SnapshotName};

/// What lies in a chain's folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    pub name: ChainName,
    /// By index.
    pub snapshots: Vec<SnapshotName>,
    /// By their first index. They may overlap: two members may have written at a time.
    pub logs: Vec<LogName>,
    /// All of it together.
    pub bytes: u64,
    /// Names that are none of a backup's.
    pub strange: Vec<String>,
}

/// Entries of a chain that nothing holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hole {
    pub first: u64,
    pub last: u64,
}

impl Chain {
    /// The chains of a target, by cluster and time.
    ///
    /// # Errors
    /// The target's.
    pub fn names(target: &Target) -> io::Result<Vec<ChainName>> {
        let mut names: Vec<ChainName> = target.folders()?.iter().filter_map(|name| ChainName::parse(name)).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Lists a chain.
    ///
    /// # Errors
    /// The target's.
    pub fn list(target: &Target, name: ChainName) -> io::Result<Chain> {
        Ok(Chain::of(name, &target.list(&name.to_string(), "")?))
    }

    pub fn of(name: ChainName, items: &[Item]) -> Chain {
        let mut chain = Chain {
            name,
            snapshots: Vec::new(),
            logs: Vec::new(),
            bytes: 0,
            strange: Vec::new(),
        };
        for item in items {
            chain.bytes += item.size;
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

    /// The pieces that lead on behind the entry with this index, as far as there is no hole.
    pub fn way(&self, from: u64) -> Vec<LogName> {
        let path = crate::history::cover(&self.logs, from, |log| (log.first, log.last));
        path.into_iter().copied().collect()
    }

    /// The last entry that can be reached from the snapshot at this index.
    pub fn reach(&self, from: u64) -> u64 {
        self.way(from).last().map_or(from, |log| log.last)
    }

    /// What is missing between the first snapshot and the last entry. A chain is written without a hole: something was
    /// lost.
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

    fn way(chain: &Chain, from: u64) -> Vec<(u64, u64)> {
        chain.way(from).iter().map(|log| (log.first, log.last)).collect()
    }

    #[test]
    fn the_way_takes_as_few_pieces_as_it_can() {
        let chain = chain(&[12], &[(10, 15), (10, 20), (16, 18), (18, 30), (21, 25), (31, 31)]);
        assert_eq!(way(&chain, 12), [(10, 20), (18, 30), (31, 31)]);
        assert_eq!(way(&chain, 31), []);
        assert_eq!(chain.reach(12), 31);
        assert_eq!(chain.holes(), []);
    }

    #[test]
    fn nothing_leads_over_a_hole() {
        let chain = chain(&[12, 40], &[(10, 20), (25, 30), (31, 50)]);
        assert_eq!(chain.holes(), [Hole { first: 21, last: 24 }]);
        assert_eq!((chain.reach(12), chain.reach(40)), (20, 50));
        assert_eq!(chain.reach(5), 5, "the log begins later");
    }
}

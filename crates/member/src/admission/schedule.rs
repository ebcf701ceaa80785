//! Weighted fair queueing with equal weights: serves the flow whose next item would finish first if all flows were
//! served byte by byte.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Schedule<K> {
    /// Virtual time: the bytes that each always-busy flow has been served.
    now: u64,
    /// Virtual start and finish of each flow's next item.
    heads: BTreeMap<K, (u64, u64)>,
    by_finish: BTreeSet<(u64, K)>,
}

impl<K: Copy + Ord> Schedule<K> {
    /// The flow to serve next, and the cost of its item.
    pub(crate) fn first(&self) -> Option<(K, u64)> {
        let &(finish, flow) = self.by_finish.first()?;
        Some((flow, finish - self.heads[&flow].0))
    }

    /// Charges a flow `served` bytes and sets the cost of its next item; `None` if it has none.
    pub(crate) fn update(&mut self, flow: K, served: u64, next: Option<u64>) {
        let flows = self.heads.len() as u64;
        let mut next_start = self.now;
        if let Some((start, finish)) = self.heads.remove(&flow) {
            self.by_finish.remove(&(finish, flow));
            next_start = start + served;
            if served > 0 {
                let advanced = self.now + served.div_ceil(flows);
                self.now = self.now.max(advanced.clamp(start, next_start));
            }
        }
        if let Some(cost) = next {
            self.heads.insert(flow, (next_start, next_start + cost));
            self.by_finish.insert((next_start + cost, flow));
        }
    }
}

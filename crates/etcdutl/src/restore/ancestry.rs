//! Names the old cluster in a recovered or restored data directory, so that its members stop when they return.

use std::path::Path;

use lifecycle::{Lineage, LineageFiles, Predecessor, RestoredCluster};
use world::DynDisk;

use super::database::Source;
use crate::Failure;

pub(crate) struct Ancestry {
    predecessor: Predecessor,
    /// A second cluster that the member replaces.
    pub other: Option<Predecessor>,
    pub recovered_to: Option<(u64, u64)>,
    /// Of the surviving members that had been recovered before.
    earlier: Vec<Lineage>,
}

impl Ancestry {
    /// An unreadable record of an earlier recovery does not prevent this one.
    pub(crate) fn read<'d>(
        disk: &DynDisk,
        predecessor: Predecessor,
        data_dirs: impl Iterator<Item = &'d Path>,
    ) -> Ancestry {
        let earlier = data_dirs.filter_map(|dir| LineageFiles::new(disk, &dir.join("member")).lineage().ok()?);
        Ancestry {
            predecessor,
            other: None,
            recovered_to: None,
            earlier: earlier.collect(),
        }
    }

    /// `None` unless one member is restored from a snapshot of several, because only that one serves by itself.
    pub(super) fn of_restore(source: &Source, new: &RestoredCluster) -> Option<Ancestry> {
        let [own] = &new.members[..] else { return None };
        (source.members.members.len() > 1).then(|| Ancestry {
            predecessor: Predecessor::of_restore(source.cluster(), &source.members, &own.peer_urls),
            other: None,
            recovered_to: None,
            earlier: Vec::new(),
        })
    }

    pub(super) fn record(&self, disk: &DynDisk, member_dir: &Path, new: &RestoredCluster) -> Result<(), Failure> {
        let mut lineage = Lineage::new(new.cluster_id, new.member_id, self.predecessor.clone(), &self.earlier);
        lineage.predecessors.extend(self.other.clone());
        lineage.recovered_to = self.recovered_to;
        let recorded = LineageFiles::new(disk, member_dir).record_recovered(&lineage);
        recorded.map_err(|error| Failure::new(compat::errno::at_path("write", member_dir, &error)))
    }
}

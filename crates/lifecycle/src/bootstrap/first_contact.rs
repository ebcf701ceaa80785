//! Keeps an initial member out of Raft until its peers confirm that its ID has not run before.
//!
//! An emptied member that starts with its original flags derives its old ID. If no peer is up to say so, it must ask
//! again when one appears: its vote could otherwise elect a member that lacks acknowledged writes. The same holds for a
//! member that alone was restored. It would also apply the others' old entries to the restored keys.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use api::{ClusterId, MemberId};
use world::DynDisk;

use super::initial::{check_not_bootstrapped, check_not_restored, check_restored_too, check_still_member};
use super::restore::FIRST_TERM;
use super::wal_scan::recorded_snapshot;
use super::{Config, ExistingCluster, OpenError, Opened};
use crate::files::{Name, SideFile};

/// The file that exists from the creation of an initial member's WAL until the confirmation.
#[derive(Clone)]
pub struct Unconfirmed {
    disk: DynDisk,
    file: SideFile,
    wal_dir: PathBuf,
}

impl Unconfirmed {
    pub fn new(disk: &DynDisk, config: &Config) -> Unconfirmed {
        Unconfirmed {
            disk: disk.clone(),
            file: SideFile::new(disk, &config.member_dir(), Name::Unconfirmed),
            wal_dir: config.wal_dir(),
        }
    }

    /// # Errors
    /// From the disk, as for all methods.
    pub fn exists(&self) -> io::Result<bool> {
        self.file.exists()
    }

    pub(super) fn create(&self) -> io::Result<()> {
        self.file.create()
    }

    /// The member may take part in Raft after this.
    pub fn remove(&self) -> io::Result<()> {
        self.file.remove()
    }

    /// Deletes what a stopped member has written without a confirmation. That is only derived from its flags.
    pub(crate) fn discard_data(&self) -> io::Result<()> {
        if !self.exists()? {
            return Ok(());
        }
        if self.has_history()? {
            return Err(io::Error::other(
                "the files of a member that has run have appeared, and are kept; \
                 start it again once all its volumes are mounted",
            ));
        }
        let segments = wal::segments(&self.disk, &self.wal_dir).map_err(io::Error::other)?;
        let files = ["checksums", "snap/db"].map(|name| self.file.path.with_file_name(name));
        for path in files
            .into_iter()
            .chain(segments.iter().map(|name| self.wal_dir.join(name.to_string())))
        {
            if self.disk.exists(&path)? {
                self.disk.remove_file(&path)?;
                self.disk.sync_name(&path)?;
            }
        }
        self.remove()
    }

    /// The marker does not vouch for a volume that was mounted on the WAL's or the database's directory after it.
    fn has_history(&self) -> io::Result<bool> {
        let snapshot =
            wal::snap::newest_name(&self.disk, &self.file.path.with_file_name("snap")).map_err(io::Error::other)?;
        let recorded = recorded_snapshot(&self.disk, &self.wal_dir).map_err(io::Error::other)?;
        if snapshot.is_some() || recorded.index() > 0 {
            return Ok(true);
        }
        let log = wal::read(&self.disk, &self.wal_dir, &recorded).map_err(io::Error::other)?;
        Ok(log.entries.iter().any(|entry| entry.term() > FIRST_TERM.0))
    }
}

/// Collects the peers' confirmations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstContact {
    local: MemberId,
    cluster: ClusterId,
    /// How many peers must confirm: enough to form a quorum with this member. With fewer, it is in none anyway.
    needed: usize,
    confirmed: BTreeSet<MemberId>,
    is_restored: bool,
}

impl Opened {
    /// The confirmations that this member needs before it takes part in Raft. `is_unconfirmed` says that
    /// [`Unconfirmed`] exists. A restore writes no marker, but its member has no later entry until it takes part.
    pub fn first_contact(&self, is_unconfirmed: bool) -> Option<FirstContact> {
        let has_followed = self.start.entries.last().is_some_and(|entry| entry.term() > FIRST_TERM.0);
        let is_restored = self.is_restored() && !has_followed;
        (is_unconfirmed || is_restored).then(|| FirstContact {
            is_restored,
            ..FirstContact::new(self.member_id, self.cluster_id, self.members_at_commit)
        })
    }
}

impl FirstContact {
    pub(crate) fn new(local: MemberId, cluster: ClusterId, members: usize) -> FirstContact {
        FirstContact {
            local,
            cluster,
            needed: members / 2,
            confirmed: BTreeSet::new(),
            is_restored: false,
        }
    }

    /// Takes the membership that a peer reports.
    ///
    /// # Errors
    /// This ID has run before, was removed, or belongs to a restored cluster.
    pub(crate) fn hear(&mut self, peer: MemberId, reported: &ExistingCluster) -> Result<(), OpenError> {
        // A restore keeps the members' IDs, but not the cluster's.
        if !self.is_restored {
            check_not_restored(reported, self.local)?;
        }
        if reported.cluster_id == self.cluster {
            if self.is_restored {
                check_restored_too(peer, reported, self.local)?;
            } else {
                check_not_bootstrapped(reported, self.local)?;
                check_still_member(reported, self.local, self.cluster)?;
            }
            // A peer that does not list this member has applied too little to know.
            if reported.members.iter().any(|member| member.id() == self.local) {
                self.confirmed.insert(peer);
            }
        }
        Ok(())
    }

    /// Why these reports confirm too little.
    pub(crate) fn explain(&self, reports: &[(MemberId, ExistingCluster)]) -> String {
        let Some((peer, other)) = reports.iter().find(|(_, reported)| reported.cluster_id != self.cluster) else {
            return "too few of them have responded; start them, or check their peer URLs".to_owned();
        };
        if !self.is_restored {
            return "one of them belongs to another cluster; give all the same --initial-cluster and \
                    --initial-cluster-token, and empty data directories if none has served clients"
                .to_owned();
        }
        match check_restored_too(*peer, other, self.local) {
            Err(error) => error.to_string(),
            Ok(()) => {
                "one of them belongs to another cluster; restore the same snapshot for all, with the same etcdutl, \
                       --initial-cluster, --initial-cluster-token and --bump-revision"
                    .to_owned()
            }
        }
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.is_restored
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.len() >= self.needed
    }
}

#[cfg(test)]
mod tests {
    use world::sim::SimDisk;

    use super::*;

    #[test]
    fn the_marker_and_the_discarding_of_data_are_durable() {
        let (disk, config) = (SimDisk::new(), Config::single("m0", "/data".into(), "", ""));
        disk.install_file(&config.db_path(), b"data").unwrap();
        wal::Wal::create(&disk.dyn_disk(), &config.wal_dir(), b"metadata", wal::Options::default()).unwrap();
        let marker = Unconfirmed::new(&disk.dyn_disk(), &config);
        marker.create().unwrap();
        assert!(disk.unsynced().is_empty(), "{:?}", disk.unsynced());
        marker.discard_data().unwrap();
        assert!(disk.read_file(&config.db_path()).is_err());
        assert!(disk.unsynced().is_empty(), "{:?}", disk.unsynced());
    }
}

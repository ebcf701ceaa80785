//! What a member begins with whose database comes from a snapshot: the log and the `.snap` file of a new cluster
//! (`docs/data-directory.md#snapshot-files`).
//!
//! `etcdutl` writes these first and puts the database in its place last. The log says that it goes on behind a disk
//! snapshot, so every server, Go's too, refuses to start on a restore that was not finished: the database that holds
//! the snapshot's content is missing.

use std::path::{Path, PathBuf};

use api::pb::etcdserverpb::Metadata;
use api::pb::raftpb;
use api::{ClusterId, MemberId, RaftIndex, Term};
use prost::Message;
use wal::{Wal, WalBatch};
use world::DynDisk;

use super::create::{cluster_id, conf_entry, own_id};
use super::initial::first_members;
use super::{Config, OpenError, make_folder, sync_folders};
use crate::cluster::{Member, MemberChange, State};
use crate::snapshot::DiskSnapshot;

/// The term of all that a cluster begins with.
const FIRST_TERM: Term = Term(1);

/// A new cluster that takes over a database, seen by one of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beginning {
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    /// By id; the same on each of them.
    pub members: Vec<Member>,
}

impl Beginning {
    /// The cluster that `--initial-cluster` and its token describe.
    ///
    /// # Errors
    /// `Refused` for a configuration that is none.
    pub fn of(config: &Config) -> Result<Beginning, OpenError> {
        let members = first_members(config)?;
        Ok(Beginning {
            member_id: own_id(config, &members),
            cluster_id: cluster_id(&members),
            members,
        })
    }

    /// What the database has to name as the last entry whose effects it holds.
    pub fn applied(&self) -> (RaftIndex, Term) {
        (RaftIndex(self.members.len() as u64), FIRST_TERM)
    }

    /// Makes the folders, the `.snap` file and, whole or not at all, the log. Durable on return. There must be none of
    /// them yet.
    ///
    /// # Errors
    /// From the disk; what was made by then is left there.
    pub fn write(&self, disk: &DynDisk, config: &Config) -> Result<(), OpenError> {
        let wal_dir = config.wal_dir();
        make_folder(disk, &config.snap_dir())?;
        if let Some(parent) = wal_dir.parent() {
            make_folder(disk, parent)?;
        }
        let snapshot = self.disk_snapshot();
        snapshot.write_file(disk, &config.snap_dir(), &mut |_| {})?;
        let unfinished = unfinished_log(&wal_dir);
        self.write_log(disk, config, &unfinished, &snapshot)?;
        disk.rename(&unfinished, &wal_dir).map_err(|error| OpenError::Disk {
            path: wal_dir.clone(),
            error,
        })?;
        sync_folders(disk, config)
    }

    /// Gives the WAL that [`Beginning::write`] has created another cluster ID. At no time is there no WAL, so a
    /// restore that is killed is still refused by a server.
    ///
    /// # Errors
    /// From the disk.
    pub fn rewrite_log(&self, disk: &DynDisk, config: &Config) -> Result<(), OpenError> {
        let (wal_dir, unfinished) = (config.wal_dir(), unfinished_log(&config.wal_dir()));
        self.write_log(disk, config, &unfinished, &self.disk_snapshot())?;
        let names = wal::segments(disk, &unfinished)?;
        let replace = || {
            for name in names.iter().map(ToString::to_string) {
                disk.rename(&unfinished.join(&name), &wal_dir.join(&name))?;
            }
            disk.sync_dir(&wal_dir)?;
            disk.remove_dir_all(&unfinished)
        };
        replace().map_err(|error| OpenError::Disk {
            path: wal_dir.clone(),
            error,
        })
    }

    fn disk_snapshot(&self) -> DiskSnapshot {
        // The v2 store has names only from members that have started.
        let unnamed = |member: &Member| Member {
            name: String::new(),
            ..member.clone()
        };
        let state = State {
            members: self.members.iter().map(|member| (member.id, unnamed(member))).collect(),
            ..State::default()
        };
        let (index, term) = self.applied();
        DiskSnapshot::of(&state, index, term)
    }

    fn write_log(&self, disk: &DynDisk, config: &Config, dir: &Path, snapshot: &DiskSnapshot) -> Result<(), OpenError> {
        let (index, term) = self.applied();
        let metadata = Metadata {
            node_id: Some(self.member_id.0),
            cluster_id: Some(self.cluster_id.0),
        };
        let mut log = Wal::create_with(disk, dir, &metadata.encode_to_vec(), config.wal_options)?;
        let added = self.members.iter().cloned().zip(1..);
        let entries: Vec<raftpb::Entry> = added
            .map(|(member, index)| conf_entry(&MemberChange::Add(member), index, term.0))
            .collect();
        let hard_state = raftpb::HardState {
            term: Some(term.0),
            // As every etcd writes it: all first members agree on one that was elected.
            vote: self.members.first().map(|member| member.id),
            commit: Some(index.0),
        };
        log.append(&WalBatch {
            entries: &entries,
            hard_state: Some(&hard_state),
        })?;
        log.sync()?;
        log.save_snapshot(&snapshot.record())?;
        Ok(log.close()?)
    }
}

/// Where the log is while it is written: no server takes it for one.
pub fn unfinished_log(wal_dir: &Path) -> PathBuf {
    let mut name = wal_dir.as_os_str().to_owned();
    name.push(".restoring");
    name.into()
}

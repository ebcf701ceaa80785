//! Checks the WAL at every start: it must yield one Raft log, and the same one for etcd after a rollback to etcd.

use std::path::Path;

use api::pb::raftpb::Entry;
use prost::Message;
use wal::{Records, WalError};
use world::{DynDisk, uncounted};

use super::disks;
use super::run::Cluster;

/// The entries after a snapshot, by etcd's replay, which ignores records up to the snapshot's index. etcd starts at the
/// last segment whose name's index is not above that; `all_segments` starts at the first instead.
pub(super) fn replay_as_etcd(
    disk: &DynDisk,
    dir: &Path,
    snapshot: u64,
    all_segments: bool,
) -> Result<Vec<Entry>, WalError> {
    let names = wal::segments(disk, dir)?;
    let first = names.iter().rposition(|name| name.index <= snapshot && !all_segments);
    let mut records = Records::open(disk, dir, &names[first.unwrap_or(0)..])?;
    let mut entries = Vec::new();
    while let Some(record) = records.next()? {
        let entry = (record.kind == wal::kind::ENTRY).then(|| Entry::decode(record.data).expect("an entry"));
        if let Some(entry) = entry.filter(|entry| entry.index() > snapshot) {
            entries.truncate((entry.index() - snapshot - 1) as usize);
            entries.push(entry);
        }
    }
    Ok(entries)
}

impl Cluster {
    pub(super) fn check_replay(&mut self, host: usize) {
        let Some(incarnation) = &self.hosts[host].incarnation else { return };
        let start = &incarnation.parts.start;
        let terms = [start.snapshot.1.0].into_iter().chain(start.entries.iter().map(Entry::term));
        if !terms.is_sorted() {
            return self.fail(format!("m{host} starts with overwritten entries: their terms decrease"));
        }
        // Use a copy, because scheduled faults count the disk's calls.
        let (disk, dir) = (disks::copy(&self.hosts[host].disk).dyn_disk(), self.hosts[host].config.wal_dir());
        let compared = uncounted(|| {
            let snapshots = wal::valid_snapshots(&disk, &dir)?;
            let newest = snapshots.into_iter().max_by_key(|snapshot| snapshot.index()).unwrap_or_default();
            let ours = wal::read(&disk, &dir, &newest)?.entries;
            let read = |all_segments| replay_as_etcd(&disk, &dir, newest.index(), all_segments);
            Ok::<_, WalError>((read(false)? == ours, read(true).is_ok_and(|all| all.len() > ours.len())))
        });
        match compared {
            Ok((true, true)) => self.reach("a member started with overwritten entries after its snapshot"),
            Ok((true, false)) => {}
            Ok((false, _)) => self.fail(format!("m{host} has a WAL from which etcd would replay overwritten entries")),
            // Startup does not read old segments, so it can succeed although they are corrupt.
            Err(_) if self.options.weights.rot + self.options.weights.misplaced_write > 0 => {}
            Err(error) => self.fail(format!("m{host} has started, and its WAL cannot be read: {error}")),
        }
    }
}

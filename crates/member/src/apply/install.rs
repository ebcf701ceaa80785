//! Installs a leader's snapshot: replaces all of this member's state with the received database.
//!
//! Existing handles stay valid: readers see the new store, the committer writes to the new file, and watchers resume
//! from the new history. A caller whose entry the snapshot covers gets no response and times out, as in etcd.

use std::time::Duration;

use api::RaftIndex;
use mvcc::LeaseSink;
use world::{RecoveryPath, mark};

use super::{Applier, ApplyError, ApplyOutcome};
use crate::snapshot::{Incoming, ReceiveError};

impl Applier {
    /// Installs a received snapshot that the WAL has recorded. The next entry to apply is the one after it. The driver
    /// must then reconnect the transport to the new membership. `opened` is called once the new database is open.
    ///
    /// # Errors
    /// The process must exit. The next startup completes the install, or reports what is wrong with the database.
    ///
    /// # Panics
    /// If the snapshot is not ahead of the applied index. Raft never emits such a snapshot.
    pub fn install(
        &mut self,
        incoming: &Incoming,
        opened: &mut dyn FnMut(),
        outcome: &mut ApplyOutcome,
    ) -> Result<(), ApplyError> {
        let (index, term) = (incoming.index(), incoming.term());
        assert!(
            index > self.last.0,
            "a snapshot of index {index} is not ahead of applied entry {}",
            self.last.0
        );
        mark(RecoveryPath::SnapshotInstalled);
        self.replace_state(incoming, opened)
            .map_err(|error| ApplyError::Snapshot { index: index.0, error })?;
        self.parts.consistent_index = self.parts.backend.consistent_index();
        self.load_quotas(false);
        self.last = (index, term);
        self.snapshot_at = index;
        self.bytes_since_snapshot = 0;
        self.snapshot_forced = false;
        self.last_v3_6_entry = RaftIndex(0);
        self.next_version_check = Duration::ZERO;
        if let Some(compaction) = self.parts.writer.resume_compaction() {
            mark(RecoveryPath::CompactionReceived);
            outcome.compactions.push(compaction);
        }
        let cluster = &self.parts.cluster;
        outcome.removed_self |= cluster.is_removed(cluster.local_id());
        outcome.applied = index;
        self.publish_position();
        Ok(())
    }

    fn replace_state(&mut self, incoming: &Incoming, opened: &mut dyn FnMut()) -> Result<(), ReceiveError> {
        let parts = &mut self.parts;
        let path = parts.file.path();
        parts.backend.retire_checksum_file();
        parts
            .file
            .take_received(incoming.index().0)
            .map_err(|error| ReceiveError::Swap { path: path.clone(), error })?;
        // The new committer is dropped: the existing one follows the backend handle to the new file.
        let (received, _) = parts.file.open_received()?;
        opened();
        world::fail::point("applyAfterOpenSnapshot");
        let decoded = incoming.decode(&received, &path)?;
        // Before the keys, so that a watcher whose permission was revoked meanwhile does not see their changes.
        parts.auth.replace(decoded.auth);
        parts.writer.store().watch_hub().wake_streams();
        parts.leases.clear();
        for lease in decoded.leases {
            parts.leases.restore(lease);
        }
        let leases = &mut parts.leases;
        parts
            .writer
            .restore(received.clone(), &mut |lease, key| leases.attach(lease, &key))?;
        parts.backend.replace(&received);
        world::interleave::point();
        parts.alarms.replace(&decoded.alarms);
        parts.cluster.update(|current| *current = decoded.state);
        Ok(())
    }
}

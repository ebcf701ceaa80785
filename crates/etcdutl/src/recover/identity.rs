//! Reads from the WAL of a stopped member which member it was, for the Helm chart's steps.

use std::path::Path;

use api::pb::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use api::{ClusterId, MemberId};
use prost::Message;

use crate::commands::disk;
use crate::recover::survivor;

/// The IDs in the WAL of a data directory, unless that WAL is missing or unreadable.
#[must_use]
pub fn data_dir_identity(data_dir: &Path) -> Option<(ClusterId, MemberId)> {
    survivor::identity(&disk(), &survivor::wal_dir(data_dir))
}

/// Whether the last WAL segment has an entry that removes `member`. That entry need not be committed.
#[must_use]
pub fn ends_with_removal(data_dir: &Path, member: MemberId) -> bool {
    let (disk, wal_dir) = (disk(), survivor::wal_dir(data_dir));
    let last = wal::segments(&disk, &wal_dir).unwrap_or_default().pop();
    let Some(mut records) = last.and_then(|last| wal::Records::open(&disk, &wal_dir, &[last]).ok()) else {
        return false;
    };
    let is_removal = |entry: Entry| {
        entry.r#type == Some(EntryType::EntryConfChange as i32)
            && ConfChange::decode(entry.data.unwrap_or_default()).is_ok_and(|change| {
                change.r#type == Some(ConfChangeType::ConfChangeRemoveNode as i32) && change.node_id == Some(member.0)
            })
    };
    while let Ok(Some(record)) = records.next() {
        if record.kind == wal::kind::ENTRY && Entry::decode(record.data).is_ok_and(is_removal) {
            return true;
        }
    }
    false
}

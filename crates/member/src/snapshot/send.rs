//! Builds a snapshot for a lagging member: the content of the MsgSnap, and the database image that follows it
//! (`docs/internals/peer-protocol.md#snapshots-between-members`).
//!
//! etcd pauses apply while it starts a snapshot. Here every database commit holds exactly the effects of the entries up
//! to one index. The membership, index and term are read from the same commit as the image, so apply continues.

use api::MemberId;
use api::pb::raftpb;
use backend::{Backend, ReadView};
use bytes::Bytes;

use super::{DIGEST_PREFIX, DiskSnapshot};
use crate::cluster::{self, LoadError};

/// Why a snapshot cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Membership(#[from] LoadError),
    #[error("the database has not applied any entry yet")]
    Empty,
}

/// A snapshot to send. It pins the pages of its commit, so drop it as soon as it is sent.
pub struct Outgoing {
    snapshot: raftpb::Snapshot,
    image: ReadView,
}

impl Outgoing {
    /// Takes a snapshot of the newest commit. To include everything applied so far, commit right before the call.
    ///
    /// # Errors
    /// Not fatal: the driver reports the send as failed, and Raft retries.
    pub fn take(backend: &Backend) -> Result<Outgoing, SendError> {
        let image = backend.view().committed();
        let (index, term) = image
            .applied()
            .filter(|(index, term)| index.0 > 0 && term.0 > 0)
            .ok_or(SendError::Empty)?;
        let state = cluster::load_cluster(&image)?;
        Ok(Outgoing {
            snapshot: DiskSnapshot::of(&state, index, term).snapshot,
            image,
        })
    }

    /// The snapshot that replaces the MsgSnap's placeholder: the metadata, and the v2 store's JSON, without which etcd
    /// 3.5 and 3.6 panic.
    pub fn snapshot(&self) -> &raftpb::Snapshot {
        &self.snapshot
    }

    /// Whether the snapshot's membership includes `member`. Raft ignores a snapshot that lacks its receiver, which
    /// happens if the receiver was removed, or its addition is not applied yet.
    pub fn is_for(&self, member: MemberId) -> bool {
        let conf_state = self.snapshot.metadata.as_ref().and_then(|metadata| metadata.conf_state.as_ref());
        conf_state.is_some_and(|state| state.voters.contains(&member.0) || state.learners.contains(&member.0))
    }

    pub fn view(&self) -> &ReadView {
        &self.image
    }

    /// The `context` of the MsgSnap for an image with this digest.
    pub fn context(digest: backend::Digest) -> Bytes {
        [DIGEST_PREFIX, &digest.0].concat().into()
    }

    /// Length of the database image, in bytes.
    pub fn image_size(&self) -> u64 {
        self.image.image_size()
    }
}

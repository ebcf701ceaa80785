//! Receives a snapshot from the leader: stores the image next to the database, verifies it, then delivers the MsgSnap.

use api::pb::raftpb;
use member::{DatabaseFile, Incoming, ReceiveError};
use wal::{ReceivedDatabase, SnapError};

use super::{Incarnation, Output, Stop, stop};

/// A MsgSnap with its database image.
pub(crate) struct Image {
    pub message: raftpb::Message,
    pub bytes: Vec<u8>,
}

const CHUNK_BYTES: usize = 16 << 10;

impl Incarnation {
    /// Receives a snapshot, and returns whether that succeeded. If `delivered_bytes` is less than the image's size, the
    /// connection breaks there.
    pub(crate) fn receive_snapshot(
        &mut self,
        image: Image,
        delivered_bytes: usize,
        out: &mut Output,
    ) -> Result<bool, Stop> {
        let incoming = Incoming::of(&image.message);
        let is_complete = delivered_bytes >= image.bytes.len();
        let delivered = &image.bytes[..delivered_bytes.min(image.bytes.len())];
        let accepted = match self.store_image(&incoming, delivered) {
            Ok(_) if !is_complete => {
                out.reached.push("a snapshot transfer was interrupted");
                return Ok(false);
            }
            stored => stored
                .map_err(ReceiveError::from)
                .and_then(|stored| incoming.accept(&self.database_file(), stored)),
        };
        match accepted {
            Ok(_) => {}
            Err(error) if error.is_fatal() => return Err(stop(error)),
            // A failed transfer is not fatal. The member stops only if the next disk call fails too.
            Err(error) if self.disk.exists(&self.config.snap_dir()).is_err() => return Err(stop(error)),
            Err(ReceiveError::Snap(_)) => return Ok(false),
            // Simulated links never alter data, so this image was corrupt at the sender.
            Err(error) => {
                out.rejection = Some(error.to_string());
                return Ok(false);
            }
        }
        self.receive_message(image.message, out)?;
        Ok(true)
    }

    fn store_image(&self, incoming: &Incoming, bytes: &[u8]) -> Result<ReceivedDatabase, SnapError> {
        let (snap_dir, index) = (self.config.snap_dir(), incoming.index().0);
        let mut file = ReceivedDatabase::begin(&self.disk, snap_dir, index, self.parts.ids.next())?;
        bytes.chunks(CHUNK_BYTES).try_for_each(|chunk| file.write(chunk))?;
        Ok(file)
    }

    fn database_file(&self) -> DatabaseFile {
        DatabaseFile {
            disk: self.disk.clone(),
            snap_dir: self.config.snap_dir(),
            options: backend::Options::default(),
        }
    }
}

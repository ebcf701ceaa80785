//! Receives a snapshot from the leader: stores the image next to the database, verifies it, then delivers the MsgSnap.

use api::pb::raftpb;
use member::database::DatabaseFile;
use member::snapshot::Incoming;

use super::{Incarnation, Output, Stop, stop};

/// A MsgSnap with its database image.
pub struct Image {
    pub message: raftpb::Message,
    pub bytes: Vec<u8>,
}

const CHUNK_BYTES: usize = 16 << 10;

impl Incarnation {
    /// Receives a snapshot, and returns whether that succeeded. If `delivered_bytes` is less than the image's size, the
    /// connection breaks there.
    pub fn receive_snapshot(&mut self, image: Image, delivered_bytes: usize, out: &mut Output) -> Result<bool, Stop> {
        let incoming = Incoming::of(&image.message);
        let is_complete = delivered_bytes >= image.bytes.len();
        let stored = self.store_image(&incoming, &image.bytes[..delivered_bytes.min(image.bytes.len())], is_complete);
        if let Err(error) = stored {
            // A failed transfer is not fatal. The member stops only if the next disk call fails too.
            let is_off = self.disk.exists(&self.config.snap_dir()).is_err();
            return if is_off { Err(error) } else { Ok(false) };
        }
        if !is_complete {
            out.reached.push("a snapshot transfer was interrupted");
            return Ok(false);
        }
        if let Err(Stop(reason)) = self.check_image(&incoming) {
            out.rejection = Some(reason);
            return Ok(false);
        }
        self.receive_message(image.message, out)?;
        Ok(true)
    }

    fn store_image(&self, incoming: &Incoming, bytes: &[u8], is_complete: bool) -> Result<(), Stop> {
        let (snap_dir, index) = (self.config.snap_dir(), incoming.index().0);
        let mut file =
            wal::ReceivedDatabase::begin(&self.disk, snap_dir, index, self.parts.ids.next()).map_err(stop)?;
        for chunk in bytes.chunks(CHUNK_BYTES) {
            file.write(chunk).map_err(stop)?;
        }
        if !is_complete {
            return Ok(());
        }
        file.finish().map(drop).map_err(stop)
    }

    /// Simulated links never alter data, so a complete image that fails this check was corrupt at the sender.
    fn check_image(&self, incoming: &Incoming) -> Result<(), Stop> {
        let file = DatabaseFile {
            disk: self.disk.clone(),
            snap_dir: self.config.snap_dir(),
            options: backend::Options::default(),
        };
        incoming.check(&file).map_err(|error| {
            let _ = self.disk.remove_file(&file.received(incoming.index().0));
            stop(error)
        })
    }
}

//! Streams a snapshot to a lagging member.

use std::io;
use std::sync::Arc;

use api::MemberId;
use api::pb::raftpb::Message;
use member::{Input, Outgoing, SendError, Urgency};
use telemetry::log::{self, field};

use crate::node::{Condition, Copies, DatabaseCopy, TransportSlot};
use crate::queues::{RaftCommand, RaftQueue};

/// The size of the chunks in which a snapshot is passed to the transport, which buffers a few of them.
const CHUNK_BYTES: u64 = 128 << 10;

/// Streams a snapshot to a lagging member.
#[derive(Clone)]
pub(crate) struct SnapshotSender {
    pub raft: Arc<RaftQueue>,
    pub transport: Arc<TransportSlot>,
    pub condition: Arc<Condition>,
    pub copies: Arc<Copies>,
}

impl SnapshotSender {
    /// Blocks until the transport has the whole image, or has begun to read it in parts.
    pub(super) fn run(&self, message: Message, taken: Result<Outgoing, SendError>) {
        let to = MemberId(message.to());
        let begun = taken
            .map_err(|error| error.to_string())
            .and_then(|outgoing| self.begin(message, &outgoing));
        match begun {
            // The transport detects the truncated stream, and reports the failure to Raft.
            Ok((copy, writer)) => match write_whole(&copy, &writer) {
                // The transport has failed, which it logs, or sends the parts instead.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                Err(error) => {
                    log::warn("sending a database snapshot was interrupted", &[field("error", error.to_string())])
                }
                Ok(()) => {}
            },
            Err(reason) => {
                let fields = [field("remote-peer-id", to.to_string()), field("error", reason)];
                log::warn("failed to send database snapshot", &fields);
                if self.condition.state().is_quarantined() {
                    let message =
                        "this leader is quarantined; a lagging voter gets its entries from the WAL, if that has them";
                    log::info(message, &fields[..1]);
                }
                self.raft.send(RaftCommand::Input(Input::SnapshotSent(to, false)));
            }
        }
    }

    fn begin(
        &self,
        mut message: Message,
        outgoing: &Outgoing,
    ) -> Result<(Arc<DatabaseCopy>, peer::ImageWriter), String> {
        // Raft drops a snapshot whose membership lacks the receiver. It was removed, or its addition is not applied
        // here yet.
        if !outgoing.is_for(MemberId(message.to())) {
            return Err("the receiver is not in the membership of the snapshot".to_owned());
        }
        self.raft.send(RaftCommand::Input(Input::SnapshotTaken(outgoing.image_size())));
        let copy = DatabaseCopy::new(&self.copies, outgoing.view(), Urgency::Hurried);
        let digest = copy.prepare_blocking().map_err(|status| status.message)?;
        let free = copy.run_blocking(|image| image.long_free_runs(member::PART_BYTES));
        let places = member::part_places(copy.size(), &free.map_err(|status| status.message)?);
        let transport = self.transport.get().ok_or("the peer transport has not started yet")?;
        (message.snapshot, message.context) = (Some(outgoing.snapshot().clone()), Some(Outgoing::context(digest)));
        let (writer, image) = peer::image(copy.size());
        let source = copy.clone();
        let image = image.with_parts(places.len(), move |number| {
            let place = &places[number];
            let mut bytes = vec![0; (place.end - place.start) as usize];
            source.read_blocking(place.start, &mut bytes)?;
            source.charge(|| member::encode_part(place.start, &bytes))
        });
        transport.send_snapshot(message, image);
        Ok((copy, writer))
    }
}

fn write_whole(copy: &DatabaseCopy, writer: &peer::ImageWriter) -> io::Result<()> {
    for at in (0..copy.size()).step_by(CHUNK_BYTES as usize) {
        let mut chunk = vec![0; CHUNK_BYTES.min(copy.size() - at) as usize];
        copy.read_blocking(at, &mut chunk)?;
        writer.blocking_write(chunk.into())?;
    }
    Ok(())
}

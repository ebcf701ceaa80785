//! Per-destination state: a `Peer` routes messages to its streams or its pipeline, and a `Remote` has only a pipeline.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use bytes::Bytes;
use tokio::sync::{Notify, watch};

use crate::direct_write::DirectWriter;
use crate::hooks::{Level, Value};
use crate::pipeline::Pipeline;
use crate::reader::Reader;
use crate::shared::{Shared, Task};
use crate::silence::FalseAlarms;
use crate::snapshot::SnapshotSender;
use crate::status::Status;
use crate::url::{PeerUrl, UrlPicker};
use crate::writer::{EnqueueError, StreamBody, StreamKind, StreamWriter};
use crate::{notes, probe};

/// A member of the cluster.
pub(crate) struct Peer {
    shared: Arc<Shared>,
    id: MemberId,
    urls: Arc<UrlPicker>,
    pub status: Arc<Status>,
    msgapp: Arc<StreamWriter>,
    message: Arc<StreamWriter>,
    pipeline: Pipeline,
    /// Each open stream from the peer holds a clone, if the peer accepts notes.
    note_streams: Arc<()>,
    path_check_due: Arc<Notify>,
    have_parts_failed: Arc<AtomicBool>,
    /// The highest term for which a snapshot transfer has begun.
    snapshot_term: watch::Sender<u64>,
    _tasks: [Task; 3],
}

impl Peer {
    pub(crate) fn start(shared: &Arc<Shared>, id: MemberId, urls: Vec<PeerUrl>) -> Peer {
        let urls = Arc::new(UrlPicker::new(urls));
        let status = Arc::new(Status::new(shared.clone(), id));
        let message = Arc::new(StreamWriter::new(StreamKind::Message));
        let (note_streams, pipeline) = (Arc::new(()), Pipeline::start(shared, id, &urls, &status));
        let replaced = pipeline.reset_signal();
        let reader = |kind| {
            let reader = Reader {
                shared: shared.clone(),
                peer: id,
                kind,
                urls: urls.clone(),
                status: status.clone(),
                inbound: message.clone(),
                note_streams: Arc::downgrade(&note_streams),
                replaced: replaced.clone(),
                false_alarms: FalseAlarms::default(),
            };
            Task::spawn(shared, reader.run())
        };
        let path_check_due = Arc::new(Notify::new());
        let probe = probe::run(shared.clone(), id, urls.clone(), path_check_due.clone(), replaced.subscribe());
        Peer {
            _tasks: [reader(StreamKind::MsgApp), reader(StreamKind::Message), Task::spawn(shared, probe)],
            path_check_due,
            have_parts_failed: Arc::default(),
            shared: shared.clone(),
            id,
            pipeline,
            note_streams,
            urls,
            status,
            msgapp: Arc::new(StreamWriter::new(StreamKind::MsgApp)),
            message,
            snapshot_term: watch::Sender::new(0),
        }
    }

    pub(crate) fn update(&self, urls: Vec<PeerUrl>) {
        self.urls.update(urls);
    }

    /// Queues a message, or drops it if the queue is full. Never blocks.
    pub(crate) fn send(&self, message: Message) {
        if let Err((message, channel)) = self.try_enqueue(message) {
            report_dropped(&self.shared, self.id, message, channel);
        }
    }

    /// If the chosen queue is full, returns the message and the queue's name.
    #[allow(clippy::result_large_err)] // returns the argument to the caller
    fn try_enqueue(&self, message: Message) -> Result<(), (Message, &'static str)> {
        let kind = message.r#type();
        let mut message = message;
        // A MsgSnap may be large, so it uses the pipeline, where it cannot block a stream.
        if kind != MessageType::MsgSnap {
            let appends = (kind == MessageType::MsgApp).then_some((&self.msgapp, StreamKind::MsgApp));
            for (stream_writer, stream) in appends.into_iter().chain([(&self.message, StreamKind::Message)]) {
                message = match stream_writer.try_enqueue(message) {
                    Ok(()) => return Ok(()),
                    Err(EnqueueError::Full(message)) => return Err((message, stream.log_name())),
                    Err(EnqueueError::Closed(message)) => message,
                }
            }
        }
        self.pipeline.try_enqueue(message).map_err(|message| (message, "pipeline"))
    }

    /// Sends a note on these streams, or else through the pipeline. Returns whether it was queued.
    pub(crate) fn send_note(&self, note: Bytes, streams: &[StreamKind]) -> bool {
        let message = notes::wrap(self.shared.id(), self.id, note);
        let mut is_queued = false;
        for stream in streams.iter().map(|kind| self.stream_writer(*kind)) {
            is_queued |= stream.try_enqueue(message.clone()).is_ok();
            stream.flush(&self.shared, self.id);
        }
        let is_alive = Arc::strong_count(&self.note_streams) > 1;
        is_queued || is_alive && !self.message.is_open() && self.pipeline.try_enqueue(message).is_ok()
    }

    pub(crate) fn check_path(&self) {
        self.path_check_due.notify_one();
    }

    /// Starts writing the messages that `send` queued on the streams.
    pub(crate) fn flush(&self) {
        self.msgapp.flush(&self.shared, self.id);
        self.message.flush(&self.shared, self.id);
    }

    /// Ends the transfers of earlier terms, because the peer would discard their snapshots.
    pub(crate) fn snapshot_sender(&self, term: u64) -> SnapshotSender {
        self.snapshot_term.send_modify(|highest| *highest = term.max(*highest));
        SnapshotSender {
            shared: self.shared.clone(),
            peer: self.id,
            urls: self.urls.clone(),
            status: self.status.clone(),
            have_parts_failed: self.have_parts_failed.clone(),
            highest_term: self.snapshot_term.subscribe(),
        }
    }

    pub(crate) fn attach(
        &self,
        kind: StreamKind,
        direct_writer: Option<DirectWriter>,
        accepts_notes: bool,
    ) -> StreamBody {
        self.stream_writer(kind)
            .attach(&self.shared, self.id, &self.status, direct_writer, accepts_notes)
    }

    /// Whether the peer has a connection open for this outgoing stream.
    pub(crate) fn is_attached(&self, kind: StreamKind) -> bool {
        self.stream_writer(kind).is_open()
    }

    fn stream_writer(&self, kind: StreamKind) -> &Arc<StreamWriter> {
        match kind {
            StreamKind::MsgApp => &self.msgapp,
            StreamKind::Message => &self.message,
        }
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.msgapp.close();
        self.message.close();
    }
}

/// A sender that is not in this member's view of the membership. It can be reached only through the pipeline.
pub(crate) struct Remote {
    shared: Arc<Shared>,
    id: MemberId,
    pipeline: Pipeline,
}

impl Remote {
    pub(crate) fn start(shared: &Arc<Shared>, id: MemberId, urls: Vec<PeerUrl>) -> Remote {
        let urls = Arc::new(UrlPicker::new(urls));
        let status = Arc::new(Status::new(shared.clone(), id));
        Remote {
            shared: shared.clone(),
            id,
            pipeline: Pipeline::start(shared, id, &urls, &status),
        }
    }

    pub(crate) fn send(&self, message: Message) {
        if let Err(message) = self.pipeline.try_enqueue(message) {
            report_dropped(&self.shared, self.id, message, "pipeline");
        }
    }
}

fn report_dropped(shared: &Shared, peer: MemberId, message: Message, channel: &str) {
    let kind = message.r#type();
    shared.report_unsent(peer, message);
    if kind == MessageType::MsgSnap {
        shared.host.report_snapshot(peer, false);
    }
    shared.metrics.sent_failure(peer);
    if shared.log.is_on(Level::Warn) {
        let fields = [
            ("message-type", Value::from(kind.as_str_name())),
            ("remote-peer-id", peer.into()),
            ("remote-peer-name", channel.into()),
        ];
        let message = "dropped internal Raft message since sending buffer is full";
        shared.log(Level::Warn, message, &fields);
    }
}

//! Implements `peer::Host`: passes the peers' messages, failures and snapshots to the member.

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::Bytes;
use member::{DatabaseFile, Incoming, Input, write_part};
use parking_lot::Mutex;
use peer::{BoxFuture, Host, ImageReader, PeerUrl, RECEIVE_QUEUE, Refusal, StreamVerdict};
use telemetry::log;
use tokio::sync::{Notify, mpsc};
use world::{DynDisk, KillTimer};

use crate::node::Node;
use crate::peers::first_contact::Gate;
use crate::peers::removal::{ReceptionReport, RemovalMonitor};
use crate::peers::succession::Succession;
use crate::queues::Batch;
use crate::threads::{InlineApplier, RaftCommand};

/// The transport's access to the member.
pub(crate) struct MemberHost {
    pub node: Arc<Node>,
    pub disk: DynDisk,
    pub snap_dir: PathBuf,
    pub removal: Arc<RemovalMonitor>,
    pub succession: Arc<Succession>,
    pub(crate) inbound: Inbound,
    pub(crate) first_contact: Arc<Gate>,
}

/// The inputs from peers that the replicator has not been stepped with yet.
#[derive(Default)]
pub(crate) struct Inbound {
    batch: Mutex<Option<Batch<RaftCommand>>>,
    arrived: Notify,
}

impl MemberHost {
    pub(super) fn queue(&self, input: Input) {
        let mut batch = self.inbound.batch.lock();
        batch.get_or_insert_with(|| self.node.raft.batch()).push(RaftCommand::Input(input));
        self.inbound.arrived.notify_one();
    }

    fn enqueue(&self, message: Message) -> Result<(), Refusal> {
        if self.node.condition.is_silent() {
            return Ok(());
        }
        if self.node.raft.waiting() >= RECEIVE_QUEUE {
            return Err(Refusal::Full);
        }
        let Some(message) = self.first_contact.pass(message) else {
            return Ok(());
        };
        self.queue(Input::FromPeer(Box::new(message)));
        Ok(())
    }

    /// Runs on the peers thread after the reader tasks have queued all available messages, so that these form one
    /// batch. It steps an idle replicator in place, which saves waking another thread.
    pub(super) async fn flush_inbound(self: Arc<Self>) {
        let inline = InlineApplier::new(&self.node);
        loop {
            self.inbound.arrived.notified().await;
            let batch = self.inbound.batch.lock().take();
            inline.step_and_apply(|| drop(batch));
        }
    }
}

impl Host for MemberHost {
    fn process(&self, message: Message) -> Result<(), Refusal> {
        self.enqueue(message)
    }

    /// The replicator never blocks, even without a leader, so proposals need no separate queue.
    fn propose(&self, message: Message) -> Result<(), Refusal> {
        self.enqueue(message)
    }

    fn is_removed(&self, id: MemberId) -> bool {
        // etcd exits on one such claim.
        self.node.cluster.is_removed(id) && !self.node.cluster.is_shadow()
    }

    fn is_stranger(&self, id: MemberId, peer_urls: &str) -> bool {
        self.succession.note_stranger(&self.node.local, id, peer_urls)
    }

    fn report_unreachable(&self, id: MemberId) {
        self.node.raft.send(RaftCommand::Input(Input::PeerUnreachable(id)));
    }

    fn report_gone(&self, id: MemberId) {
        self.node.raft.send(RaftCommand::Input(Input::PeerGone(id)));
    }

    fn note(&self, from: MemberId, note: Bytes) {
        super::notes::receive(self, from, note);
    }

    fn path_checked(&self, peer: MemberId, accepts_notes: bool) {
        self.queue(Input::PathChecked(peer, accepts_notes));
    }

    fn unsent(&self, proposal: Message) {
        self.node.raft.send(RaftCommand::Input(Input::Unsent(Box::new(proposal))));
    }

    fn report_snapshot(&self, id: MemberId, arrived: bool) {
        self.node.raft.send(RaftCommand::Input(Input::SnapshotSent(id, arrived)));
    }

    fn received(&self, peer: MemberId, at: &PeerUrl, reception: StreamVerdict) {
        let had_leader = self.node.progress.leader_seen_at().is_some();
        self.removal.note(
            peer,
            at,
            ReceptionReport {
                reception,
                led: had_leader,
            },
        );
    }

    fn receive_snapshot<'a>(&'a self, message: &'a Message, image: ImageReader) -> BoxFuture<'a, io::Result<u64>> {
        Box::pin(async move {
            tokio::select! {
                saved = self.save_snapshot(Incoming::of(message), image) => saved,
                Err(error) = die_if_frozen(), if self.node.cluster.is_shadow() => Err(self.give_up(error)),
            }
        })
    }
}

/// The maximum number of received snapshot chunks that wait for the disk.
const MAX_QUEUED_CHUNKS: usize = 8;
/// How long a shadow's disk, or its whole process, may stall during a snapshot. etcd has no limit, and reuses no page of
/// its database meanwhile.
const SHADOW_STALL_LIMIT: Duration = Duration::from_secs(20);

/// A frozen process cannot close its connection, so the kernel has to end it.
async fn die_if_frozen() -> io::Result<Infallible> {
    let message = "this shadow receives a snapshot, and is killed if it freezes meanwhile, to release the sender";
    log::info(message, &[log::field("limit", SHADOW_STALL_LIMIT)]);
    let mut timer = KillTimer::new()?;
    loop {
        timer.restart(SHADOW_STALL_LIMIT)?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

impl MemberHost {
    /// Writes the received database to the snap directory, and verifies it before Raft sees the message.
    async fn save_snapshot(&self, incoming: Incoming, mut image: ImageReader) -> io::Result<u64> {
        let (sender, mut chunks) = mpsc::channel::<Option<Bytes>>(MAX_QUEUED_CHUNKS);
        let database = DatabaseFile {
            disk: self.disk.clone(),
            snap_dir: self.snap_dir.clone(),
            options: backend::Options::default(),
        };
        let (index, number) = (incoming.index().0, self.node.ids.next());
        let (metrics, started) = (self.node.metrics.clone(), Instant::now());
        let size_if_in_parts = image.size_if_in_parts();
        let writing = tokio::task::spawn_blocking(move || -> io::Result<u64> {
            let mut file = wal::ReceivedDatabase::begin(&database.disk, database.snap_dir.clone(), index, number)
                .map_err(io::Error::other)?;
            loop {
                match chunks.blocking_recv() {
                    Some(Some(chunk)) => match size_if_in_parts {
                        Some(size) => write_part(&mut file, size, &chunk)?,
                        None => file.write(&chunk).map_err(io::Error::other)?,
                    },
                    Some(None) => {
                        file.extend_to(size_if_in_parts.unwrap_or(0)).map_err(io::Error::other)?;
                        let written = Instant::now();
                        file.sync().map_err(io::Error::other)?;
                        metrics.snap_db_fsync_duration_seconds.observe_duration(written.elapsed());
                        metrics.snap_db_save_total_duration_seconds.observe_duration(started.elapsed());
                        return incoming.accept(&database, file).map_err(|error| {
                            if error.is_fatal() {
                                log::fatal("failed to save a received snapshot", &[log::error_field(&error)]);
                            }
                            io::Error::other(error)
                        });
                    }
                    // The stream ended without its end marker, so the file is incomplete.
                    None => return Err(io::ErrorKind::UnexpectedEof.into()),
                }
            }
        });
        let mut read_error = None;
        let stall_limit = if self.node.cluster.is_shadow() {
            SHADOW_STALL_LIMIT
        } else {
            Duration::MAX
        };
        while let Some(chunk) = image.chunk().await {
            match chunk {
                Ok(chunk) => {
                    match tokio::time::timeout(stall_limit, sender.send(Some(chunk))).await {
                        Ok(Ok(())) => {}
                        // The writer has failed. Its error is returned below.
                        Ok(Err(_)) => break,
                        Err(_) => {
                            return Err(self.give_up(io::Error::new(io::ErrorKind::TimedOut, "the disk is stalled")));
                        }
                    }
                }
                Err(error) => {
                    read_error = Some(error);
                    break;
                }
            }
        }
        if read_error.is_none() {
            let _ = sender.send(None).await;
        }
        drop(sender);
        let written = writing.await.map_err(io::Error::other)?;
        match read_error {
            Some(error) => Err(error),
            None => written.map_err(|error| self.give_up(error)),
        }
    }

    /// Silences a shadow that cannot store a snapshot.
    fn give_up(&self, error: io::Error) -> io::Error {
        if self.node.cluster.is_shadow() {
            let message =
                "this shadow cannot store the leader's snapshot, and ignores the cluster until it is restarted";
            log::error(message, &[log::error_field(&error)]);
            self.node.condition.fall_silent();
        }
        error
    }
}

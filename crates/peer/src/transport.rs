//! The set of peers and remotes, and the entry point for sending to them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use api::MemberId;
use api::pb::raftpb::Message;
use bytes::Bytes;
use parking_lot::RwLock;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::direct_write::DirectWriter;
use crate::hooks::{Connect, Host, Level, Log, Metrics, Value};
use crate::parts::Transfers;
use crate::peers::{Peer, Remote};
use crate::shared::{Config, ConfigError, Shared};
use crate::snapshot::{Image, SNAPSHOTS_IN_FLIGHT};
use crate::url::{UrlError, parse_all};
use crate::writer::{StreamBody, StreamKind};

/// Maximum number of remotes. Incoming requests add them, so they need a bound.
const REMOTES_LIMIT: usize = 128;

/// One member's transport to its peers. Clones share the same state.
#[derive(Clone)]
pub struct Transport {
    pub(crate) shared: Arc<Shared>,
    members: Arc<RwLock<Members>>,
    snapshots: Arc<Semaphore>,
    pub(crate) transfers: Arc<Transfers>,
}

#[derive(Default)]
struct Members {
    peers: HashMap<u64, Peer>,
    remotes: HashMap<u64, Remote>,
    /// Once set, no peer or remote can be added.
    stopped: bool,
}

impl Transport {
    /// Creates a transport without peers, whose tasks run on `runtime`.
    ///
    /// # Errors
    /// A version is malformed, or a URL is not a valid header value.
    pub fn new(
        config: Config,
        host: Arc<dyn Host>,
        connector: Arc<dyn Connect>,
        metrics: Arc<dyn Metrics>,
        log: Arc<dyn Log>,
        runtime: Handle,
    ) -> Result<Transport, ConfigError> {
        Ok(Transport {
            shared: Arc::new(Shared::new(config, host, connector, metrics, log, runtime)?),
            members: Arc::default(),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_IN_FLIGHT)),
            transfers: Arc::default(),
        })
    }

    /// The number that identifies this process incarnation ([`Config::life`]).
    pub fn incarnation(&self) -> u64 {
        self.shared.config.life
    }

    /// Adds a peer and starts dialing it. Does nothing if it already exists.
    ///
    /// # Errors
    /// `urls` is empty, or has an invalid URL.
    pub fn add_peer(&self, id: MemberId, urls: &[String]) -> Result<(), UrlError> {
        let urls = parse_all(urls)?;
        let mut members = self.members.write();
        if members.stopped || members.peers.contains_key(&id.0) || id == self.shared.id() {
            return Ok(());
        }
        let remote = members.remotes.remove(&id.0);
        members.peers.insert(id.0, Peer::start(&self.shared, id, urls));
        drop(members);
        drop(remote);
        self.shared.log(Level::Info, "added remote peer", &[("remote-peer-id", id.into())]);
        Ok(())
    }

    /// Adds a remote: a sender that is not a known member, but must be able to get responses.
    ///
    /// # Errors
    /// `urls` is empty, or has an invalid URL.
    pub(crate) fn add_remote(&self, id: MemberId, urls: &[String]) -> Result<(), UrlError> {
        let urls = parse_all(urls)?;
        let mut members = self.members.write();
        // A peer has its own pipeline, so it needs no remote.
        let known = members.peers.contains_key(&id.0) || members.remotes.contains_key(&id.0);
        if members.stopped || known || id == self.shared.id() || members.remotes.len() >= REMOTES_LIMIT {
            return Ok(());
        }
        members.remotes.insert(id.0, Remote::start(&self.shared, id, urls));
        drop(members);
        self.shared
            .log(Level::Info, "added new remote peer", &[("remote-peer-id", id.into())]);
        Ok(())
    }

    /// Replaces a peer's URLs. Open streams are unaffected.
    ///
    /// # Errors
    /// `urls` is empty, or has an invalid URL.
    pub fn update_peer(&self, id: MemberId, urls: &[String]) -> Result<(), UrlError> {
        let urls = parse_all(urls)?;
        if let Some(peer) = self.members.read().peers.get(&id.0) {
            peer.update(urls);
            self.shared
                .log(Level::Info, "updated remote peer", &[("remote-peer-id", id.into())]);
        }
        Ok(())
    }

    /// Removes a peer or remote. Messages already queued on its streams are still sent, if it keeps reading.
    pub fn remove_peer(&self, id: MemberId) {
        let mut members = self.members.write();
        let removed = (members.peers.remove(&id.0), members.remotes.remove(&id.0));
        drop(members);
        if removed.0.is_some() {
            self.shared
                .log(Level::Info, "removed remote peer", &[("remote-peer-id", id.into())]);
        }
    }

    /// Removes all peers and remotes. They can be added again.
    pub fn remove_all(&self) {
        let mut members = self.members.write();
        let all = (std::mem::take(&mut members.peers), std::mem::take(&mut members.remotes));
        drop(members);
        drop(all);
    }

    /// Stops permanently. Later stream requests are rejected as from an unknown sender.
    pub fn stop(&self) {
        self.members.write().stopped = true;
        self.transfers.abandon(u64::MAX);
        self.remove_all();
    }

    /// Queues a batch of Raft messages. Never blocks: if a queue is full, the message is dropped and its peer is
    /// reported unreachable.
    pub fn send(&self, messages: Vec<Message>) {
        let members = self.members.read();
        for message in messages {
            let to = message.to();
            if to == 0 || self.shared.host.is_removed(MemberId(to)) {
                continue;
            }
            if let Some(peer) = members.peers.get(&to) {
                peer.send(message);
            } else if let Some(remote) = members.remotes.get(&to) {
                remote.send(message);
            } else if self.shared.log.is_on(Level::Debug) {
                let fields = [
                    ("message-type", Value::from(message.r#type().as_str_name())),
                    ("unknown-target-peer-id", MemberId(to).into()),
                ];
                let text = "ignored message send request; unknown remote peer target";
                self.shared.log(Level::Debug, text, &fields);
            }
        }
        members.peers.values().for_each(Peer::flush);
    }

    /// Sends a note to one peer, at most once. Returns false if it certainly cannot arrive.
    pub fn send_note(&self, to: MemberId, note: Bytes) -> bool {
        let members = self.members.read();
        members
            .peers
            .get(&to.0)
            .is_some_and(|peer| peer.send_note(note, &[StreamKind::Message]))
    }

    /// Sends a note to every peer, on both streams. A large message can block one, but rarely both. Once a stream has
    /// carried a note, the peer expects one every half election timeout, and otherwise replaces the stream.
    pub fn broadcast_note(&self, note: &Bytes) {
        for peer in self.members.read().peers.values() {
            peer.send_note(note.clone(), &[StreamKind::Message, StreamKind::MsgApp]);
        }
    }

    /// Starts a path check to every peer. [`Host::path_checked`] reports those that pass.
    pub fn check_paths(&self) {
        self.members.read().peers.values().for_each(Peer::check_path);
    }

    /// Sends a MsgSnap and its image in the background, and reports the outcome through [`Host::report_snapshot`].
    /// Fails at once if the peer is unknown, or [`SNAPSHOTS_IN_FLIGHT`] transfers are running. Transfers of earlier terms to
    /// that peer fail.
    pub fn send_snapshot(&self, message: Message, image: Image) {
        let to = MemberId(message.to());
        let sender = self
            .members
            .read()
            .peers
            .get(&to.0)
            .map(|peer| peer.snapshot_sender(message.term()));
        let permit = self.snapshots.clone().try_acquire_owned();
        match (sender, permit) {
            (Some(sender), Ok(permit)) => {
                self.shared.runtime.spawn(async move {
                    sender.run(message, image).await;
                    drop(permit);
                });
            }
            (sender, _) => {
                let reason = if sender.is_none() {
                    "member not found"
                } else {
                    "too many snapshots in flight"
                };
                let fields = [("remote-peer-id", Value::from(to)), ("error", reason.into())];
                self.shared.log(Level::Warn, "failed to send database snapshot", &fields);
                self.shared.host.report_snapshot(to, false);
            }
        }
    }

    /// When the peer last became active; `None` if it is inactive or unknown.
    pub fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.members.read().peers.get(&id.0)?.status.active_since()
    }

    /// The number of active peers.
    pub fn active_peers(&self) -> usize {
        let members = self.members.read();
        members.peers.values().filter(|peer| peer.status.active_since().is_some()).count()
    }

    /// The IDs of all peers, in ascending order.
    pub fn peers(&self) -> Vec<MemberId> {
        let mut ids: Vec<MemberId> = self.members.read().peers.keys().copied().map(MemberId).collect();
        ids.sort_unstable();
        ids
    }

    /// Whether the peer has a connection open for this outgoing stream.
    pub fn is_attached(&self, id: MemberId, kind: StreamKind) -> bool {
        self.members.read().peers.get(&id.0).is_some_and(|peer| peer.is_attached(kind))
    }

    /// Creates the response body for a peer's stream request; `None` if the peer is unknown.
    pub(crate) fn attach(
        &self,
        id: MemberId,
        kind: StreamKind,
        direct_writer: Option<DirectWriter>,
        accepts_notes: bool,
    ) -> Option<StreamBody> {
        self.members
            .read()
            .peers
            .get(&id.0)
            .map(|peer| peer.attach(kind, direct_writer, accepts_notes))
    }

    pub(crate) fn is_peer(&self, id: MemberId) -> bool {
        self.members.read().peers.contains_key(&id.0)
    }
}

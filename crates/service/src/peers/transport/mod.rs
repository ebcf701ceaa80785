//! Connects the Raft transport (`peer`) to the member, and runs the peer listeners.
//!
//! Outgoing messages are effects of the replicator, and incoming ones are its inputs. This module does not interpret
//! them.

mod host;
mod listen;
mod logger;
mod metrics;
mod notes;

use std::io;
use std::sync::Arc;

use compat::url;
use config::Config;
use net::Dialler;
use peer::{BoxFuture, Connect, Io, PeerUrl, Timing, Transport};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::node::TransportSlot;

pub(crate) use host::Inbound;
pub(crate) use host::MemberHost;
pub(crate) use listen::{PeerListenerConfig, listen};

/// Dials peers with this member's certificates.
struct Connector(Arc<Dialler>);

impl Connect for Connector {
    fn connect<'a>(&'a self, to: &'a PeerUrl) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            let url = url::parse(&to.to_string()).map_err(io::Error::other)?;
            // The transport logs this error, so it gets the TLS wording that operators know from etcd.
            let stream = self.0.dial(&url).await;
            let stream = stream.map_err(|error| io::Error::new(error.kind(), net::failure_reason(&error)))?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }
}

/// A member's Raft transport, with the thread that runs all its connections. Dropping it stops both.
pub(crate) struct PeerTransport {
    slot: Arc<TransportSlot>,
    raft: Transport,
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl PeerTransport {
    /// Starts the transport without peers, and attaches it to the host's node.
    ///
    /// # Errors
    /// The thread cannot start, or the member's URLs cannot be sent to peers.
    pub(crate) fn start(host: MemberHost, config: &Config, incarnation: u64) -> io::Result<PeerTransport> {
        let thread_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let runtime = thread_runtime.handle().clone();
        let (_stop, stopped) = oneshot::channel::<()>();
        ::host::spawn_thread("peers", move || {
            world::cold::mark_event_loop();
            drop(thread_runtime.block_on(stopped));
        })?;
        let node = host.node.clone();
        let peer_config = peer::Config {
            id: node.member_id,
            cluster: node.cluster_id,
            birth: node.birth,
            life: incarnation,
            urls: config.initial_advertise_peer_urls.iter().map(url::Url::to_string).collect(),
            version: api::SERVER_VERSION.to_owned(),
            min_cluster_version: api::MIN_CLUSTER_VERSION.to_owned(),
            timing: Timing::for_election(config.election()),
        };
        let metrics = Arc::new(metrics::TransportMetrics::new(
            node.local.clone(),
            node.raft.clone(),
            config.initial_election_tick_advance,
        ));
        let host = Arc::new(host);
        runtime.spawn(host.clone().flush_inbound());
        let connector = Arc::new(Connector(node.peers.dialler().clone()));
        let raft = Transport::new(
            peer_config,
            host,
            connector,
            metrics,
            Arc::new(logger::TransportLogger),
            runtime.clone(),
        );
        let raft = raft.map_err(io::Error::other)?;
        node.transport.set(Some(raft.clone()));
        notes::connect_relay(&node);
        Ok(PeerTransport {
            slot: node.transport.clone(),
            raft,
            runtime,
            _stop,
        })
    }

    pub(crate) fn raft(&self) -> &Transport {
        &self.raft
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

impl Drop for PeerTransport {
    fn drop(&mut self) {
        self.raft.stop();
        self.slot.set(None);
    }
}

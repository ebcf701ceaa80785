//! The transport's metrics, under etcd's names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use member::Input;
use parking_lot::RwLock;
use recorder::EventKind;
use telemetry::metrics::{Counter, Histogram};

use crate::node::Local;
use crate::queues::RaftQueue;
use crate::threads::RaftCommand;

/// The frequently updated series of one peer.
struct PeerSeries {
    sent_bytes: Arc<Counter>,
    received_bytes: Arc<Counter>,
    round_trip: Arc<Histogram>,
}

pub(super) struct TransportMetrics {
    local: Arc<Local>,
    raft: Arc<RaftQueue>,
    /// `--initial-election-tick-advance`: the first connected peer shortens the wait for an election.
    advance_election_ticks: bool,
    peers: RwLock<BTreeMap<u64, Arc<PeerSeries>>>,
}

impl TransportMetrics {
    pub(crate) fn new(local: Arc<Local>, raft: Arc<RaftQueue>, advance_election_ticks: bool) -> TransportMetrics {
        TransportMetrics {
            local,
            raft,
            advance_election_ticks,
            peers: RwLock::default(),
        }
    }

    /// Caches the series, to avoid a lookup by label for each message.
    fn peer(&self, id: MemberId) -> Arc<PeerSeries> {
        if let Some(known) = self.peers.read().get(&id.0) {
            return known.clone();
        }
        let metrics = &self.local.metrics;
        let label = id.to_string();
        let peer = Arc::new(PeerSeries {
            sent_bytes: metrics.network_peer_sent_bytes_total.with(&[&label]),
            received_bytes: metrics.network_peer_received_bytes_total.with(&[&label]),
            round_trip: metrics.network_peer_round_trip_time_seconds.with(&[&label]),
        });
        self.peers.write().insert(id.0, peer.clone());
        peer
    }
}

impl peer::Metrics for TransportMetrics {
    fn sent_bytes(&self, to: MemberId, bytes: u64) {
        self.peer(to).sent_bytes.add(bytes);
    }

    fn received_bytes(&self, from: MemberId, bytes: u64) {
        self.peer(from).received_bytes.add(bytes);
    }

    fn sent_failure(&self, to: MemberId) {
        self.local.metrics.network_peer_sent_failures_total.with(&[&to.to_string()]).inc();
    }

    fn received_failure(&self, from: &str) {
        self.local.metrics.network_peer_received_failures_total.with(&[from]).inc();
    }

    fn round_trip(&self, to: MemberId, time: Duration) {
        self.peer(to).round_trip.observe_duration(time);
        self.local.recorder.cluster.probed(to, Ok(time));
    }

    fn probe_failed(&self, to: MemberId, error: &str) {
        self.local.recorder.cluster.probed(to, Err(error));
    }

    fn dialled(&self, to: MemberId, error: Option<&str>) {
        self.local.recorder.cluster.dialled(to, error);
    }

    fn peer_active(&self, remote: MemberId, active: bool) {
        let labels = [&*self.local.member_id.to_string(), &*remote.to_string()];
        let metrics = &self.local.metrics;
        metrics.network_active_peers.with(&labels).add(if active { 1 } else { -1 });
        self.local
            .record_event(if active { EventKind::PeerConnected } else { EventKind::PeerLost }, labels[1]);
        if !active {
            metrics.network_disconnected_peers_total.with(&labels).inc();
        } else if self.advance_election_ticks {
            // Only queues the input: the transport may hold its locks, so the replicator must not be stepped here.
            self.raft.send(RaftCommand::Input(Input::PeerActive));
        }
    }

    fn snapshot_send_started(&self, to: MemberId) {
        self.local
            .metrics
            .network_snapshot_send_inflights_total
            .with(&[&to.to_string()])
            .add(1);
    }

    fn snapshot_send_ended(&self, to: MemberId, took: Option<Duration>) {
        let (metrics, to) = (&self.local.metrics, to.to_string());
        metrics.network_snapshot_send_inflights_total.with(&[&to]).add(-1);
        match took {
            Some(took) => {
                metrics.network_snapshot_send_success.with(&[&to]).inc();
                metrics
                    .network_snapshot_send_total_duration_seconds
                    .with(&[&to])
                    .observe_duration(took);
            }
            None => metrics.network_snapshot_send_failures.with(&[&to]).inc(),
        }
    }

    fn snapshot_receive_started(&self, from: MemberId) {
        let from = from.to_string();
        self.local.metrics.network_snapshot_receive_inflights_total.with(&[&from]).add(1);
    }

    fn snapshot_receive_ended(&self, from: MemberId, took: Option<Duration>) {
        let (metrics, from) = (&self.local.metrics, from.to_string());
        metrics.network_snapshot_receive_inflights_total.with(&[&from]).add(-1);
        if let Some(took) = took {
            metrics.network_snapshot_receive_success.with(&[&from]).inc();
            metrics
                .network_snapshot_receive_total_duration_seconds
                .with(&[&from])
                .observe_duration(took);
        }
    }

    fn snapshot_receive_failure(&self, from: &str) {
        self.local.metrics.network_snapshot_receive_failures.with(&[from]).inc();
    }
}

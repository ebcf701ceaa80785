//! Drives `lifecycle::removal`: probes the addresses at which this member is rejected, and logs which process responds
//! there.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::MemberId;
use lifecycle::{Address, PROBE_INTERVAL, Probe, ProbeKind, ProbeResult, Reception, RemovalDetector, RemovalStep};
use member::Member;
use net::CallError;
use parking_lot::Mutex;
use peer::PeerUrl;
use telemetry::log::{self, field};
use tokio::sync::Notify;

use super::succession::Succession;
use crate::node::{Departure, Local};
use crate::peer_client::{LocalIdentity, PeerIdentity, Peers};

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// etcd's message, which operators search for.
pub(super) const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Whether a peer accepted or rejected this member's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReceptionReport {
    pub reception: peer::StreamVerdict,
    /// This member had seen a leader before that connection.
    pub led: bool,
}

/// The detector, shared by the transport and [`watch`].
#[derive(Default)]
pub(crate) struct RemovalMonitor {
    /// See [`lifecycle::stranger_advice`].
    pub stranger_advice: OnceLock<String>,
    detector: Mutex<RemovalDetector>,
    changed: Notify,
    /// The same signal, for the search for a successor.
    suspects_changed: Notify,
}

impl RemovalMonitor {
    /// Records a peer's response to this member's connection, and wakes [`watch`] if that changes anything.
    pub(crate) fn note(&self, peer: MemberId, at: &PeerUrl, observed: ReceptionReport) {
        let reception = match observed.reception {
            peer::StreamVerdict::Welcome => Reception::Accepted,
            peer::StreamVerdict::Stranger => Reception::Unknown,
            peer::StreamVerdict::Removed => Reception::Removed,
        };
        if self.detector.lock().observe((peer, at.to_string()), reception, observed.led) {
            self.changed.notify_one();
            self.suspects_changed.notify_one();
        }
    }
}

/// Completes when this member was removed, or when a recovered voter has succeeded its cluster.
pub(crate) async fn watch(
    succession: Arc<Succession>,
    monitor: Arc<RemovalMonitor>,
    local: Arc<Local>,
    peers: Peers,
    departure: Arc<Departure>,
    incarnation: u64,
) {
    let suspects = || succession.observer(&local).suspects(&monitor.detector.lock());
    let search = async {
        loop {
            if let Some(successor) = succession.find(&local, &peers, suspects()).await {
                return successor;
            }
            // A membership change makes a suspect too, and sends no signal.
            let _ = tokio::time::timeout(PROBE_INTERVAL, monitor.suspects_changed.notified()).await;
        }
    };
    tokio::select! {
        successor = search => succession.yield_to(&local, successor).await,
        claimants = claimants(&monitor, &local, &peers, incarnation) => {
            // A forced member's claim can be accepted first. This member must stay down then too.
            let mut suspects = suspects();
            suspects.retain(|suspect| claimants.contains(&suspect.address));
            match succession.find(&local, &peers, suspects).await {
                Some(successor) => succession.yield_to(&local, successor).await,
                None => log_removal(&local, &claimants),
            }
        }
    }
    departure.mark_removed();
}

/// Completes with the members that have removed this one.
async fn claimants(monitor: &RemovalMonitor, local: &Local, peers: &Peers, incarnation: u64) -> Vec<Address> {
    let identity = LocalIdentity {
        cluster: local.cluster_id,
        birth: local.birth,
        id: local.member_id,
        life: incarnation,
    };
    loop {
        let members = local.cluster.members();
        let step = monitor.detector.lock().step(local.now(), &members, local.progress.leader() != 0);
        match step {
            RemovalStep::Probe(probe) => {
                let result = run_probe(monitor, local, peers, identity, &probe)
                    .await
                    .unwrap_or(ProbeResult::Inconclusive);
                monitor.detector.lock().probed(local.now(), &probe, result);
            }
            RemovalStep::Wait(Some(time)) => tokio::time::sleep(time).await,
            RemovalStep::Wait(None) => monitor.changed.notified().await,
            RemovalStep::Stop(claimants) => return claimants,
        }
    }
}

fn log_removal(local: &Local, claimants: &[Address]) {
    let by: Vec<String> = claimants.iter().map(|(id, url)| format!("{id} at {url}")).collect();
    let advice = "its data is unchanged: keep it until you are sure that the other members have all of it. To rejoin, \
                  move its data directory and the files in any --wal-dir aside, and add the member again, which \
                  --auto-join does at its next start. Only to continue with this data instead, stop the members that \
                  removed this one, then restart it";
    log::error(
        REMOVED,
        &[
            field("local-member-id", local.member_id.to_string()),
            field("removed-by", by.join(", ")),
            field("advice", advice),
        ],
    );
}

async fn run_probe(
    monitor: &RemovalMonitor,
    local: &Local,
    peers: &Peers,
    own: LocalIdentity,
    probe: &Probe,
) -> Option<ProbeResult> {
    let url = &probe.address.1;
    let holds = match probe.question {
        ProbeKind::Identity => {
            let identity = peers.identify(url, own, PROBE_TIMEOUT).await.ok()?;
            if probe.reception != Reception::Removed && identity.is_nameless() {
                return None;
            }
            log_responder(monitor, &local.cluster.members(), probe, &identity);
            return Some(ProbeResult::Identity(if let PeerIdentity::Member(member) = identity {
                Some(member.id())
            } else {
                None
            }));
        }
        // This endpoint does a linearizable read.
        ProbeKind::Serves => peers.downgrade_enabled(url, PROBE_TIMEOUT).await.is_ok(),
        ProbeKind::HasAllData => has_all_data(local, peers, url).await?,
    };
    Some(if holds { ProbeResult::Yes } else { ProbeResult::No })
}

/// Logs which process responds at an address, unless it is the expected member and claims no removal.
fn log_responder(monitor: &RemovalMonitor, members: &[Member], probe: &Probe, identity: &PeerIdentity) {
    let ((id, url), reception) = (&probe.address, probe.reception);
    let name = members.iter().find(|member| member.id() == *id).map_or("", |member| &member.name);
    let fields = [
        field("remote-peer-id", id.to_string()),
        field("remote-peer-name", name),
        field("address", url),
        field("answered-by", identity.to_string()),
    ];
    let is_expected = matches!(identity, PeerIdentity::Member(member) if member.id() == *id);
    let (text, advice) = match (reception, is_expected) {
        (Reception::Removed, _) => (
            "a peer claims that this member was removed from the cluster",
            "this member continues unless other peers confirm it, or that peer proves to be a voter that was \
             recovered with --force-new-cluster",
        ),
        // It will know this member as soon as it has caught up.
        (_, true) => return,
        _ if let (PeerIdentity::Foreign(_), Some(advice)) = (identity, monitor.stranger_advice.get()) => {
            ("another process responds at a member's peer URL", advice.as_str())
        }
        (_, false) => (
            "another process responds at a member's peer URL",
            "compare the peer URLs in `etcdctl member list` with each member's listen URLs and data directory; fix a \
             URL with `etcdctl member update`, or remove a member that never started with `etcdctl member remove`",
        ),
    };
    log::warn(text, &[&fields[..], &[field("advice", advice)]].concat());
}

/// Whether the member at `url` has the same KV hash up to this member's current revision; `None` if that cannot be
/// determined now.
async fn has_all_data(local: &Local, peers: &Peers, url: &str) -> Option<bool> {
    let store = local.store.clone();
    let own = tokio::task::spawn_blocking(move || store.hash_kv(0)).await.ok()?.ok()?;
    match peers.hash_kv(url, local.cluster_id, own.revision, PROBE_TIMEOUT).await {
        Ok(remote) => Some((remote.hash, remote.compact_revision) == (own.hash, own.compact_revision)),
        // For that member, the revision is in the future or compacted.
        Err(CallError::Answer(_)) => Some(false),
        Err(_) => None,
    }
}

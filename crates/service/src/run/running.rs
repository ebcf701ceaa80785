//! Startup, step 3, and shutdown: starts the peer listeners, the threads and the background tasks, and stops them in
//! order.

use std::sync::Arc;
use std::time::Duration;

use config::{Config, Prepared};
use crossbeam_channel::Sender;
use lifecycle::{RepairFiles, Unconfirmed, Verdict};
use member::Body;
use net::ConnectionLimiter;
use telemetry::log::{self, field};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::RunError;
use super::assemble::Assembled;
use super::initial_auth::InitialAuth;
use super::listeners::ClientListeners;
use super::open::{Sockets, unix_time};
use crate::background;
use crate::backup::{self, Backup};
use crate::node::{Commits, Node};
use crate::peers::first_contact::Gate;
use crate::peers::succession::Succession;
use crate::peers::transport::{PeerListenerConfig, PeerTransport, listen};
use crate::peers::{NodeMember, PeerEndpoints, preflight, removal};
use crate::queues::LogCommand;
use crate::threads::{self, Settings, Threads};
use crate::tracing::Tracer;

/// How long client connections may take to close at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a shutdown waits for the last spans to be exported.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a member keeps running after its removal from the cluster.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a running member reports of its own accord.
pub(crate) enum Notice {
    /// It has applied its published name and client URLs, and so all entries before them.
    Ready,
    Removed,
    Superseded(Box<Verdict>),
}

/// A member whose threads run.
pub(crate) struct RunningMember {
    prepared: Prepared,
    pub node: Arc<Node>,
    /// `None` only while the member starts.
    listeners: Option<ClientListeners>,
    files: RepairFiles,
    settings: Settings,
    threads: Threads,
    backup: Option<Backup>,
    exporting: Option<JoinHandle<()>>,
    pub gate: Arc<Gate>,
    unconfirmed: Unconfirmed,
    succession: Arc<Succession>,
    _scrubbing: Option<Sender<()>>,
    _transport: PeerTransport,
}

impl RunningMember {
    /// Starts the peer listeners, checks for a duplicate of this member, and then starts the threads and the other
    /// listeners.
    pub(crate) async fn start(
        assembled: Assembled,
        sockets: Sockets,
        limiter: ConnectionLimiter,
    ) -> Result<RunningMember, RunError> {
        let Assembled {
            prepared,
            node,
            transport,
            removal,
            succession,
            incarnation,
            machines,
            queues,
            settings,
            files,
            gate,
            healing,
            unconfirmed,
            contact: _,
        } = assembled;
        let (config, peer_runtime) = (&prepared.config, transport.runtime());
        let exporting = Tracer::start(config, node.departure.leaving()).map(|(tracer, exporting)| {
            node.tracer.get_or_init(|| tracer);
            exporting
        });
        for runtime in [peer_runtime.clone(), Handle::current()] {
            node.metrics.watch_runtime(runtime);
        }
        crate::node::record_rejected_handshakes(&node.local);
        background::versions::limit(&node.cluster, config);
        let endpoints = PeerEndpoints::new(Arc::new(NodeMember::new(node.clone())));
        let endpoints = Arc::new(endpoints.with_healing(healing).with_lineage(succession.lineage.clone()));
        let verify_client_san = !config.peer_skip_client_san_verification;
        let listener_config =
            PeerListenerConfig::new(transport.raft().clone(), endpoints, prepared.tls.peers.clone(), verify_client_san);
        for (url, listener) in sockets.peers {
            let limiter = limiter.with_reserve(host::FILES_FOR_PEERS);
            let listening = listen(
                listener_config.clone(),
                url,
                listener,
                limiter,
                node.departure.leaving(),
                peer_runtime.clone(),
            );
            tokio::spawn(listening);
        }
        // Peer messages stay queued until this check passes: a copy of a member must not vote in its name.
        let checked = preflight::check_no_duplicate(&node.peers, &node.cluster, incarnation).await;
        checked.map_err(RunError::Peers)?;
        let threads = threads::start(&node, machines, queues, settings.clone());
        let (local, peers, departure) = (node.local.clone(), node.peers.clone(), node.departure.clone());
        let advice = || lifecycle::stranger_advice(&settings.disk, &super::open::member_config(&prepared));
        removal.stranger_advice.get_or_init(advice);
        tokio::spawn(removal::watch(succession.clone(), removal, local, peers, departure, incarnation));
        background::start(&node, &prepared, &files);
        let scrub_interval = Some(config.scrub_interval.to_std()).filter(|interval| !interval.is_zero());
        let mut member = RunningMember {
            _scrubbing: threads::scrub::start(
                node.local.clone(),
                node.damage.clone(),
                node.budget.clone(),
                &settings,
                scrub_interval,
            ),
            listeners: None,
            files,
            settings: settings.clone(),
            gate,
            unconfirmed,
            succession,
            prepared,
            node,
            threads,
            backup: None,
            exporting,
            _transport: transport,
        };
        member.backup = start_backup(&member.node, &member.prepared.config, settings)?;
        let mut listeners = ClientListeners::new(&member.node, &member.prepared, limiter)?;
        // Metrics and health must be available while the member waits for a quorum.
        listeners.serve_metrics(sockets.metrics);
        listeners.accept_clients(sockets.clients, sockets.http_clients);
        member.listeners = Some(listeners);
        Ok(member)
    }

    /// Call it once.
    pub(crate) fn notices(&self, auth: Option<InitialAuth>) -> mpsc::UnboundedReceiver<Notice> {
        let (sender, notices) = mpsc::unbounded_channel();
        let (departure, succession, removal) = (self.node.departure.clone(), self.succession.clone(), sender.clone());
        tokio::spawn(async move {
            departure.removed().await;
            let _ = removal.send(
                succession
                    .verdict()
                    .map_or(Notice::Removed, |verdict| Notice::Superseded(verdict.into())),
            );
        });
        let Node {
            local,
            callers,
            proposer,
            commits,
            ..
        } = &*self.node;
        let (local, callers, proposer, commits) = (local.clone(), callers.clone(), proposer.clone(), commits.clone());
        let ready = self.threads.readiness();
        let threshold = self.prepared.config.bootstrap_defrag_threshold_megabytes;
        tokio::spawn(async move {
            ready.await;
            if let Some(auth) = auth {
                auth.enforce(&local, &callers, &proposer).await;
            }
            defragment_at_startup(&local.backend, &commits, threshold).await;
            let _ = sender.send(Notice::Ready);
        });
        notices
    }

    /// See [`lifecycle::Action::Confirm`].
    pub(crate) fn confirm(&self) -> std::io::Result<()> {
        self.unconfirmed.remove()?;
        self.gate.open();
        Ok(())
    }

    pub(crate) fn serve_clients(&self) {
        self.listeners.iter().for_each(ClientListeners::serve_clients);
    }

    /// See [`lifecycle::Action::Checkpoint`]. On success, the WAL is no reason for a quarantine any more.
    pub(crate) async fn checkpoint(&self) -> Result<(), String> {
        let node = &self.node;
        let snapshot = async {
            let (sender, first_index) = oneshot::channel();
            node.log.send(LogCommand::StartSegment(sender));
            // The WAL keeps the previous segment for a snapshot at the very first index of one.
            let index = first_index.await.map_err(|_| "the member is stopping")? + 1;
            node.progress.snapshots.want(index);
            while node.progress.applied().0 < index {
                // Listing the alarms changes nothing, and takes an entry.
                node.proposer
                    .propose(Body::Alarm, &[])
                    .await
                    .map_err(|status| status.message.into_owned())?;
            }
            while node.progress.snapshots.recorded() < index {
                tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await;
            }
            Ok::<(), String>(())
        };
        tokio::time::timeout(4 * node.limits.request_timeout, snapshot)
            .await
            .map_err(|_| "it has timed out")??;
        let (settings, files) = (self.settings.clone(), self.files.clone());
        let purge = move || {
            let Settings { disk, wal_dir, .. } = &settings;
            let held = settings.backup.as_ref().map_or(0, |hold| hold.segments(disk, wal_dir));
            let keep = if settings.max_wals == 0 { 0 } else { held.max(1) };
            lifecycle::drop_obsolete_segments(disk, wal_dir, keep)?;
            files.quarantine().map_err(|error| error.to_string())
        };
        let recorded = tokio::task::spawn_blocking(purge).await.map_err(|error| error.to_string())??;
        node.damage.end_wal_quarantine(recorded);
        node.metrics.last_repair_timestamp_seconds.set(unix_time().as_secs() as i64);
        Ok(())
    }

    /// Sends clients to other members immediately, but keeps running for [`REMOVED_GRACE`]. Peers may still need its
    /// last messages, and it may still learn the results of its in-flight proposals.
    pub(crate) async fn drain_after_removal(&self) {
        log::warn(
            "this member was removed from the cluster: stopping. To rejoin, add it again (etcdctl member add) and \
             start it with a new, empty data directory. Keep the old directory until you are sure that the other \
             members have all data",
            &[],
        );
        self.node.departure.begin_leaving();
        tokio::time::sleep(REMOVED_GRACE).await;
        self.node.proposer.fail_pending();
    }

    /// Drains the client connections, flushes the traces, and stops the threads.
    pub(crate) async fn shut_down(mut self) {
        self.node.departure.begin_leaving();
        if let Some(listeners) = &self.listeners {
            listeners.drained(DRAIN_TIMEOUT).await;
        }
        if let Some(exporting) = self.exporting.take() {
            let _ = tokio::time::timeout(TRACE_FLUSH_TIMEOUT, exporting).await;
        }
        if self.succession.verdict().is_some() {
            log_last_revision(&self.node).await;
        }
        let name = self.prepared.config.name.clone();
        drop(self);
        log::info("closed etcd server", &[field("name", &name)]);
    }
}

/// Stops without draining clients. All acknowledged writes are on a quorum's disks.
impl Drop for RunningMember {
    fn drop(&mut self) {
        if let Some(backup) = self.backup.take() {
            backup.stop();
        }
        self.threads.stop();
    }
}

/// Tells the operator whether this member has writes that its successor lacks. It may have just started, and still
/// replay its WAL.
async fn log_last_revision(node: &Node) {
    let progress = &node.progress;
    let replayed = async {
        while progress.applied() < progress.committed() {
            tokio::time::sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, replayed).await;
    log::warn(
        "stopped for a recovered cluster; the data directory is kept",
        &[
            field("last-revision", node.store.revision()),
            field("applied-index", progress.applied().0),
            field("commit-index", progress.committed().0),
        ],
    );
}

/// Defragments before clients are served, if the free space reaches `--bootstrap-defrag-threshold-megabytes`.
async fn defragment_at_startup(backend: &backend::Backend, commits: &Commits, threshold_megabytes: u64) {
    let free = backend.size().saturating_sub(backend.size_in_use());
    if threshold_megabytes == 0 {
        return;
    }
    if free >> 20 < threshold_megabytes {
        let threshold = threshold_megabytes.saturating_mul(1 << 20);
        let fields = [
            field("current-db-size-free-bytes", free),
            field("bootstrap-defrag-threshold-bytes", threshold),
        ];
        return log::info("Skipping defragmentation", &fields);
    }
    // This fails only if the member is stopping.
    let _ = commits.defragment().await;
}

/// Starts the continuous backup, if `--backup-to` is set.
fn start_backup(node: &Arc<Node>, config: &Config, settings: Settings) -> Result<Option<Backup>, RunError> {
    let member_dir = settings.snap_dir.with_file_name("");
    let Some(hold) = settings.backup else {
        tokio::spawn(backup::missing::monitor(node.local.clone(), settings.disk, member_dir));
        return Ok(None);
    };
    let backup_settings = backup::Settings {
        target: config.backup_target().map_err(|error| RunError::Backup(error.to_string()))?,
        interval: config.backup_interval.to_std(),
        keep: config.backup_keep.to_std(),
        member_dir,
        wal_dir: settings.wal_dir,
        disk: settings.disk,
    };
    let source = backup::Source {
        local: node.local.clone(),
        reads: node.reads.clone(),
        proposer: node.proposer.clone(),
        commits: node.commits.clone(),
        damage: node.damage.clone(),
        copies: node.copies.clone(),
        diagnostics: node.diagnostics.clone(),
    };
    Ok(Some(backup::start(Arc::new(source), backup_settings, hold)?))
}

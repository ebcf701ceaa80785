//! Startup, step 3, and shutdown: starts the peer listeners, the threads and the background tasks, and stops them in
//! order.

use std::sync::Arc;
use std::time::Duration;

use compat::url::Url;
use config::Config;
use config::startup::Prepared;
use crossbeam_channel::Sender;
use member::bootstrap::Unconfirmed;
use net::accept::ConnectionLimiter;
use telemetry::log::{self, field};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::RunError;
use super::assemble::Assembled;
use super::listeners::ClientListeners;
use super::open::Listeners;
use crate::background;
use crate::backup::{self, Backup};
use crate::node::Node;
use crate::peers::first_contact::Gate;
use crate::peers::transport::{PeerListenerConfig, PeerTransport, listen};
use crate::peers::{NodeMember, PeerEndpoints, preflight, removal};
use crate::threads::{self, Settings, Threads};
use crate::tracing::Tracer;

/// How long client connections may take to close at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a shutdown waits for the last spans to be exported.
const TRACE_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a member keeps running after its removal from the cluster.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

/// A member whose threads run.
pub struct RunningMember {
    pub prepared: Prepared,
    pub node: Arc<Node>,
    threads: Threads,
    backup: Option<Backup>,
    exporting: Option<JoinHandle<()>>,
    gate: Arc<Gate>,
    pub unconfirmed: Option<(Unconfirmed, usize)>,
    _scrubbing: Option<Sender<()>>,
    _transport: PeerTransport,
}

impl RunningMember {
    /// Starts the peer listeners, checks for a duplicate of this member, and then starts the threads.
    pub async fn start(
        assembled: Assembled,
        listeners: Listeners,
        limiter: &ConnectionLimiter,
        restarts: u32,
    ) -> Result<RunningMember, RunError> {
        let Assembled {
            prepared,
            node,
            transport,
            removal,
            incarnation,
            machines,
            queues,
            settings,
            files,
            gate,
            healing,
            unconfirmed,
        } = assembled;
        let (config, peer_runtime) = (&prepared.config, transport.runtime());
        let exporting = Tracer::start(config, node.leaving()).map(|(tracer, exporting)| {
            node.set_tracer(tracer);
            exporting
        });
        for runtime in [peer_runtime.clone(), Handle::current()] {
            node.metrics().watch_runtime(runtime);
        }
        node.record_rejected_handshakes();
        background::versions::limit(&node, config);
        let endpoints = PeerEndpoints::new(Arc::new(NodeMember::new(node.clone())));
        let endpoints = Arc::new(endpoints.with_healing(healing));
        let verify_client_san = !config.peer_skip_client_san_verification;
        let listener_config =
            PeerListenerConfig::new(transport.raft().clone(), endpoints, prepared.tls.peers.clone(), verify_client_san);
        for (url, listener) in listeners {
            let limiter = limiter.with_reserve(host::FILES_FOR_PEERS);
            let listening = listen(
                listener_config.clone(),
                url,
                listener,
                limiter,
                node.leaving(),
                peer_runtime.clone(),
            );
            tokio::spawn(listening);
        }
        // Peer messages stay queued until this check passes: a copy of a member must not vote in its name.
        // With `--force-new-cluster`, it has just left that member's cluster.
        if !config.force_new_cluster {
            let checked = preflight::check_no_duplicate(node.peers(), node.cluster(), incarnation).await;
            checked.map_err(RunError::Peers)?;
        }
        if let Some(local) = node.cluster().member(node.member_id()) {
            let advertised: Vec<String> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
            preflight::warn_if_flags_differ(&local, &config.name, &advertised);
        }
        let threads = threads::start(node.clone(), machines, queues, settings.clone());
        tokio::spawn(removal::watch(removal, node.clone(), incarnation));
        background::start(&node, &prepared);
        tokio::spawn(background::repair::monitor(node.clone(), config.clone(), files, restarts));
        let scrub_interval = Some(config.scrub_interval.to_std()).filter(|interval| !interval.is_zero());
        let mut member = RunningMember {
            _scrubbing: threads::scrub::start(node.clone(), &settings, scrub_interval),
            gate,
            unconfirmed,
            prepared,
            node,
            threads,
            backup: None,
            exporting,
            _transport: transport,
        };
        member.backup = start_backup(&member.node, &member.prepared.config, settings)?;
        Ok(member)
    }

    /// Completes when the member has applied its published name and client URLs, and so all entries before them.
    ///
    /// # Errors
    /// This member is new, but its peers know that its ID has run before.
    pub async fn wait_ready(&self) -> Result<(), RunError> {
        if let Some((record, members)) = &self.unconfirmed {
            self.gate.confirm(&self.node, *members).await?;
            record.remove()?;
            self.gate.open(&self.node);
        }
        self.threads.ready().await;
        Ok(())
    }

    /// Completes when this member was removed from the cluster.
    pub async fn removed(&self) {
        self.node.removed().await;
    }

    /// Defragments before clients are served, if the free space reaches `--bootstrap-defrag-threshold-megabytes`.
    pub async fn defragment_at_startup(&self) {
        let backend = self.node.backend();
        let free = backend.size().saturating_sub(backend.size_in_use());
        let threshold_megabytes = self.prepared.config.bootstrap_defrag_threshold_megabytes;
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
        let _ = self.node.defragment().await;
    }

    /// Sends clients to other members immediately, but keeps running for [`REMOVED_GRACE`]. Peers may still need its
    /// last messages, and it may still learn the results of its in-flight proposals.
    pub async fn drain_after_removal(&self) {
        log::warn(
            "this member was removed from the cluster: stopping. To rejoin, add it again (etcdctl member add) and \
             start it with a new, empty data directory. Keep the old directory until you are sure that the other \
             members have all data",
            &[],
        );
        self.node.begin_leaving();
        tokio::time::sleep(REMOVED_GRACE).await;
        self.node.fail_pending_proposals();
    }

    /// Drains the client connections, flushes the traces, and stops the threads.
    pub async fn shut_down(mut self, listeners: ClientListeners) {
        self.node.begin_leaving();
        listeners.drained(DRAIN_TIMEOUT).await;
        if let Some(exporting) = self.exporting.take() {
            let _ = tokio::time::timeout(TRACE_FLUSH_TIMEOUT, exporting).await;
        }
        let name = self.prepared.config.name.clone();
        drop(self);
        log::info("closed etcd server", &[field("name", &name)]);
    }
}

/// Stops without draining clients. All acknowledged writes are on disk.
impl Drop for RunningMember {
    fn drop(&mut self) {
        if let Some(backup) = self.backup.take() {
            backup.stop();
        }
        self.threads.stop();
    }
}

/// Starts the continuous backup, if `--backup-to` is set.
fn start_backup(node: &Arc<Node>, config: &Config, settings: Settings) -> Result<Option<Backup>, RunError> {
    let Some(hold) = settings.backup else { return Ok(None) };
    let backup_settings = backup::Settings {
        target: config.backup_target().map_err(RunError::Backup)?,
        interval: config.backup_interval.to_std(),
        keep: config.backup_keep.to_std(),
        member_dir: settings.snap_dir.with_file_name(""),
        wal_dir: settings.wal_dir,
        disk: settings.disk,
    };
    Ok(Some(backup::start(node.clone(), backup_settings, hold)?))
}

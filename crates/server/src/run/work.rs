//! The chapters in the middle and the last one: the others hear of the member, its threads work, and it leaves in
//! order.

use std::sync::Arc;
use std::time::Duration;

use compat::url::Url;
use config::Config;
use config::startup::Prepared;
use net::accept::Places;
use peer::Transport;
use telemetry::log::{self, field};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::RunError;
use super::assemble::Assembled;
use super::doors::Doors;
use super::open::Listeners;
use crate::backup::{self, Backup};
use crate::node::Node;
use crate::peers::{NodeMember, PeerPages, beside, lookout};
use crate::threads::{self, Settings, Threads};
use crate::tracing::Tracer;
use crate::traffic::{self, PeerDoor};
use crate::upkeep;

/// How long connections may take to end after SIGTERM.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// How long the last traces may take to be sent.
const EXPORT_LIMIT: Duration = Duration::from_secs(1);

/// How long a member goes on after its removal from the cluster.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

/// A member whose threads run.
pub struct Working {
    pub prepared: Prepared,
    pub node: Arc<Node>,
    transport: Transport,
    threads: Threads,
    backup: Option<Backup>,
    exporting: Option<JoinHandle<()>>,
}

impl Working {
    /// Lets the others in, and starts the threads.
    pub async fn begin(assembled: Assembled, listeners: Listeners, places: &Places) -> Result<Working, RunError> {
        let Assembled {
            prepared,
            node,
            transport,
            traffic,
            lookout,
            life,
            machines,
            queues,
            settings,
        } = assembled;
        let config = &prepared.config;
        let exporting = Tracer::start(config, node.leaving.subscribe()).map(|(tracer, exporting)| {
            // Set here alone.
            let _ = node.tracer.set(tracer);
            exporting
        });
        for runtime in [traffic.clone(), Handle::current()] {
            node.metrics.watch_runtime(runtime);
        }
        let pages = Arc::new(PeerPages::new(Arc::new(NodeMember::new(node.clone()))));
        let check_holder = !config.peer_skip_client_san_verification;
        let door = PeerDoor::new(transport.clone(), pages, prepared.tls.peers.clone(), check_holder);
        for (url, listener) in listeners {
            let places = places.and(host::FILES_FOR_PEERS);
            let listening =
                traffic::listen(door.clone(), url, listener, places, node.leaving.subscribe(), traffic.clone());
            tokio::spawn(listening);
        }
        // What comes from others meanwhile waits: a copy of a member must not vote in its name.
        let alone = beside::check_alone(&node.peers, &node.cluster, life).await;
        alone.map_err(RunError::Peers)?;
        if let Some(own) = node.cluster.member(node.member_id) {
            let advertised: Vec<String> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
            beside::compare(&own, &config.name, &advertised);
        }
        let threads = threads::start(node.clone(), machines, queues, settings.clone());
        let backup = back_up(&node, config, settings)?;
        tokio::spawn(lookout::watch(lookout, node.clone(), life));
        upkeep::start(&node, &prepared);
        Ok(Working {
            prepared,
            node,
            transport,
            threads,
            backup,
            exporting,
        })
    }

    /// Ends when the member knows all that was committed, and the others its addresses.
    pub async fn is_ready(&self) {
        self.threads.ready().await;
    }

    /// Ends when this member is none of the cluster's any more.
    pub async fn removed(&self) {
        self.node.removed.notified().await;
    }

    /// Gives free space of the database back before anybody is served, if it is worth it
    /// (`--bootstrap-defrag-threshold-megabytes`).
    pub async fn defragment_first(&self) {
        let backend = &self.node.backend;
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
        // Only the end of the process keeps it from being done.
        let _ = self.node.defragment().await;
    }

    /// While clients are still served, so that they hardly notice.
    pub async fn hand_over(&self, signal: &str) {
        log::info("received signal; shutting down", &[field("signal", signal)]);
        self.node.hand_leadership_over().await;
    }

    /// Clients go to the others at once. These may still want to hear that this member has applied its own removal, and
    /// it what became of its clients' last writes.
    pub async fn say_farewell(&self) {
        log::warn(
            "this member was removed from the cluster: stopping. To rejoin, add it again (etcdctl member add) and \
             start it with a new, empty data directory. Keep the old directory until you are sure that the other \
             members have all data",
            &[],
        );
        self.node.leaving.send_replace(true);
        tokio::time::sleep(REMOVED_GRACE).await;
        self.node.give_up_proposals();
    }

    /// Sends clients away, and stops.
    pub async fn leave(mut self, doors: Doors) {
        self.node.leaving.send_replace(true);
        doors.drained(DRAIN_LIMIT).await;
        if let Some(exporting) = self.exporting.take() {
            let _ = tokio::time::timeout(EXPORT_LIMIT, exporting).await;
        }
        let name = self.prepared.config.name.clone();
        self.stop();
        log::info("closed etcd server", &[field("name", &name)]);
    }

    /// Stops at once. What was promised is on the disk.
    pub fn stop(self) {
        if let Some(backup) = self.backup {
            backup.stop();
        }
        self.threads.stop();
        self.transport.stop();
    }
}

/// Starts the continuous backup, if there is to be one.
fn back_up(node: &Arc<Node>, config: &Config, settings: Settings) -> Result<Option<Backup>, RunError> {
    let Some(hold) = settings.backup else { return Ok(None) };
    let wanted = backup::Settings {
        target: config.backup_target().map_err(RunError::Backup)?,
        interval: config.backup_interval.to_std(),
        keep: config.backup_keep.to_std(),
        member_dir: settings.snap_dir.with_file_name(""),
        wal_dir: settings.wal_dir,
        disk: settings.disk,
    };
    Ok(Some(backup::start(node.clone(), wanted, hold)?))
}

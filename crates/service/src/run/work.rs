//! The chapters in the middle and the last one: the others hear of the member, its threads work, and it leaves in
//! order.

use std::sync::Arc;
use std::time::Duration;

use compat::url::Url;
use config::Config;
use config::startup::Prepared;
use net::accept::Places;
use telemetry::log::{self, field};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::RunError;
use super::assemble::Assembled;
use super::doors::Doors;
use super::open::Listeners;
use crate::backup::{self, Backup};
use crate::node::Node;
use crate::peers::transport::{PeerDoor, PeerTransport, listen};
use crate::peers::{NodeMember, PeerPages, beside, removal};
use crate::threads::{self, Settings, Threads};
use crate::tracing::Tracer;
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
    threads: Threads,
    backup: Option<Backup>,
    exporting: Option<JoinHandle<()>>,
    _transport: PeerTransport,
}

impl Working {
    /// Lets the others in, and starts the threads.
    pub async fn begin(assembled: Assembled, listeners: Listeners, places: &Places) -> Result<Working, RunError> {
        let Assembled {
            prepared,
            node,
            transport,
            removal,
            life,
            machines,
            queues,
            settings,
        } = assembled;
        let (config, traffic) = (&prepared.config, transport.runtime());
        let exporting = Tracer::start(config, node.leaving()).map(|(tracer, exporting)| {
            node.set_tracer(tracer);
            exporting
        });
        for runtime in [traffic.clone(), Handle::current()] {
            node.metrics().watch_runtime(runtime);
        }
        let pages = Arc::new(PeerPages::new(Arc::new(NodeMember::new(node.clone()))));
        let check_holder = !config.peer_skip_client_san_verification;
        let door = PeerDoor::new(transport.raft().clone(), pages, prepared.tls.peers.clone(), check_holder);
        for (url, listener) in listeners {
            let places = places.and(host::FILES_FOR_PEERS);
            let listening = listen(door.clone(), url, listener, places, node.leaving(), traffic.clone());
            tokio::spawn(listening);
        }
        // What comes from others meanwhile waits: a copy of a member must not vote in its name.
        let alone = beside::check_alone(node.peers(), node.cluster(), life).await;
        alone.map_err(RunError::Peers)?;
        if let Some(own) = node.cluster().member(node.member_id()) {
            let advertised: Vec<String> = config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
            beside::compare(&own, &config.name, &advertised);
        }
        let threads = threads::start(node.clone(), machines, queues, settings.clone());
        tokio::spawn(removal::watch(removal, node.clone(), life));
        upkeep::start(&node, &prepared);
        let mut member = Working {
            prepared,
            node,
            threads,
            backup: None,
            exporting,
            _transport: transport,
        };
        member.backup = back_up(&member.node, &member.prepared.config, settings)?;
        Ok(member)
    }

    /// Ends when the member knows all that was committed, and the others its addresses.
    pub async fn is_ready(&self) {
        self.threads.ready().await;
    }

    /// Ends when this member is none of the cluster's any more.
    pub async fn removed(&self) {
        self.node.removed().await;
    }

    /// Gives free space of the database back before anybody is served, if it is worth it
    /// (`--bootstrap-defrag-threshold-megabytes`).
    pub async fn defragment_first(&self) {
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
        // Only the end of the process keeps it from being done.
        let _ = self.node.defragment().await;
    }

    /// Clients go to the others at once. These may still want to hear that this member has applied its own removal, and
    /// it what became of its clients' last writes.
    pub async fn drain_after_removal(&self) {
        log::warn(
            "this member was removed from the cluster: stopping. To rejoin, add it again (etcdctl member add) and \
             start it with a new, empty data directory. Keep the old directory until you are sure that the other \
             members have all data",
            &[],
        );
        self.node.begin_leaving();
        tokio::time::sleep(REMOVED_GRACE).await;
        self.node.give_up_proposals();
    }

    /// Sends clients away, and stops.
    pub async fn leave(mut self, doors: Doors) {
        self.node.begin_leaving();
        doors.drained(DRAIN_LIMIT).await;
        if let Some(exporting) = self.exporting.take() {
            let _ = tokio::time::timeout(EXPORT_LIMIT, exporting).await;
        }
        let name = self.prepared.config.name.clone();
        drop(self);
        log::info("closed etcd server", &[field("name", &name)]);
    }
}

/// Stops at once. All acknowledged writes are on disk.
impl Drop for Working {
    fn drop(&mut self) {
        if let Some(backup) = self.backup.take() {
            backup.stop();
        }
        self.threads.stop();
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

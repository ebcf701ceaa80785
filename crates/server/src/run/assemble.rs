//! The second chapter: the member's parts are put together. Nothing moves yet.

use std::sync::{Arc, OnceLock};

use api::MemberId;
use config::Config;
use config::startup::Prepared;
use member::bootstrap::{self, Note, OpenError};
use member::cluster::Cluster;
use member::replicate::Replicator;
use peer::Transport;
use telemetry::log::{self, field};
use telemetry::metrics::Metrics;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use world::DynDisk;
use world::os::OsClock;

use super::RunError;
use super::open::Opened;
use crate::auth::Proofs;
use crate::node::{Committer, Leadership, LearnerLimit, Limits, Node, Proposals, Reads};
use crate::peers::Peers;
use crate::peers::lookout::Lookout;
use crate::report::{self, facts};
use crate::threads::{Machines, Pools, Queues, Settings};
use crate::traffic::{self, MemberHost};

/// A member that is ready to work.
pub struct Assembled {
    pub prepared: Prepared,
    pub node: Arc<Node>,
    pub transport: Transport,
    /// Where the transport lives.
    pub traffic: Handle,
    pub lookout: Arc<Lookout>,
    /// Tells this process from others that have the same data.
    pub life: u64,
    pub machines: Machines,
    pub queues: Queues,
    pub settings: Settings,
}

/// Makes the node and all that its threads need. The transport talks with all members that are known before the log is
/// gone through.
pub fn assemble(opened: Opened) -> Result<Assembled, RunError> {
    let Opened {
        prepared,
        disk,
        clock,
        peers,
        member: mut opened,
    } = opened;
    let config = &prepared.config;
    let initial_peers = std::mem::take(&mut opened.initial_peers);
    let queues = Queues::new();
    let (node, machines) = take_apart(opened, config, clock, peers, &queues)?;
    report::register(&node.metrics, &node, &config.feature_gates);
    facts::tell_known(&node, &node.cluster.members());
    let settings = settings(config, disk);
    let lookout = Arc::new(Lookout::default());
    let host = MemberHost {
        node: node.clone(),
        disk: settings.disk.clone(),
        snap_dir: settings.snap_dir.clone(),
        lookout: lookout.clone(),
        arrived: Notify::new(),
    };
    let life = node.ids.next();
    let traffic = traffic::runtime()?;
    let transport = traffic::transport(&node, host, config, life, traffic.clone());
    let transport = transport.map_err(|error| RunError::Peers(error.to_string()))?;
    let known = initial_peers.into_iter().chain(node.cluster.members());
    for member in known.filter(|member| member.id() != node.member_id) {
        let added = transport.add_peer(member.id(), &member.peer_urls);
        added.map_err(|error| RunError::Peers(error.to_string()))?;
    }
    let _ = node.transport.set(transport.clone());
    Ok(Assembled {
        prepared,
        node,
        transport,
        traffic,
        lookout,
        life,
        machines,
        queues,
        settings,
    })
}

/// What was opened, as the node that all share and the machines that have a thread each.
fn take_apart(
    opened: bootstrap::Opened,
    config: &Config,
    clock: OsClock,
    peers: Peers,
    queues: &Queues,
) -> Result<(Arc<Node>, Machines), RunError> {
    let proofs = Proofs::new(config)?;
    let mut replicator = Replicator::new(opened.start, opened.progress.clone()).map_err(OpenError::from)?;
    replicator.set_write_budget(host::memory_budget(member::limits::WRITE_BUDGET_BYTES));
    http2::set_response_budget(host::memory_budget(http2::SHELF_BYTES as u64) as usize);
    tell(&opened.notes);
    tell_start(opened.member_id, &opened.cluster);
    let machines = Machines {
        replicator,
        applier: opened.applier,
        duties: opened.duties,
        wal: opened.wal,
        committer: opened.committer,
        unfinished_compaction: opened.unfinished_compaction,
    };
    let node = Node {
        member_id: opened.member_id,
        cluster_id: opened.cluster_id,
        limits: limits(config),
        clock,
        metrics: Metrics::new(config.metrics == "extensive"),
        store: opened.store,
        backend: opened.backend,
        lessor: opened.lessor,
        cluster: opened.cluster,
        alarms: opened.alarms,
        auth: opened.auth,
        quota: opened.quota,
        ids: opened.ids,
        progress: opened.progress,
        proofs,
        peers,
        transport: OnceLock::new(),
        tracer: OnceLock::new(),
        backup: OnceLock::new(),
        leadership: Leadership::default(),
        learner_limit: LearnerLimit {
            own: config.max_learners as usize,
            assume_equal: config.assume_equal_max_learners,
            adding: tokio::sync::Mutex::default(),
        },
        proposals: Proposals::default(),
        reads: Reads::default(),
        compactions: watch::Sender::default(),
        removed: Notify::new(),
        leaving: watch::Sender::default(),
        raft: queues.raft(),
        log: queues.log(),
        apply: queues.apply(),
        committer: Committer::new(queues.committer()),
        pools: Pools::start(),
    };
    Ok((Arc::new(node), machines))
}

fn tell_start(id: MemberId, cluster: &Cluster) {
    let version = cluster.version().map_or("to_be_decided".to_owned(), facts::minor);
    log::info(
        "starting etcd server",
        &[
            field("local-member-id", id.to_string()),
            field("cluster-id", cluster.cluster_id().to_string()),
            field("local-server-version", api::SERVER_VERSION),
            field("cluster-version", version),
        ],
    );
}

/// What was found in the data directory, and done about it.
fn tell(notes: &[Note]) {
    for note in notes {
        log::info(&note.to_string(), &[]);
        if let Note::ForcedNewCluster { .. } = note {
            log::warn(
                "this member is now a cluster of its own: restart it without --force-new-cluster from now on. Never \
                 start the other members with their old data directories; move those aside. Then, one member at a \
                 time, add it again (etcdctl member add) and start it with an empty data directory and \
                 --initial-cluster-state=existing",
                &[],
            );
        }
    }
}

fn limits(config: &Config) -> Limits {
    Limits {
        max_request_bytes: config.max_request_bytes as usize,
        max_txn_ops: config.max_txn_ops as usize,
        request_timeout: config.request_timeout(),
        watch_progress_interval: config.watch_progress_interval(),
        election: config.election(),
        strict_reconfig: config.strict_reconfig_check,
        lease_revokes_first: config.feature_gates.is_on("PriorityRequest"),
        warning_unary: config.warning_unary_request_duration.to_std(),
        warning_apply: config.warning_apply_duration.to_std(),
    }
}

fn settings(config: &Config, disk: DynDisk) -> Settings {
    Settings {
        disk,
        wal_dir: config.wal_dir_path(),
        snap_dir: config.snap_dir(),
        max_wals: config.max_wals as usize,
        max_snapshots: config.max_snapshots as usize,
        backup: (!config.backup_to.is_empty()).then(Arc::default),
        tick: config.heartbeat(),
        batch_interval: config.batch_interval(),
        compaction_pause: config.compaction_sleep(),
        auto_defrag: config.auto_defrag,
    }
}

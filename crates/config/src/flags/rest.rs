//! The flags of the "features", "unsafe", "config" and "ignored" groups.

use super::Bind::*;
use super::{Flag, ignored, of_cluster, of_member};

pub(super) const FEATURES: &[Flag] = &[
    of_member(
        "bootstrap-defrag-threshold-megabytes",
        Uint(|c| &mut c.bootstrap_defrag_threshold_megabytes),
        "0",
        "Defragment at startup if that would reclaim at least this many MiB; 0 disables it.",
    ),
    of_cluster(
        "compact-hash-check-time",
        Duration(|c| &mut c.compact_hash_check_time),
        "1m0s",
        "Interval between the leader's comparisons of the members' compaction hashes; must be greater than 0.",
    ),
    of_member(
        "compaction-batch-limit",
        Int(|c| &mut c.compaction_batch_limit),
        "0",
        "Maximum number of revisions that one compaction batch deletes; 0 means 1000.",
    ),
    of_member(
        "compaction-sleep-interval",
        Duration(|c| &mut c.compaction_sleep_interval),
        "0s",
        "Pause between compaction batches; 0 adapts the pauses to the load.",
    ),
    of_cluster(
        "corrupt-check-time",
        Duration(|c| &mut c.corrupt_check_time),
        "0s",
        "Interval between corruption checks that compare a hash of each member's whole keyspace; 0 disables them.",
    ),
    of_member(
        "downgrade-check-time",
        Duration(|c| &mut c.downgrade_check_time),
        "5s",
        "Interval between checks of whether a downgrade has finished; 0 disables them.",
    ),
    of_cluster(
        "max-learners",
        Int(|c| &mut c.max_learners),
        "1",
        "Maximum number of learners in the cluster.",
    ),
    of_cluster(
        "peer-skip-client-san-verification",
        Bool(|c| &mut c.peer_skip_client_san_verification),
        "false",
        "Do not check the SANs of a peer's client certificate against the peer's address.",
    )
    .yaml("peer-transport-security.skip-client-san-verification"),
    of_member(
        "snapshot-catchup-entries",
        Uint64(|c| &mut c.snapshot_catchup_entries),
        "5000",
        "Number of Raft entries kept after a snapshot for slow followers; 0 means 5000. If unset, the whole WAL is used.",
    ),
    of_member(
        "warning-apply-duration",
        Duration(|c| &mut c.warning_apply_duration),
        "100ms",
        "Log a warning when applying a request takes longer than this.",
    ),
    of_cluster(
        "watch-progress-notify-interval",
        Duration(|c| &mut c.watch_progress_notify_interval),
        "0s",
        "Interval between progress notifications to watches that request them; 0 means 10m.",
    ),
];

pub(super) const UNSAFE: &[Flag] = &[
    of_member(
        "force-new-cluster",
        Bool(|c| &mut c.force_new_cluster),
        "false",
        "Force a one-member cluster from this data directory, removing all other members. Refused while the other \
         members have a leader, unless given twice. Its first use spends it, until a start without it.",
    ),
    of_cluster(
        "unsafe-no-fsync",
        Bool(|c| &mut c.unsafe_no_fsync),
        "false",
        "Disable fsync. A power failure or kernel crash can then lose or corrupt data.",
    ),
];

pub(super) const CONFIG: &[Flag] = &[
    of_member(
        "config-file",
        Text(|c| &mut c.config_file),
        "",
        "YAML configuration file. If set, all other flags and environment variables are ignored, except \
         those that protect data or access, if the file does not set them.",
    )
    .no_yaml(),
    of_member("version", Bool(|c| &mut c.print_version), "false", "Print the version and exit.").no_yaml(),
];

pub(super) const IGNORED: &[Flag] = &[
    ignored("cluster-active-size"),
    ignored("cluster-remove-delay"),
    ignored("cluster-sync-interval"),
    ignored("config"),
    ignored("force"),
    ignored("max-result-buffer"),
    ignored("max-retry-attempts"),
    ignored("peer-election-timeout"),
    ignored("peer-heartbeat-interval"),
    ignored("retry-interval"),
    ignored("snapshot"),
    ignored("test.coverprofile"),
    ignored("test.outputdir"),
    ignored("v"),
    ignored("vv"),
];

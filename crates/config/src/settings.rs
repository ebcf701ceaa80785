//! [`Config`], the server's settings, each named after its flag.
//!
//! `Config::new()` takes the defaults from the table in `flags`, so each is defined once. A field keeps a 0 that means
//! "use the default", and a method returns the effective value. Parsing is in `load`, and validation in `validate`.

use super::feature_gates::FeatureGates;
use super::flags;
use crate::feature_gates::Feature;
use crate::validate::{Invalid, invalid};
use compat::duration::GoDuration;
use compat::url::Url;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// All settings of a server. `new` has the flags' defaults, while `default` has only zero values.
#[derive(Clone, Debug, Default)]
pub struct Config {
    // member
    /// Maximum time between backend commits; 0 means 100ms under load.
    pub backend_batch_interval: GoDuration,
    /// Maximum number of operations per backend commit; 0 means 10000.
    pub backend_batch_limit: i64,
    /// `array` or `map`. No effect.
    pub backend_bbolt_freelist_type: String,
    /// The data directory; empty means `NAME.etcd`.
    pub data_dir: String,
    /// In milliseconds.
    pub election_timeout: u64,
    /// Serve the JSON gateway.
    pub enable_grpc_gateway: bool,
    pub feature_gates: FeatureGates,
    /// Interval between keepalive pings to idle clients; 0 disables them.
    pub grpc_keepalive_interval: GoDuration,
    /// Minimum interval allowed between a client's keepalive pings.
    pub grpc_keepalive_min_time: GoDuration,
    /// Timeout for the response to a keepalive ping; 0 disables it.
    pub grpc_keepalive_timeout: GoDuration,
    /// In milliseconds.
    pub heartbeat_interval: u64,
    /// Shorten the first election timeout after startup.
    pub initial_election_tick_advance: bool,
    /// HTTP-only listeners. If set, `listen_client_urls` serves only gRPC.
    pub listen_client_http_urls: Vec<Url>,
    pub listen_client_urls: Vec<Url>,
    pub listen_peer_urls: Vec<Url>,
    /// Per client connection.
    pub max_concurrent_streams: u32,
    pub max_request_bytes: u64,
    /// Maximum number of `.snap` files; 0 disables purging. Deprecated, to be removed in v3.8.
    pub max_snapshots: u64,
    /// Maximum number of operations in a transaction.
    pub max_txn_ops: u64,
    /// Maximum number of WAL segments; 0 disables purging.
    pub max_wals: u64,
    /// Lock the process's memory and the whole database in RAM.
    pub memory_mlock: bool,
    /// Name of this member.
    pub name: String,
    /// Database size above which NOSPACE is raised; 0 means 2 GiB, and a negative value disables the quota.
    pub quota_backend_bytes: i64,
    /// No effect: the timeout is always 5s.
    pub raft_read_timeout: GoDuration,
    /// No effect: the timeout is always 5s.
    pub raft_write_timeout: GoDuration,
    /// Number of applied entries between snapshots; 0 means 10000.
    pub snapshot_count: u64,
    /// No effect: `SO_REUSEADDR` is always set.
    pub socket_reuse_address: bool,
    /// Set `SO_REUSEPORT` on listeners.
    pub socket_reuse_port: bool,
    /// The WAL directory; empty means `member/wal` in the data directory.
    pub wal_dir: String,
    // clustering
    /// Client URLs that this member advertises to the cluster and to clients.
    pub advertise_client_urls: Vec<Url>,
    /// The unit of `auto_compaction_retention`: `periodic` (hours or a duration) or `revision`.
    pub auto_compaction_mode: String,
    /// How much history automatic compaction keeps; 0 disables it.
    pub auto_compaction_retention: String,
    /// CA file for verifying the discovery service.
    pub discovery_cacert: String,
    /// Client certificate file for the discovery service.
    pub discovery_cert: String,
    pub discovery_dial_timeout: GoDuration,
    /// Endpoints of the v3 discovery service; empty disables it.
    pub discovery_endpoints: BTreeSet<String>,
    /// The action when discovery fails. Only `exit` is supported.
    pub discovery_fallback: String,
    /// Do not verify the discovery service's certificate.
    pub discovery_insecure_skip_tls_verify: bool,
    /// Connect to the discovery service without TLS, unless another discovery TLS flag is set.
    pub discovery_insecure_transport: bool,
    /// Interval between keepalive pings to the discovery service; 0 disables them.
    pub discovery_keepalive_time: GoDuration,
    /// Timeout for the response to such a ping.
    pub discovery_keepalive_timeout: GoDuration,
    /// Private key file for `discovery_cert`.
    pub discovery_key: String,
    pub discovery_password: String,
    pub discovery_request_timeout: GoDuration,
    /// Domain whose SRV records list the initial members.
    pub discovery_srv: String,
    /// Suffix of the service name in SRV queries.
    pub discovery_srv_name: String,
    /// Identifies this cluster at the discovery service.
    pub discovery_token: String,
    pub discovery_user: String,
    /// Peer URLs that this member advertises to the other members.
    pub initial_advertise_peer_urls: Vec<Url>,
    /// The members at bootstrap, as `NAME=URL`, comma-separated.
    pub initial_cluster: String,
    /// `new` to create a cluster, `existing` to join one.
    pub initial_cluster_state: String,
    /// Makes the IDs of otherwise identical clusters differ.
    pub initial_cluster_token: String,
    /// Run a Raft pre-vote before each election, so that a rejoining member does not disrupt the leader.
    pub pre_vote: bool,
    /// Reject membership changes that would cause a loss of quorum.
    pub strict_reconfig_check: bool,
    /// Accepted and ignored. Deprecated, to be removed in v3.8.
    pub v2_deprecation: Vec<String>,
    // security
    /// Serve client TLS with a generated self-signed certificate.
    pub auto_tls: bool,
    /// Server certificate file of the client listeners.
    pub cert_file: String,
    /// TLS 1.2 cipher suites that listeners accept; empty means all supported suites.
    pub cipher_suites: Vec<String>,
    /// A client certificate must be valid for one of these host names; empty disables the check.
    pub client_cert_allowed_hostname: Vec<String>,
    /// Require a client certificate from a trusted CA (mTLS).
    pub client_cert_auth: bool,
    /// No effect beyond a check that the file loads.
    pub client_cert_file: String,
    /// CRL file for client certificates.
    pub client_crl_file: String,
    /// Private key file for `client_cert_file`.
    pub client_key_file: String,
    /// Origins allowed to make cross-origin requests; `*` allows all.
    pub cors: BTreeSet<String>,
    /// `Host` header values accepted in HTTP requests without TLS; `*` allows all.
    pub host_whitelist: BTreeSet<String>,
    /// Private key file for `cert_file`.
    pub key_file: String,
    /// Use a generated self-signed certificate for peer TLS.
    pub peer_auto_tls: bool,
    /// A peer certificate must have one of these common names; empty disables the check.
    pub peer_cert_allowed_cn: Vec<String>,
    /// A peer certificate must be valid for one of these host names; empty disables the check.
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Server certificate file of the peer listeners.
    pub peer_cert_file: String,
    /// Require a peer certificate from a trusted CA (mTLS).
    pub peer_client_cert_auth: bool,
    /// Client certificate file for outgoing peer connections; empty means `peer_cert_file`.
    pub peer_client_cert_file: String,
    /// Private key file for `peer_client_cert_file`.
    pub peer_client_key_file: String,
    /// CRL file for peer certificates.
    pub peer_crl_file: String,
    /// Private key file for `peer_cert_file`.
    pub peer_key_file: String,
    /// CA file for verifying peer certificates.
    pub peer_trusted_ca_file: String,
    /// Validity of generated certificates, in years.
    pub self_signed_cert_validity: u64,
    /// `TLS1.2` or `TLS1.3`; empty means `TLS1.3`.
    pub tls_max_version: String,
    /// `TLS1.2` or `TLS1.3`.
    pub tls_min_version: String,
    /// CA file for verifying client certificates.
    pub trusted_ca_file: String,
    // auth
    /// The token type: `simple`, or `jwt` with options.
    pub auth_token: String,
    /// Seconds after its last use at which a simple token expires; 0 means 300.
    pub auth_token_ttl: u64,
    /// The bcrypt cost factor for passwords, 4 to 31.
    pub bcrypt_cost: u64,
    // profiling & monitoring
    /// Serve `/debug/pprof/`, with empty profiles.
    pub enable_pprof: bool,
    /// Additional listeners for the metrics and health endpoints.
    pub listen_metrics_urls: Vec<Url>,
    /// `basic` or `extensive`.
    pub metrics: String,
    // logging
    /// Rotate the log file.
    pub enable_log_rotation: bool,
    /// `json` or `console`.
    pub log_format: String,
    /// The minimum log level: `debug`, `info`, `warn`, `error`, `panic` or `fatal`.
    pub log_level: String,
    /// `default`, `stderr`, `stdout`, `systemd/journal` or file paths.
    pub log_outputs: BTreeSet<String>,
    pub log_rotation_config_json: String,
    /// Only `zap` is accepted.
    pub logger: String,
    /// Log a warning when a unary request takes longer than this.
    pub warning_unary_request_duration: GoDuration,
    // distributed tracing
    /// Address of the OpenTelemetry collector.
    pub distributed_tracing_address: String,
    /// Service instance ID reported in spans.
    pub distributed_tracing_instance_id: String,
    /// Number of requests sampled per million.
    pub distributed_tracing_sampling_rate: i64,
    /// Service name reported in spans.
    pub distributed_tracing_service_name: String,
    /// Export traces to an OpenTelemetry collector.
    pub enable_distributed_tracing: bool,
    // beyond etcd
    /// Defragment online after compactions, to reclaim free space.
    pub auto_defrag: bool,
    /// `--auto-compact-on-nospace`
    pub auto_compact_on_nospace: bool,
    /// `--assume-equal-max-learners`
    pub assume_equal_max_learners: bool,
    /// `--audit-exclude-identities`
    pub audit_exclude_identities: Vec<String>,
    /// `--audit-exclude-prefixes`
    pub audit_exclude_prefixes: Vec<String>,
    /// `--audit-level`
    pub audit_level: String,
    /// The audit log's path; empty disables it.
    pub audit_log: String,
    /// `--audit-log-rotation-config-json`
    pub audit_log_rotation_config_json: String,
    /// `--audit-prefixes`
    pub audit_prefixes: Vec<String>,
    /// Interval between snapshots of the continuous backup.
    pub backup_interval: GoDuration,
    /// Retention of the continuous backup: the window of point-in-time recovery.
    pub backup_keep: GoDuration,
    /// The age public keys to encrypt the backup to; empty disables encryption.
    pub backup_recipients: Vec<String>,
    /// The URL of the continuous backup; empty disables it.
    pub backup_to: String,
    /// From 0 to 100. Leadership moves to a fit voter with a higher one.
    pub leader_priority: u64,
    pub auto_join: bool,
    pub auto_join_insecure: bool,
    /// Such as `3.5`; empty for no limit.
    pub max_cluster_version: String,
    pub scrub_interval: GoDuration,
    /// This member is a learner on trial, which must not affect its cluster.
    pub shadow: bool,
    /// This member is meant to stay a learner.
    pub standby: bool,
    pub stay_when_removed: bool,
    pub strict_bootstrap: bool,
    /// Empty leaves authentication as it is.
    pub bootstrap_auth_dir: String,
    /// The member's failure domain; empty if it is not known.
    pub zone: String,
    // features
    /// Defragment at startup if that would reclaim at least this many MiB; 0 disables it.
    pub bootstrap_defrag_threshold_megabytes: u64,
    /// Interval between comparisons of the members' compaction hashes.
    pub compact_hash_check_time: GoDuration,
    /// Maximum number of revisions per compaction batch; 0 means 1000.
    pub compaction_batch_limit: i64,
    /// With 0, the budget for background work sets the pauses of a compaction.
    pub compaction_sleep_interval: GoDuration,
    /// Interval between comparisons of a hash of each member's keyspace; 0 disables them.
    pub corrupt_check_time: GoDuration,
    /// Interval between checks of whether a downgrade has finished; 0 disables them.
    pub downgrade_check_time: GoDuration,
    /// Maximum number of learners in the cluster.
    pub max_learners: i64,
    /// Do not check the SANs of a peer's client certificate against its address.
    pub peer_skip_client_san_verification: bool,
    /// Number of Raft entries kept for slow followers after a snapshot; 0 means 5000.
    pub snapshot_catchup_entries: u64,
    /// Log a warning when applying a request takes longer than this.
    pub warning_apply_duration: GoDuration,
    /// Interval between watch progress notifications; 0 means 10m.
    pub watch_progress_notify_interval: GoDuration,
    // only in the configuration file
    /// A client certificate must have one of these common names; empty disables the check.
    pub client_cert_allowed_cn: Vec<String>,
    /// Auth token for the discovery service, used instead of a user name and password.
    pub discovery_auth_token: String,
    /// Maximum size of a response from the discovery service; 0 means 2 GiB.
    pub discovery_max_recv_bytes: i64,
    /// Maximum size of a request to the discovery service; 0 means 2 MiB.
    pub discovery_max_request_bytes: i64,
    /// The server name to verify in the discovery service's certificate.
    pub discovery_server_name: String,
    // unsafe
    /// Force a one-member cluster from this data directory.
    pub force_new_cluster: bool,
    /// Disable fsync. A power failure can then lose data.
    pub unsafe_no_fsync: bool,
    // config
    /// The YAML configuration file. If set, other flags and variables are ignored, apart from protections.
    pub config_file: String,
    /// Print the version and exit.
    pub print_version: bool,
    /// `--check-config`.
    pub check_config: bool,

    /// The flags that were set explicitly: in the configuration file if there is one, otherwise on the command line or
    /// by a variable.
    pub(super) set: BTreeSet<&'static str>,
    /// The command line has repeated a true `force_new_cluster`, of an earlier flag or of the configuration file.
    pub(super) repeats_force: bool,
}

/// The effective values of settings that are 0.
mod zero {
    use std::time::Duration;

    pub(super) const BATCH_INTERVAL: Duration = Duration::from_millis(100);
    pub(super) const BATCH_LIMIT: usize = 10_000;
    pub(super) const QUOTA_BYTES: u64 = 2 << 30;
    pub(super) const SNAPSHOT_COUNT: u64 = 10_000;
    pub(super) const SNAPSHOT_CATCHUP_ENTRIES: u64 = 5_000;
    pub(super) const COMPACTION_BATCH: usize = 1_000;
    pub(super) const WATCH_PROGRESS: Duration = Duration::from_secs(600);
}

impl Config {
    /// Every setting at its default.
    pub fn new() -> Self {
        let mut config = Config::default();
        for flag in flags::in_file() {
            flag.reset(&mut config);
        }
        config
    }

    /// The target of the continuous backup, with its encryption recipients.
    ///
    /// # Errors
    /// A message that names the invalid flag.
    pub fn backup_target(&self) -> Result<backup::Target, Invalid> {
        let target = backup::Target::open(&self.backup_to)
            .or_else(|error| invalid(&["backup-to"], format!("--backup-to={error}")))?;
        let recipients = backup::Recipients::parse(&self.backup_recipients)
            .or_else(|error| invalid(&["backup-recipients"], format!("--backup-recipients: {error}")))?;
        Ok(target.sealed_for(recipients))
    }

    /// The data directory: `--data-dir`, or `NAME.etcd`.
    pub fn data_dir_path(&self) -> PathBuf {
        if self.data_dir.is_empty() {
            PathBuf::from(format!("{}.etcd", self.name))
        } else {
            PathBuf::from(&self.data_dir)
        }
    }

    /// The directory `member` in the data directory.
    pub(crate) fn member_dir(&self) -> PathBuf {
        self.data_dir_path().join("member")
    }

    /// The WAL directory: `--wal-dir`, or `member/wal` in the data directory.
    pub fn wal_dir_path(&self) -> PathBuf {
        if self.wal_dir.is_empty() {
            self.member_dir().join("wal")
        } else {
            PathBuf::from(&self.wal_dir)
        }
    }

    /// The directory of the `.snap` files and the database.
    pub fn snap_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// With `SetMemberLocalAddr`, the source address of outgoing peer connections: the first advertised peer IP address
    /// that is neither loopback nor unspecified.
    pub fn member_local_address(&self) -> Option<IpAddr> {
        let addresses = self
            .initial_advertise_peer_urls
            .iter()
            .filter_map(|url| url.host_port()?.0.parse().ok());
        let mut usable = addresses.filter(|address: &IpAddr| !address.is_loopback() && !address.is_unspecified());
        usable.next().filter(|_| self.feature_gates.is_enabled(Feature::SetMemberLocalAddr))
    }

    /// The heartbeat interval, which is one Raft tick.
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval)
    }

    /// The election timeout.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.election_timeout)
    }

    /// The election timeout in ticks.
    pub fn election_ticks(&self) -> u64 {
        self.election_timeout / self.heartbeat_interval
    }

    /// The request timeout: 5 s plus two election timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election()
    }

    /// The time after its last use at which a simple token expires.
    pub fn token_ttl(&self) -> Duration {
        match self.auth_token_ttl {
            0 => member::limits::TOKEN_TTL,
            seconds => Duration::from_secs(seconds),
        }
    }

    /// The time between backend commits. If the flag is not set, a commit with few changes may be skipped.
    pub fn batch_interval(&self) -> Duration {
        if self.backend_batch_interval.nanos() == 0 {
            zero::BATCH_INTERVAL
        } else {
            self.backend_batch_interval.to_std()
        }
    }

    /// The maximum number of operations per backend commit.
    pub fn batch_limit(&self) -> usize {
        positive_or(self.backend_batch_limit, zero::BATCH_LIMIT)
    }

    /// The database quota. `None` if it is disabled.
    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        match self.quota_backend_bytes {
            0 => Some(zero::QUOTA_BYTES),
            bytes => u64::try_from(bytes).ok(),
        }
    }

    /// Applied entries between snapshots.
    pub fn entries_per_snapshot(&self) -> u64 {
        if self.snapshot_count == 0 {
            zero::SNAPSHOT_COUNT
        } else {
            self.snapshot_count
        }
    }

    /// The number of Raft entries kept for slow followers after a snapshot.
    pub fn catchup_entries(&self) -> u64 {
        if self.snapshot_catchup_entries == 0 {
            zero::SNAPSHOT_CATCHUP_ENTRIES
        } else {
            self.snapshot_catchup_entries
        }
    }

    /// The maximum number of revisions per compaction batch.
    pub fn compaction_batch(&self) -> usize {
        positive_or(self.compaction_batch_limit, zero::COMPACTION_BATCH)
    }

    /// The interval between watch progress notifications.
    pub fn watch_progress_interval(&self) -> Duration {
        if self.watch_progress_notify_interval.nanos() == 0 {
            zero::WATCH_PROGRESS
        } else {
            self.watch_progress_notify_interval.to_std()
        }
    }

    /// Whether the flags list other members, or use discovery to find them.
    pub fn names_others(&self) -> bool {
        let listed = compat::initial_cluster::InitialCluster::parse(&self.initial_cluster);
        let discovers = !self.discovery_srv.is_empty() || !self.discovery_endpoints.is_empty();
        discovers || listed.is_ok_and(|listed| listed.members().len() > 1)
    }

    /// Whether a flag was set explicitly: on the command line, by a variable or in the configuration file.
    pub fn is_set(&self, flag: &str) -> bool {
        self.set.contains(flag)
    }

    pub fn repeats_force(&self) -> bool {
        self.repeats_force
    }
}

fn positive_or(value: i64, default: usize) -> usize {
    usize::try_from(value).ok().filter(|value| *value != 0).unwrap_or(default)
}

//! The flags of the "member" and "clustering" groups.

use super::Bind::*;
use super::{Flag, of_cluster, of_member, removed};

pub(super) const MEMBER: &[Flag] = &[
    of_member(
        "backend-batch-interval",
        Duration(|c| &mut c.backend_batch_interval),
        "0s",
        "Maximum time between commits of the backend database; 0 means 100ms, and up to 1s above 500 changes per \
         second.",
    ),
    of_member(
        "backend-batch-limit",
        Int(|c| &mut c.backend_batch_limit),
        "0",
        "Maximum number of operations per commit of the backend database; 0 means 10000.",
    ),
    of_member(
        "backend-bbolt-freelist-type",
        Text(|c| &mut c.backend_bbolt_freelist_type),
        "",
        "No effect: Quorate has one freelist implementation. Accepted for compatibility (array or map).",
    ),
    of_member(
        "data-dir",
        Text(|c| &mut c.data_dir),
        "",
        "Data directory; empty means NAME.etcd, where NAME is the value of --name.",
    ),
    of_cluster(
        "election-timeout",
        Uint(|c| &mut c.election_timeout),
        "1000",
        "Time without contact with a leader before a member starts an election, in milliseconds. At least 5 times \
         --heartbeat-interval, at most 50000.",
    ),
    of_cluster(
        "enable-grpc-gateway",
        Bool(|c| &mut c.enable_grpc_gateway),
        "true",
        "Serve the v3 API as JSON over HTTP (the gRPC gateway).",
    ),
    of_cluster(
        "feature-gates",
        Gates(|c| &mut c.feature_gates),
        "",
        "Feature gates, as NAME=true or NAME=false, comma-separated. FastLeaseKeepAlive, StopGRPCServiceOnDefrag and \
         TxnModeWriteWithSharedBuffer have no effect. Unless set to false, CompactHashCheck runs once every member is \
         3.6 or newer; it raises the CORRUPT alarm only if set to true. \
         Seven gates are not in etcd: EarlyApply applies a write that a quorum has synced before this member has, \
         EarlyCommit lets a follower of three commit a write a round trip sooner (but a \
         surviving leader's snapshot can lack acknowledged writes, and a stuck write blocks linearizable reads), \
         FastFailover elects a new leader sooner and retries lost writes, FastStartup verifies a large database after \
         startup instead of before, ForceBumpsRevision raises the revision in a force that may have lost writes, \
         SelfRepair replaces a damaged database with another member's, and \
         StepAside moves leadership away from an unfit member, and clients from a stalled one.",
    ),
    of_cluster(
        "grpc-keepalive-interval",
        Duration(|c| &mut c.grpc_keepalive_interval),
        "2h0m0s",
        "Interval between keepalive pings to idle clients; 0 disables them.",
    ),
    of_cluster(
        "grpc-keepalive-min-time",
        Duration(|c| &mut c.grpc_keepalive_min_time),
        "5s",
        "Minimum interval allowed between a client's keepalive pings.",
    ),
    of_cluster(
        "grpc-keepalive-timeout",
        Duration(|c| &mut c.grpc_keepalive_timeout),
        "20s",
        "Close a client connection if a keepalive ping gets no response within this time; 0 disables the timeout.",
    ),
    of_cluster(
        "heartbeat-interval",
        Uint(|c| &mut c.heartbeat_interval),
        "100",
        "Interval between the leader's heartbeats, in milliseconds.",
    ),
    of_member(
        "initial-election-tick-advance",
        Bool(|c| &mut c.initial_election_tick_advance),
        "true",
        "Shorten the first election timeout after startup, so that a leader is elected sooner.",
    ),
    of_member(
        "listen-client-http-urls",
        Urls(|c| &mut c.listen_client_http_urls),
        "",
        "URLs to listen on for HTTP client requests, comma-separated. If set, --listen-client-urls serves only gRPC; \
         if empty, it serves both.",
    ),
    of_member(
        "listen-client-urls",
        Urls(|c| &mut c.listen_client_urls),
        "http://localhost:2379",
        "URLs to listen on for client traffic, comma-separated.",
    ),
    of_member(
        "listen-peer-urls",
        Urls(|c| &mut c.listen_peer_urls),
        "http://localhost:2380",
        "URLs to listen on for peer traffic, comma-separated.",
    ),
    of_cluster(
        "max-concurrent-streams",
        Uint32(|c| &mut c.max_concurrent_streams),
        "4294967295",
        "Maximum number of concurrent streams per client connection.",
    ),
    of_cluster(
        "max-request-bytes",
        Uint(|c| &mut c.max_request_bytes),
        "1572864",
        "Maximum size of a client request, in bytes.",
    ),
    of_member(
        "max-snapshots",
        Uint(|c| &mut c.max_snapshots),
        "5",
        "Keep at most this many snapshot (.snap) files; 0 disables purging. Deprecated, to be removed in v3.8.",
    ),
    of_cluster(
        "max-txn-ops",
        Uint(|c| &mut c.max_txn_ops),
        "128",
        "Maximum number of operations in a transaction.",
    ),
    of_member(
        "max-wals",
        Uint(|c| &mut c.max_wals),
        "5",
        "Keep at most this many WAL segments, unless more are still needed; 0 disables purging.",
    ),
    of_member(
        "memory-mlock",
        Bool(|c| &mut c.memory_mlock),
        "false",
        "Lock the whole database in RAM; LimitMEMLOCK (ulimit -l) must cover its file.",
    ),
    of_member(
        "name",
        Text(|c| &mut c.name),
        "default",
        "Name of this member, as used in --initial-cluster.",
    ),
    of_cluster(
        "quota-backend-bytes",
        Size(|c| &mut c.quota_backend_bytes),
        "0",
        "Database size, in bytes, above which the NOSPACE alarm is raised and writes are rejected; 0 means 2 GiB, and \
         a negative value disables the quota.",
    ),
    of_member(
        "raft-read-timeout",
        Duration(|c| &mut c.raft_read_timeout),
        "5s",
        "No effect: the read timeout of peer connections is always 5s.",
    )
    .no_yaml(),
    of_member(
        "raft-write-timeout",
        Duration(|c| &mut c.raft_write_timeout),
        "5s",
        "No effect: the write timeout of peer connections is always 5s.",
    )
    .no_yaml(),
    of_member(
        "snapshot-count",
        Uint64(|c| &mut c.snapshot_count),
        "10000",
        "Number of applied Raft entries between snapshots; 0 means 10000.",
    ),
    of_member(
        "socket-reuse-address",
        Bool(|c| &mut c.socket_reuse_address),
        "false",
        "No effect: SO_REUSEADDR is always set on TCP listeners.",
    )
    .yaml("socket-options.reuse-address"),
    of_member(
        "socket-reuse-port",
        Bool(|c| &mut c.socket_reuse_port),
        "false",
        "Set SO_REUSEPORT on listeners, so that several processes can bind the same port.",
    )
    .yaml("socket-options.reuse-port"),
    of_member(
        "wal-dir",
        Text(|c| &mut c.wal_dir),
        "",
        "Directory for the write-ahead log (WAL); empty means member/wal in the data directory.",
    ),
];

pub(super) const CLUSTERING: &[Flag] = &[
    of_member(
        "advertise-client-urls",
        Urls(|c| &mut c.advertise_client_urls),
        "http://localhost:2379",
        "Client URLs that this member advertises to the cluster and to clients, comma-separated.",
    ),
    of_cluster(
        "auto-compaction-mode",
        Text(|c| &mut c.auto_compaction_mode),
        "periodic",
        "Unit of --auto-compaction-retention: periodic (time) or revision (number of revisions).",
    ),
    of_cluster(
        "auto-compaction-retention",
        Text(|c| &mut c.auto_compaction_retention),
        "0",
        "History that automatic compaction keeps: hours or a duration such as 30m in periodic mode, a number of \
         revisions in revision mode; 0 disables automatic compaction.",
    ),
    removed(
        "discovery",
        "Removed with the v2 API. Use --discovery-endpoints and --discovery-token.",
    ),
    of_member(
        "discovery-cacert",
        Text(|c| &mut c.discovery_cacert),
        "",
        "CA file for verifying the discovery service's certificate.",
    )
    .yaml("discovery-config.client.secure.cacert"),
    of_member(
        "discovery-cert",
        Text(|c| &mut c.discovery_cert),
        "",
        "Client certificate file for connections to the discovery service.",
    )
    .yaml("discovery-config.client.secure.cert"),
    of_member(
        "discovery-dial-timeout",
        Duration(|c| &mut c.discovery_dial_timeout),
        "2s",
        "Timeout for connecting to the discovery service.",
    )
    .yaml("discovery-config.client.dial-timeout"),
    of_member(
        "discovery-endpoints",
        Set(|c| &mut c.discovery_endpoints),
        "",
        "Endpoints of the v3 discovery service, comma-separated; requires --discovery-token. Empty disables it.",
    )
    .yaml("discovery-config.client.endpoints"),
    of_member(
        "discovery-fallback",
        Choice(&["exit", "proxy"], |c| &mut c.discovery_fallback),
        "exit",
        "Action when discovery fails. Only exit is supported; proxy was removed with the v2 API.",
    )
    .no_yaml(),
    of_member(
        "discovery-insecure-skip-tls-verify",
        Bool(|c| &mut c.discovery_insecure_skip_tls_verify),
        "false",
        "Do not verify the discovery service's certificate (insecure; for tests only).",
    )
    .yaml("discovery-config.client.secure.insecure-skip-tls-verify"),
    of_member(
        "discovery-insecure-transport",
        Bool(|c| &mut c.discovery_insecure_transport),
        "true",
        "Connect to the discovery service without TLS, unless another discovery TLS flag is set.",
    )
    .yaml("discovery-config.client.secure.insecure-transport"),
    of_member(
        "discovery-keepalive-time",
        Duration(|c| &mut c.discovery_keepalive_time),
        "2s",
        "Interval between keepalive pings to the discovery service; 0 disables them.",
    )
    .yaml("discovery-config.client.keepalive-time"),
    of_member(
        "discovery-keepalive-timeout",
        Duration(|c| &mut c.discovery_keepalive_timeout),
        "6s",
        "Timeout for the discovery service's response to a keepalive ping.",
    )
    .yaml("discovery-config.client.keepalive-timeout"),
    of_member(
        "discovery-key",
        Text(|c| &mut c.discovery_key),
        "",
        "Private key file for --discovery-cert.",
    )
    .yaml("discovery-config.client.secure.key"),
    of_member(
        "discovery-password",
        Text(|c| &mut c.discovery_password),
        "",
        "Password for --discovery-user.",
    )
    .yaml("discovery-config.client.auth.password"),
    removed("discovery-proxy", "Removed with the v2 API."),
    of_member(
        "discovery-request-timeout",
        Duration(|c| &mut c.discovery_request_timeout),
        "5s",
        "Timeout for each request to the discovery service.",
    )
    .yaml("discovery-config.client.request-timeout"),
    of_member(
        "discovery-srv",
        Text(|c| &mut c.discovery_srv),
        "",
        "Domain whose DNS SRV records list the initial members; empty disables DNS discovery.",
    ),
    of_member(
        "discovery-srv-name",
        Text(|c| &mut c.discovery_srv_name),
        "",
        "Suffix of the service name in DNS SRV queries; empty means none.",
    ),
    of_member(
        "discovery-token",
        Text(|c| &mut c.discovery_token),
        "",
        "Token that identifies this cluster at the discovery service; requires --discovery-endpoints.",
    )
    .yaml("discovery-config.token"),
    of_member(
        "discovery-user",
        Text(|c| &mut c.discovery_user),
        "",
        "User name for authenticating to the discovery service.",
    )
    .yaml("discovery-config.client.auth.username"),
    of_member(
        "initial-advertise-peer-urls",
        Urls(|c| &mut c.initial_advertise_peer_urls),
        "http://localhost:2380",
        "Peer URLs that this member advertises to the other members, comma-separated.",
    ),
    of_member(
        "initial-cluster",
        Text(|c| &mut c.initial_cluster),
        "default=http://localhost:2380",
        "Members of the cluster at bootstrap, as NAME=PEER-URL, comma-separated.",
    ),
    of_member(
        "initial-cluster-state",
        Choice(&["new", "existing"], |c| &mut c.initial_cluster_state),
        "new",
        "Bootstrap mode: new creates a cluster, existing joins a running one.",
    ),
    of_member(
        "initial-cluster-token",
        Text(|c| &mut c.initial_cluster_token),
        "etcd-cluster",
        "Token from which member and cluster IDs are derived at bootstrap. Use a unique one for each cluster.",
    ),
    of_cluster(
        "pre-vote",
        Bool(|c| &mut c.pre_vote),
        "true",
        "Run a Raft pre-vote before each election, so that a rejoining member does not disrupt the leader.",
    ),
    of_cluster(
        "strict-reconfig-check",
        Bool(|c| &mut c.strict_reconfig_check),
        "true",
        "Reject membership changes that would cause a loss of quorum.",
    ),
    of_member(
        "v2-deprecation",
        Choices(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"], |c| {
            &mut c.v2_deprecation
        }),
        "",
        "No effect: Quorate has no v2 store. Deprecated, to be removed in v3.8.",
    )
    .yaml_ignored(),
];

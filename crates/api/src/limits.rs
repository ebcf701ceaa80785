//! The API's limits and defaults, as in etcd 3.7.4.

/// The default maximum size of an encoded proposal (`--max-request-bytes`).
pub const MAX_REQUEST_BYTES: u64 = 1_572_864;
/// How much larger than the maximum proposal a gRPC message may be.
pub const GRPC_OVERHEAD_BYTES: u64 = 512 * 1024;
/// The default maximum number of operations in a transaction (`--max-txn-ops`).
pub const MAX_TXN_OPS: u32 = 128;
/// The default database size at which puts are rejected (`--quota-backend-bytes`).
pub const QUOTA_BACKEND_BYTES: i64 = 2 * 1024 * 1024 * 1024;
/// The maximum lease TTL, in seconds.
pub const MAX_LEASE_TTL: i64 = 9_000_000_000;
/// Database bytes per message of a Snapshot stream.
pub const SNAPSHOT_CHUNK_BYTES: usize = 32 * 1024;
/// The maximum nesting depth that protobuf-go decodes, and therefore every etcd 3.7 member.
pub const MESSAGE_LEVELS: usize = 10_000;

//! A member's limits and defaults. Those that etcd 3.7.4 also has use its values.

use std::time::Duration;

/// No write is admitted while more than this many committed entries wait to be applied.
pub const MAX_UNAPPLIED: u64 = 5_000;
/// The higher limit for proposals that skip admission, and for lease revocations with the feature gate
/// `PriorityRequest`.
pub const MAX_UNAPPLIED_URGENT: u64 = 2 * MAX_UNAPPLIED;
/// The maximum number of writes that one member has between admission and apply.
pub(crate) const MAX_ADMITTED_WRITES: u64 = 8_000;
/// Bytes of writes that may wait for admission. The other bounds on writes derive from it: a member's window is at most
/// an eighth. With a quarter unapplied, a leader queues forwarded writes; with half, admission pauses; with all of it,
/// a follower stops accepting entries.
pub const WRITE_BUDGET_BYTES: u64 = 256 << 20;
/// The request timeout is this plus two election timeouts.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum bytes of entries in one Raft message, and of proposals passed to Raft at once.
pub(crate) const MAX_MESSAGE_BYTES: u64 = 1024 * 1024;
/// The maximum number of appends in flight to one member.
pub(crate) const MAX_INFLIGHT_MESSAGES: usize = 512;
/// The maximum bytes of entries in flight to one member.
pub(crate) const MAX_INFLIGHT_BYTES: u64 = 64 << 20;
/// The maximum bytes of committed entries queued for the applier, which bounds the memory of a slow apply.
pub(crate) const MAX_APPLYING_BYTES: u64 = 64 * 1024 * 1024;
/// A read index request is retried after this time without a response.
pub const READ_RETRY: Duration = Duration::from_millis(500);
/// A read index request overlaps earlier ones only if their round trip is at least this long.
pub(crate) const READ_PIPELINE_MIN_ROUND_TRIP: Duration = Duration::from_millis(1);
/// The maximum number of read index requests per round trip.
pub(crate) const READS_PER_ROUND_TRIP: u32 = 16;
/// The minimum time between two read index requests that overlap.
pub(crate) const READ_PIPELINE_MIN_GAP: Duration = Duration::from_micros(250);
/// After a member has received a snapshot, the Raft log is kept until it has caught up or fallen silent, and for this
/// long after that.
pub(crate) const SNAPSHOT_GRACE: Duration = Duration::from_secs(30);
/// So many consecutive purges are skipped to keep the Raft log for a snapshot's receiver. More are skipped only while
/// the Raft log has grown by less than the snapshot's size.
pub(crate) const MAX_SKIPPED_PURGES: u32 = 20;
/// No purge is skipped unless a quarter of the WAL's file system is free, within these bounds.
pub(crate) const WAL_RESERVE_BYTES: (u64, u64) = (256 << 20, 2 << 30);
/// Entries before a disk snapshot that a lagging follower can still be sent (`--snapshot-catchup-entries`).
pub const CATCH_UP_ENTRIES: u64 = 5_000;
/// Applied entries between two disk snapshots (`--snapshot-count`).
pub const SNAPSHOT_COUNT: u64 = 10_000;
/// Bytes of entries applied between two disk snapshots: large requests reach this long before the count.
pub const SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;
/// From this size, startup restores the key index from the checksum file, and leaves verification to the scrubber. A scan
/// of a smaller database takes about half a second on a slow disk.
pub const LARGE_DATABASE_BYTES: u64 = 64 << 20;
/// From this multiple of [`LARGE_DATABASE_BYTES`], which is 1 GiB, a scan after a power loss is worth a third sync in
/// each commit.
pub const SYNCED_CHECKSUMS_FACTOR: u64 = 16;
/// Applied entries stay in memory up to [`SNAPSHOT_BYTES`] divided by this, which is 4 MiB.
pub(crate) const MEMORY_SHARE: u64 = 16;
/// The number of disk snapshots to keep (`--max-snapshots`); 0 keeps all.
pub const MAX_SNAPSHOTS: usize = 5;
/// The number of WAL segments to keep (`--max-wals`); 0 keeps all.
pub const MAX_WALS: usize = 5;
/// The interval between purges of old snapshots and WAL segments.
pub const PURGE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval between checks of the cluster version and the storage version.
pub(crate) const VERSION_INTERVAL: Duration = Duration::from_secs(4);
/// The interval between scans for expired leases.
pub(crate) const LEASE_SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of revocations per scan.
pub(crate) const LEASE_SCAN_LIMIT: usize = 500;
/// A batch of expired leases ends with the one that brings its keys to this number. Deleting them takes up to 0.1 s.
pub(crate) const REVOKED_KEYS_PER_BATCH: usize = 8_000;
/// The interval between checkpoints of a long lease.
pub(crate) const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// The maximum number of leases in one checkpoint proposal.
pub(crate) const LEASE_CHECKPOINT_BATCH: usize = 1_000;
/// The expirations per second to which a new leader spreads its leases.
pub(crate) const LEASE_SPREAD_PER_SECOND: u32 = 750;
/// A new leader spreads expirations only if it has at least this many leases.
pub(crate) const LEASE_SPREAD_ABOVE: usize = 1_000;
/// The default of `--max-learners`.
pub const MAX_LEARNERS: usize = 1;
/// The bytes that a put counts against the backend quota, in addition to its key and value.
pub(crate) const PUT_OVERHEAD_BYTES: u64 = 256;
/// The bytes that a lease grant counts against the backend quota.
pub(crate) const LEASE_COST_BYTES: u64 = 64;

/// How long a NOSPACE alarm stays raised after there is room again.
pub(crate) const NOSPACE_CLEAR_DELAY: Duration = Duration::from_secs(15);

/// A simple token expires this long after its last use.
pub const TOKEN_TTL: Duration = Duration::from_secs(300);

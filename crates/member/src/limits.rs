//! Limits and defaults of a member: those of etcd 3.7.4, where it has them. The only place of these numbers.

use std::time::Duration;

/// No write is admitted while more than this many committed entries wait to be applied.
pub const MAX_UNAPPLIED: u64 = 5_000;
/// The same for what eases the load, if that is let through (`PriorityRequest`), and what consensus itself holds to.
pub const MAX_UNAPPLIED_URGENT: u64 = 2 * MAX_UNAPPLIED;
/// Writes that one member has between admission and apply.
pub const MAX_ADMITTED_WRITES: u64 = 8_000;
/// Bytes of writes that may wait for admission. The other bounds on writes derive from it: a member's window is at most
/// an eighth. With a quarter unapplied, a leader queues forwarded writes; with half, admission pauses; with all of it,
/// a follower stops accepting entries.
pub const WRITE_BUDGET_BYTES: u64 = 256 << 20;
/// How long a request may take, two elections not counted.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of entries in one message between members, and of proposals handed to consensus at a time.
pub const MAX_MESSAGE_BYTES: u64 = 1024 * 1024;
/// Messages with entries on their way to one member.
pub const MAX_INFLIGHT_MESSAGES: usize = 512;
/// Bytes of entries in flight to one member.
pub const MAX_INFLIGHT_BYTES: u64 = 64 << 20;
/// The most bytes of entries between consensus and the applier: what a slow apply may pile up in memory.
pub const MAX_APPLYING_BYTES: u64 = 64 * 1024 * 1024;
/// After this time without an answer a read index is asked for again.
pub const READ_RETRY: Duration = Duration::from_millis(500);
/// A read index request overlaps earlier ones only if their round trip is at least this long.
pub const READ_PIPELINE_MIN_ROUND_TRIP: Duration = Duration::from_millis(1);
/// Read index requests per round trip at most, and the minimum time between two that overlap.
pub const READS_PER_ROUND_TRIP: u32 = 16;
/// See [`READS_PER_ROUND_TRIP`].
pub const READ_PIPELINE_MIN_GAP: Duration = Duration::from_micros(250);
/// After a member has received a snapshot, the Raft log is kept for this long, for it to catch up.
pub const SNAPSHOT_GRACE: Duration = Duration::from_secs(30);
/// Consecutive purges that are skipped for that reason.
pub const MAX_SKIPPED_PURGES: u32 = 20;
/// Entries before a disk snapshot that a lagging follower can still be sent (`--snapshot-catchup-entries`).
pub const CATCH_UP_ENTRIES: u64 = 5_000;
/// Applied entries between two disk snapshots (`--snapshot-count`).
pub const SNAPSHOT_COUNT: u64 = 10_000;
/// Bytes of entries applied between two disk snapshots: large requests reach this long before the count.
pub const SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;
/// Applied entries stay in memory up to one part in this many of [`SNAPSHOT_BYTES`] (4 MiB).
pub const MEMORY_SHARE: u64 = 16;
#[deprecated(note = "lagging followers are served from the WAL")]
pub const LAGGING_FACTOR: u64 = 4;
#[deprecated(note = "there are no early disk snapshots")]
pub const SETTLED_INTERVAL: Duration = Duration::from_secs(15);
#[deprecated(note = "there are no early disk snapshots")]
pub const SETTLED_SHARE: u64 = 4;
/// Disk snapshots and log segments kept (`--max-snapshots`, `--max-wals`); 0 keeps all.
pub const MAX_SNAPSHOTS: usize = 5;
/// See [`MAX_SNAPSHOTS`].
pub const MAX_WALS: usize = 5;
/// Between two rounds of deleting old snapshots and segments.
pub const PURGE_INTERVAL: Duration = Duration::from_secs(30);
/// Between two looks at the cluster version and the storage version.
pub const VERSION_INTERVAL: Duration = Duration::from_secs(4);
/// Between two scans for expired leases.
pub const LEASE_SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Leases that one scan may hand out for revoking.
pub const LEASE_SCAN_LIMIT: usize = 500;
/// Between two checkpoints of a long lease.
pub const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// Leases in one checkpoint proposal.
pub const LEASE_CHECKPOINT_BATCH: usize = 1_000;
/// Expirations a second that a new leader spreads piles of leases to.
pub const LEASE_SPREAD_PER_SECOND: u32 = 750;
/// Leases up to which a new leader spreads nothing.
pub const LEASE_SPREAD_ABOVE: usize = 1_000;
/// Learners a cluster may have (`--max-learners`).
pub const MAX_LEARNERS: usize = 1;
/// What a put costs of the quota beside its key and value, in bytes.
pub const PUT_OVERHEAD_BYTES: u64 = 256;
/// What a lease costs of the quota, in bytes.
pub const LEASE_COST_BYTES: u64 = 64;

/// How long an alarm for lack of space stays raised after there is room again.
pub const ALARM_OUTLIVES_ROOM: Duration = Duration::from_secs(15);

/// How long a simple token lives after its last use.
pub const TOKEN_TTL: Duration = Duration::from_secs(300);

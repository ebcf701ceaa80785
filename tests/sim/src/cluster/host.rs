//! A simulated host: its disk, its clock, and the member process that runs on it, if any.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lifecycle::{Config, ExistingCluster, Force};
use world::sim::{Fault, SimDisk};

use super::Micros;
use super::disks;
use super::incarnation::{Incarnation, Stop};
use super::lifecycle::Process;
use super::options::Options;
use super::rng::SimRng;

/// The wall-clock time at the start of a run.
const START_UNIX_MS: u64 = 1_700_000_000_000;

/// More than there are hosts, so that no two starts have the same birth.
const BIRTHS_PER_START: u64 = 100;

const HOUR_MS: u64 = 3_600_000;
/// Tests pin lower seeds, whose runs must not change.
const FIRST_UNPINNED_SEED: u64 = 100_000;

pub(crate) struct Host {
    /// Whether a member should be running on this host.
    pub is_member: bool,
    /// Whether the host runs the previous minor version.
    pub is_old: bool,
    pub config: Config,
    pub disk: SimDisk,
    /// Old WAL segments whose corruption startup has not noticed yet, with their intact content.
    pub latent_corruption: BTreeMap<PathBuf, Vec<u8>>,
    pub incarnation: Option<Incarnation>,
    /// Only in runs with damage. It can exist without a member.
    pub process: Option<Process>,
    /// The number of starts so far.
    pub incarnations: u64,
    /// The virtual time at which the incarnation's monotonic clock reads zero.
    clock_origin: Micros,
    /// How fast the clock runs, in parts per million. Negative if it is slow.
    drift: i64,
    /// The member handles no event before this time.
    paused_until: Micros,
    pub was_paused: bool,
    /// Whether the monotonic clock stops during the pause.
    clock_stopped: bool,
    pub slow_wal_until: Micros,
    pub slow_apply_until: Micros,
    /// The process was killed, but the host stayed up.
    killed: bool,
    /// The number of the first disk call that will fail with EIO.
    fails_at: Option<u64>,
    is_full: bool,
}

impl Host {
    pub(crate) fn new(number: usize, options: &Options, rng: &mut SimRng) -> Host {
        let drift = rng.below(2 * options.drift + 1) as i64 - options.drift as i64;
        Host {
            is_member: number < options.members,
            is_old: options.upgrade_from.is_some(),
            config: config(number, options),
            disk: SimDisk::new(),
            latent_corruption: BTreeMap::new(),
            incarnation: None,
            process: None,
            incarnations: 0,
            clock_origin: 0,
            drift,
            paused_until: 0,
            was_paused: false,
            clock_stopped: false,
            slow_wal_until: 0,
            slow_apply_until: 0,
            killed: false,
            fails_at: None,
            is_full: false,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.incarnation.is_some() || self.process.is_some()
    }

    /// Starts the member's next incarnation.
    ///
    /// # Errors
    /// As for [`Incarnation::open`].
    pub(crate) fn start(&mut self, now: Micros, options: &Options, rng: &mut SimRng) -> Result<(), Stop> {
        assert!(self.incarnation.is_none(), "the member is already running");
        if options.settings_change && self.incarnations > 0 {
            self.config.snapshot_count = rng.pick(&[15, 40, 1_000]);
            self.config.catch_up_entries = rng.pick(&[5, 50, 5_000]);
            self.config.compaction_batch_limit = rng.pick(&[3, 20, 1_000]);
        }
        let number = self.incarnations;
        self.config.birth.0 += BIRTHS_PER_START;
        self.incarnations += 1;
        self.resume(now);
        self.clock_origin = now;
        // The wall clock may have stepped in either direction.
        let wall = unix_ms(now) + rng.pick(&[0, 0, 0, HOUR_MS]) - rng.pick(&[0, 0, 0, HOUR_MS]);
        // The other runs restart as etcd and earlier releases do.
        let restarts_cheaply = options.seed >= FIRST_UNPINNED_SEED && options.seed % 2 == 1;
        let incarnation = Incarnation::open(
            self.disk.dyn_disk(),
            &self.config,
            number,
            wall,
            options.policies,
            options.planted,
            restarts_cheaply,
        )?;
        self.incarnation = Some(incarnation);
        // `--force-new-cluster` is needed for one successful start only.
        self.config.force = Force::No;
        Ok(())
    }

    /// The term and index of the last entry that a stopped member would recover even after a power loss. The disk stays
    /// unchanged.
    pub(crate) fn synced_log_end(&self) -> Option<(u64, u64)> {
        let state = disks::read_log_state(&self.disk.crash_losing_all(), &self.config).ok()?;
        let (index, term) = state.before;
        let last = state.entries.last();
        Some(last.map_or((term, index), |entry| (entry.term.unwrap_or(0), entry.index.unwrap_or(0))))
    }

    /// Pauses the member for `duration`. With `clock_stopped`, its monotonic clock pauses too.
    pub(crate) fn pause(&mut self, now: Micros, duration: Micros, clock_stopped: bool) {
        self.was_paused = true;
        self.resume(now);
        self.paused_until = now + duration;
        self.clock_stopped = clock_stopped;
        self.clock_origin += if clock_stopped { duration } else { 0 };
    }

    /// Ends the current pause, if any.
    pub(crate) fn resume(&mut self, now: Micros) {
        if std::mem::take(&mut self.clock_stopped) {
            self.clock_origin -= self.pause_remaining(now);
        }
        self.paused_until = 0;
    }

    pub(crate) fn pause_remaining(&self, now: Micros) -> Micros {
        self.paused_until.saturating_sub(now)
    }

    /// The time since the incarnation started, by the host's drifting clock.
    pub(crate) fn clock(&self, now: Micros) -> Duration {
        let elapsed = (now - self.clock_origin) as i64;
        Duration::from_micros(
            (elapsed + elapsed / 1_000_000 * self.drift + elapsed % 1_000_000 * self.drift / 1_000_000) as u64,
        )
    }

    /// The virtual time between two Raft ticks on this host.
    pub(crate) fn tick(&self, options: &Options) -> Micros {
        (options.tick as i64 * 1_000_000 / (1_000_000 + self.drift)) as Micros
    }

    /// Whether every disk call fails, as after an injected power cut or kill. That explains the member's exit.
    pub(crate) fn is_disk_dead(&self) -> bool {
        use world::Disk;
        self.disk.exists(Path::new("/data")).is_err()
    }

    /// Whether the disk may have returned an error that makes the member exit.
    pub(crate) fn is_disk_failing(&self) -> bool {
        self.is_full || self.disk.is_off() || self.fails_at.is_some_and(|call| self.disk.calls() >= call)
    }

    /// Makes one of the next `calls` disk calls fail with EIO.
    pub(crate) fn fail_within(&mut self, calls: u64, rng: &mut SimRng) {
        let at = self.disk.calls() + 1 + rng.below(calls);
        self.disk.fault_at(at, Fault::Errno(world::sim::EIO));
        self.fails_at = Some(self.fails_at.map_or(at, |before| before.min(at)));
    }

    /// Leaves only `free` bytes on the disk.
    pub(crate) fn fill_disk(&mut self, free: u64) {
        self.disk.set_free_bytes(Some(free));
        self.is_full = true;
    }

    /// Cancels all scheduled disk faults, and lifts the space limit.
    pub(crate) fn heal_disk(&mut self) {
        self.disk.clear_faults();
        self.free_disk();
    }

    pub(crate) fn free_disk(&mut self) {
        self.disk.set_free_bytes(None);
        self.is_full = false;
    }

    /// Ends an incarnation that a power cut or kill has already hit during a disk call.
    pub(crate) fn finish_crash(&mut self, rng: &mut SimRng) {
        self.killed = !self.disk.is_off();
        self.terminate(rng);
    }

    pub(crate) fn power_cut(&mut self, rng: &mut SimRng) {
        self.disk.power_off();
        self.terminate(rng);
    }

    /// Kills the process as SIGKILL does: unsynced writes survive in the page cache.
    pub(crate) fn kill(&mut self, rng: &mut SimRng) {
        self.killed = true;
        self.terminate(rng);
    }

    fn terminate(&mut self, rng: &mut SimRng) {
        let killed = std::mem::replace(&mut self.killed, false) && !self.disk.is_off();
        // Replace the disk first, so that writes by the incarnation's destructors do not reach it.
        self.disk = if killed {
            self.disk.kill()
        } else {
            self.disk.crash(rng.next_u64())
        };
        self.incarnation = None;
        self.process = None;
        self.disk.clear_faults();
        if !killed {
            // The reboot remounts the file system, which clears I/O errors and the space limit.
            self.fails_at = None;
            self.is_full = false;
        }
        self.paused_until = 0;
        self.clock_stopped = false;
    }

    /// Configures this host for a new member that joins a running cluster.
    pub(crate) fn join(&mut self, existing: ExistingCluster) {
        self.config.join(existing);
        self.is_member = true;
        self.is_old = false;
    }

    /// Restores the original bootstrap flags.
    pub(crate) fn forget_join(&mut self, number: usize, options: &Options) {
        self.config.initial_cluster = config(number, options).initial_cluster;
        (self.config.join_existing, self.config.existing) = (false, None);
        (self.config.formation, self.config.agreed_birth) = (0, None);
        self.config.counted.clear();
    }

    /// Gives a stopped host a disk without pending faults.
    pub(crate) fn replace_disk(&mut self, disk: SimDisk) {
        (self.disk, self.fails_at, self.is_full) = (disk, None, false);
    }

    /// Removes the member permanently and wipes its disk.
    pub(crate) fn clear(&mut self, number: usize) {
        self.disk.power_off();
        self.incarnation = None;
        self.process = None;
        self.disk = SimDisk::new();
        self.latent_corruption.clear();
        self.is_member = false;
        self.config.peer_urls = vec![peer_url(number)];
    }

    /// Cuts the power, and replaces the disk with an older copy.
    pub(crate) fn roll_back_disk(&mut self, copy: SimDisk, rng: &mut SimRng) {
        self.power_cut(rng);
        self.disk = copy;
    }

    /// Schedules a power cut or a kill for one of the next `calls` disk calls.
    pub(crate) fn crash_within(&mut self, calls: u64, fault: Fault, rng: &mut SimRng) {
        let at = self.disk.calls() + 1 + rng.below(calls);
        self.disk.fault_at(at, fault);
    }
}

/// The wall-clock time at virtual time `now`.
pub(crate) fn unix_ms(now: Micros) -> u64 {
    START_UNIX_MS + now / 1_000
}

pub(crate) fn peer_url(number: usize) -> String {
    format!("http://10.0.0.{}:2380", number + 1)
}

/// A host's second peer URL, to which a member update can move its member.
pub(crate) fn other_peer_url(number: usize) -> String {
    format!("http://10.0.1.{}:2380", number + 1)
}

fn config(number: usize, options: &Options) -> Config {
    let name = |number: usize| format!("m{number}");
    let url = peer_url;
    let client_url = format!("http://10.0.0.{}:2379", number + 1);
    let mut config = Config::single(&name(number), PathBuf::from("/data"), &url(number), &client_url);
    config.initial_cluster = (0..options.members).map(|number| (name(number), url(number))).collect();
    config.birth = api::Birth(number as u64);
    config.tick = Duration::from_micros(options.tick);
    config.election_ticks = options.election_ticks;
    config.pre_vote = options.pre_vote;
    config.auto_join = options.has_damage;
    config.catch_up_entries = options.catch_up_entries;
    config.snapshot_count = options.snapshot_count;
    // Low enough that runs with large entries reach this threshold before the entry count.
    config.snapshot_bytes = options.snapshot_count * 200;
    // Damage must be found at startup, because reads of corrupt data in a running member are not simulated.
    if !options.has_damage {
        // Always large and synced; large once it has grown, but rarely synced; or never large.
        config.large_database_bytes = [0, 32 << 10, u64::MAX][(options.seed % 3) as usize];
    }
    config.compaction_batch_limit = options.compaction_batch;
    config.quota_backend_bytes = options.quota as i64;
    config.lease_checkpoint = options.policies.lease_checkpoints;
    config.lease_checkpoint_persist = options.policies.lease_checkpoints;
    config.max_snapshots = 2;
    config.max_wals = 2;
    config.wal_options.segment_bytes = options.segment_bytes;
    config
}

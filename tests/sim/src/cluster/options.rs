//! A run's parameters. Each is drawn from the seed, unless the caller sets it.

use member::CheckKind;

use super::gray::FitnessPolicy;
use super::injected::InjectedBug;
use super::policies::Policies;
use super::rng::SimRng;
use super::{Micros, SECOND};

/// The operator's main activity in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operations {
    None,
    /// Members are removed and added.
    ChangeMembers,
    /// Some disks are rolled back to an older copy, once. Later writes may be lost, but the two histories must never be
    /// served side by side, and the new one must be consistent.
    PutDisksBack,
    /// All members but one are lost, once, and the survivor restarts with `--force-new-cluster`.
    ForceNewCluster,
    /// All members are replaced, once, by a cluster that is restored from an earlier snapshot.
    Restore,
}

/// The caller's overrides of the options that a seed would draw.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub members: Option<usize>,
    /// The duration of the workload and the faults, in virtual seconds.
    pub seconds: Option<u64>,
    /// Ends the run at this time, and checks only the clients' histories up to it.
    pub until: Option<Micros>,
    /// The bug to inject.
    pub planted: Option<InjectedBug>,
    pub operations: Option<Operations>,
    /// The database quota in bytes.
    pub quota: Option<u64>,
    /// Every run delays some messages for seconds.
    pub long_delays: bool,
    /// Every run has partial and one-way partitions, and links that lose large messages.
    pub gray: bool,
    /// Members' files are damaged or deleted, and no operator helps.
    pub damage: bool,
    /// The parts to disable, from [`super::parts::PARTS`].
    pub without: Vec<&'static str>,
}

/// The relative probability of each kind of fault. 0 disables it for the run.
#[derive(Clone, Debug, Default)]
pub struct Weights {
    pub cut_off: u64,
    pub one_way: u64,
    pub split: u64,
    pub power_cut: u64,
    pub power_cut_in_call: u64,
    pub kill: u64,
    pub kill_in_call: u64,
    pub pause: u64,
    pub slow_log: u64,
    pub slow_apply: u64,
    pub transfer: u64,
    pub leave: u64,
    pub defragment: u64,
    pub failing_disk: u64,
    pub full_disk: u64,
    pub rot: u64,
    pub misplaced_write: u64,
}

/// All parameters of a run. A pair of times is a range from which each use draws.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    /// The bug to inject.
    pub planted: Option<InjectedBug>,
    pub until: Option<Micros>,
    pub members: usize,
    /// The duration of the workload and the faults.
    pub busy: Micros,
    pub clients: u32,
    pub keys: u32,
    pub watchers: usize,
    /// A client's pause between two calls.
    pub think: (Micros, Micros),
    /// A client's timeout for a call.
    pub give_up: Micros,
    /// The percentage of calls that are lease requests or puts with a lease.
    pub lease_percent: u64,
    /// The percentage of the remaining calls that are compactions.
    pub compact_percent: u64,
    /// The percentage of the calls remaining after that which come from a [`super::RequestGenerator`]. The rest use the
    /// register keys.
    pub user_percent: u64,
    /// Clients are idle at times, often after an election. Members may restart meanwhile.
    pub has_idle_periods: bool,
    /// There is one key. It is often deleted, and history is often compacted to the newest revision.
    pub is_sparse: bool,
    /// At times, appends take longer than a lease's TTL while heartbeats pass, as on a congested link.
    pub slow_catch_up: bool,
    pub tick: Micros,
    pub election_ticks: u32,
    pub pre_vote: bool,
    /// The maximum clock drift in either direction, in parts per million.
    pub drift: u64,
    pub delay: (Micros, Micros),
    pub loss_percent: u64,
    /// The percentage of messages that are duplicated.
    pub twice_percent: u64,
    /// Per 1000 messages, how many arrive a second time, up to 30 s later.
    pub late_permille: u64,
    /// Late messages instead arrive only once, up to five minutes late. After recovery, the run continues until the
    /// last one has arrived.
    pub held_back: bool,
    /// Per 1000 messages, how many are delayed for up to 8 s, past an election. The rate for forwarded proposals is ten
    /// times as high.
    pub long_delay_permille: u64,
    /// Other messages overtake the responses to appends, so a leader commits long after a follower has.
    pub has_slow_acks: bool,
    /// Each link preserves message order, as a stream does.
    pub in_order: bool,
    /// The latency of a WAL sync.
    pub log_delay: (Micros, Micros),
    pub apply_delay: (Micros, Micros),
    pub commit_every: Micros,
    pub snapshot_count: u64,
    pub catch_up_entries: u64,
    pub segment_bytes: u64,
    /// The number of revisions that one slice of a compaction visits.
    pub compaction_batch: usize,
    /// Each restart draws new snapshot and compaction settings.
    pub settings_change: bool,
    /// The database quota in bytes. 0 selects the default, which no run reaches.
    pub quota: u64,
    /// An operator sets tight prefix quotas, and changes them now and then.
    pub prefix_quotas: bool,
    /// When authentication is enabled.
    pub auth_from: Option<Micros>,
    /// When a downgrade starts. It is cancelled soon after.
    pub downgrade_from: Option<Micros>,
    /// When a rolling upgrade from the previous minor version starts.
    pub upgrade_from: Option<Micros>,
    /// The mean time between faults; the maximum is twice that. 0 disables faults.
    pub fault_every: Micros,
    pub weights: Weights,
    /// Single links break, or lose large messages.
    pub has_gray_faults: bool,
    pub has_damage: bool,
    pub policies: Policies,
    /// How long a member stays down.
    pub down: (Micros, Micros),
    pub operations: Operations,
    /// The number of extra hosts for members that are added.
    pub spares: usize,
}

impl Options {
    /// Draws the options for a seed.
    pub fn of(seed: u64, settings: &Settings) -> Options {
        let mut seeded = SimRng::new(seed ^ 0x6f70_7469_6f6e_7321);
        let rng = &mut seeded;
        let drawn = rng.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7]);
        let has_damage = settings.damage || settings.planted.is_some_and(InjectedBug::needs_damage);
        let members = settings.members.unwrap_or(drawn).max(if has_damage { 3 } else { 0 });
        let delay = rng.pick(&[(50, 800), (500, 5_000), (1_000, 30_000), (1_000, 120_000)]);
        let drawn = rng.between(8, 16) * SECOND;
        let mut options = Options {
            seed,
            planted: settings.planted,
            until: settings.until,
            members,
            busy: settings.seconds.map_or(drawn, |seconds| seconds * SECOND),
            clients: rng.between(2, 6) as u32,
            keys: rng.between(1, 4) as u32,
            watchers: rng.between(1, 3) as usize,
            think: rng.pick(&[(1_000, 20_000), (5_000, 200_000), (50_000, 400_000)]),
            give_up: rng.between(1, 4) * SECOND,
            lease_percent: rng.pick(&[0, 5, 15]),
            compact_percent: rng.pick(&[0, 1, 3]),
            user_percent: rng.pick(&[0, 40, 80]),
            has_idle_periods: false,
            is_sparse: false,
            slow_catch_up: false,
            tick: rng.pick(&[50_000, 100_000, 100_000]),
            election_ticks: rng.between(5, 12) as u32,
            pre_vote: !rng.one_in(6),
            drift: rng.pick(&[0, 1_000, 50_000, 200_000]),
            delay,
            loss_percent: rng.pick(&[0, 0, 1, 5, 15]),
            twice_percent: rng.pick(&[0, 0, 2, 10]),
            late_permille: rng.pick(&[0, 0, 1, 10]),
            held_back: false,
            long_delay_permille: 0,
            has_slow_acks: seed % 8 == 7,
            in_order: rng.one_in(3),
            log_delay: rng.pick(&[(50, 300), (200, 5_000), (1_000, 60_000)]),
            apply_delay: rng.pick(&[(10, 200), (100, 4_000), (1_000, 30_000)]),
            commit_every: rng.pick(&[20_000, 100_000, 100_000, 1_000_000]),
            snapshot_count: rng.pick(&[15, 40, 100, 1_000_000]),
            catch_up_entries: rng.pick(&[5, 50, 5_000]),
            segment_bytes: rng.pick(&[16 << 10, 64 << 10]),
            compaction_batch: rng.pick(&[3, 20, 1_000]),
            settings_change: rng.one_in(3),
            quota: settings.quota.unwrap_or(rng.pick(&[0, 0, 0, 0, 0, 0, 256 << 10])),
            // Derived without the RNG, because an extra draw would change the runs of all other seeds.
            prefix_quotas: seed % 8 == 5,
            auth_from: rng.one_in(6).then(|| rng.between(2, 8) * SECOND),
            downgrade_from: rng.one_in(8).then(|| rng.between(2, 8) * SECOND),
            upgrade_from: (members > 1 && rng.one_in(8)).then(|| rng.between(2, 8) * SECOND),
            fault_every: rng.pick(&[0, 500_000, 1_000_000, 2_000_000, 4_000_000]),
            weights: Weights::random(rng),
            has_gray_faults: settings.gray || seed % 4 == 2,
            has_damage,
            down: rng.pick(&[(10_000, 300_000), (100_000, 3_000_000), (2_000_000, 6_000_000)]),
            policies: Policies::PLAIN,
            operations: Operations::None,
            spares: 0,
        };
        let drawn = rng.pick(&[
            Operations::None,
            Operations::None,
            Operations::ChangeMembers,
            Operations::ChangeMembers,
            Operations::PutDisksBack,
            Operations::ForceNewCluster,
            Operations::Restore,
        ]);
        if has_damage {
            // These would damage a second member, or let an operator help.
            (options.upgrade_from, options.weights.rot, options.weights.misplaced_write) = (None, 0, 0);
        } else {
            options.set_operations(settings.operations.unwrap_or(drawn));
        }
        if rng.one_in(25) {
            options.held_back = true;
            options.late_permille = options.late_permille.max(5);
        }
        options.policies = Policies::random(members, rng);
        if seed.is_multiple_of(3) {
            options.policies.fitness = FitnessPolicy::Varied;
        }
        if rng.one_in(3) || settings.long_delays {
            options.long_delay_permille = rng.pick(&[2, 10, 30]);
        }
        options.vary(settings, rng);
        for part in &settings.without {
            options.disable(part);
        }
        options
    }

    /// Draws the variants in which the end of the Raft log, an empty store or a new leader's catch-up lasts long enough
    /// to matter.
    fn vary(&mut self, settings: &Settings, rng: &mut SimRng) {
        let mut has = |part: &str, one_in: u64| rng.one_in(one_in) && !settings.without.contains(&part);
        (self.has_idle_periods, self.slow_catch_up) = (has("idle", 3), has("slow-catch-up", 4));
        self.is_sparse = has("sparse", 10);
        if has("early-snapshots", if self.has_idle_periods { 2 } else { 6 }) {
            self.snapshot_count = rng.pick(&[0, 0, 0, 2, 7]);
        }
        if self.is_sparse {
            (self.keys, self.lease_percent, self.user_percent, self.compact_percent) = (1, 0, 0, 20);
            self.think = (50_000, 400_000);
            self.policies.corruption_check =
                Some(rng.pick(&[CheckKind::Full, CheckKind::Compaction { forced: false }]));
        }
    }

    fn set_operations(&mut self, operations: Operations) {
        match operations {
            // Both need a second member.
            Operations::PutDisksBack | Operations::ForceNewCluster if self.members == 1 => {}
            Operations::ForceNewCluster | Operations::Restore => self.operations = operations,
            Operations::PutDisksBack => {
                self.operations = operations;
                // A watch would span two histories.
                self.watchers = 0;
            }
            Operations::ChangeMembers => {
                self.operations = operations;
                self.spares = 2;
            }
            Operations::None => {}
        }
    }

    /// The number of hosts, including spares.
    pub fn hosts(&self) -> usize {
        self.members + self.spares
    }

    /// The time within which the cluster must recover after the faults end.
    pub fn recovery_timeout(&self) -> Micros {
        90 * SECOND
    }
}

impl Weights {
    /// Disables some kinds of fault, so that the others also occur without them.
    fn random(rng: &mut SimRng) -> Weights {
        let mut weight = || rng.pick(&[0, 1, 1, 4]);
        Weights {
            cut_off: weight(),
            one_way: weight(),
            split: weight(),
            power_cut: weight(),
            power_cut_in_call: weight(),
            kill: weight(),
            kill_in_call: weight(),
            pause: weight(),
            slow_log: weight(),
            slow_apply: weight(),
            transfer: weight(),
            leave: weight(),
            defragment: weight(),
            failing_disk: weight(),
            full_disk: weight(),
            rot: weight(),
            misplaced_write: weight(),
        }
    }

    pub fn list(&self) -> [u64; 17] {
        [
            self.cut_off,
            self.one_way,
            self.split,
            self.power_cut,
            self.power_cut_in_call,
            self.kill,
            self.kill_in_call,
            self.pause,
            self.slow_log,
            self.slow_apply,
            self.transfer,
            self.leave,
            self.defragment,
            self.failing_disk,
            self.full_disk,
            self.rot,
            self.misplaced_write,
        ]
    }
}

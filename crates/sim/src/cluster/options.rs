//! What a run is like: all of it drawn from the seed, but what the caller fixes.

use member::maintenance::corruption::Kind;

use super::chance::Chance;
use super::planted::Planted;
use super::policies::Policies;
use super::{Micros, SECOND};

/// What those who run the cluster do to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operations {
    None,
    /// Members are removed and added.
    ChangeMembers,
    /// Some disks are put back to an older copy, once. What was written after it may be lost; but the two histories
    /// must not be served side by side, and what comes later must hold.
    PutDisksBack,
    /// All members but one are lost for good, once; that one begins a new cluster with what it has.
    ForceNewCluster,
    /// All members are given up, once, for a new cluster that begins with a snapshot saved before.
    Restore,
}

/// What the caller decides.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub members: Option<usize>,
    /// How long clients and faults are at work, in virtual seconds.
    pub seconds: Option<u64>,
    /// The run ends there, and what clients were told until then is judged.
    pub until: Option<Micros>,
    pub planted: Option<Planted>,
    pub operations: Option<Operations>,
    /// The most bytes that a database may have.
    pub quota: Option<u64>,
    /// Every run delays some messages for seconds.
    pub long_delays: bool,
    /// Of [`super::parts::PARTS`].
    pub without: Vec<&'static str>,
}

/// How likely each kind of fault is, as weights; 0: never in this run.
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

#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    pub planted: Option<Planted>,
    pub until: Option<Micros>,
    pub members: usize,
    pub busy: Micros,
    pub clients: u32,
    pub keys: u32,
    pub watchers: usize,
    /// Between two calls of a client.
    pub think: (Micros, Micros),
    pub give_up: Micros,
    /// Of 100 calls, those that make leases or puts with them.
    pub lease_percent: u64,
    /// Of the others, those that have history deleted, and those of all kinds on other keys.
    pub compact_percent: u64,
    pub user_percent: u64,
    /// Clients are idle at times, often after an election. Members may restart meanwhile.
    pub has_idle_periods: bool,
    /// There is one key. It is often deleted, and history is often compacted to the newest revision.
    pub is_sparse: bool,
    /// At times, appends take longer than a lease's TTL while heartbeats pass, as on a link that is full of backlog.
    pub slow_catch_up: bool,
    pub tick: Micros,
    pub election_ticks: u32,
    pub pre_vote: bool,
    /// Each clock runs fast or slow by up to so many millionths.
    pub drift: u64,
    pub delay: (Micros, Micros),
    pub loss_percent: u64,
    pub twice_percent: u64,
    /// Of 1000 messages, those that come once more, long after.
    pub late_permille: u64,
    /// Those come once, and up to five minutes late. When all is well again, the cluster goes on until the last one has
    /// come.
    pub held_back: bool,
    /// Of 1000 messages, those whose only copy is delayed for up to eight seconds, past an election. Forwarded proposals
    /// are ten times as likely to be.
    pub long_delay_permille: u64,
    /// Messages of one link keep their order, as on a stream.
    pub in_order: bool,
    pub log_delay: (Micros, Micros),
    pub apply_delay: (Micros, Micros),
    pub commit_every: Micros,
    pub snapshot_count: u64,
    pub catch_up_entries: u64,
    pub segment_bytes: u64,
    /// Revisions that one slice of a compaction looks at.
    pub compaction_batch: usize,
    /// Each start may have other settings.
    pub settings_change: bool,
    /// The most bytes that a database may have; 0: more than it gets.
    pub quota: u64,
    /// An operator sets tight prefix quotas, and changes them now and then.
    pub prefix_quotas: bool,
    /// When authentication is switched on.
    pub auth_from: Option<Micros>,
    /// When a downgrade begins, which is cancelled soon after.
    pub downgrade_from: Option<Micros>,
    /// When members of the release before begin to be replaced, one after the other.
    pub upgrade_from: Option<Micros>,
    /// Between two faults, at most; 0: none.
    pub fault_every: Micros,
    pub weights: Weights,
    pub policies: Policies,
    /// How long a member stays down.
    pub down: (Micros, Micros),
    pub operations: Operations,
    /// Machines beside those of the first members, for those that are added.
    pub spares: usize,
}

impl Options {
    /// The options of a seed.
    pub fn of(seed: u64, settings: &Settings) -> Options {
        let mut chance = Chance::new(seed ^ 0x6f70_7469_6f6e_7321);
        let c = &mut chance;
        let drawn = c.pick(&[1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7]);
        let members = settings.members.unwrap_or(drawn);
        let delay = c.pick(&[(50, 800), (500, 5_000), (1_000, 30_000), (1_000, 120_000)]);
        let drawn = c.between(8, 16) * SECOND;
        let mut options = Options {
            seed,
            planted: settings.planted,
            until: settings.until,
            members,
            busy: settings.seconds.map_or(drawn, |seconds| seconds * SECOND),
            clients: c.between(2, 6) as u32,
            keys: c.between(1, 4) as u32,
            watchers: c.between(1, 3) as usize,
            think: c.pick(&[(1_000, 20_000), (5_000, 200_000), (50_000, 400_000)]),
            give_up: c.between(1, 4) * SECOND,
            lease_percent: c.pick(&[0, 5, 15]),
            compact_percent: c.pick(&[0, 1, 3]),
            user_percent: c.pick(&[0, 40, 80]),
            has_idle_periods: false,
            is_sparse: false,
            slow_catch_up: false,
            tick: c.pick(&[50_000, 100_000, 100_000]),
            election_ticks: c.between(5, 12) as u32,
            pre_vote: !c.one_in(6),
            drift: c.pick(&[0, 1_000, 50_000, 200_000]),
            delay,
            loss_percent: c.pick(&[0, 0, 1, 5, 15]),
            twice_percent: c.pick(&[0, 0, 2, 10]),
            late_permille: c.pick(&[0, 0, 1, 10]),
            held_back: false,
            long_delay_permille: 0,
            in_order: c.one_in(3),
            log_delay: c.pick(&[(50, 300), (200, 5_000), (1_000, 60_000)]),
            apply_delay: c.pick(&[(10, 200), (100, 4_000), (1_000, 30_000)]),
            commit_every: c.pick(&[20_000, 100_000, 100_000, 1_000_000]),
            snapshot_count: c.pick(&[15, 40, 100, 1_000_000]),
            catch_up_entries: c.pick(&[5, 50, 5_000]),
            segment_bytes: c.pick(&[16 << 10, 64 << 10]),
            compaction_batch: c.pick(&[3, 20, 1_000]),
            settings_change: c.one_in(3),
            quota: settings.quota.unwrap_or(c.pick(&[0, 0, 0, 0, 0, 0, 256 << 10])),
            // Not drawn, so that the other seeds keep their runs.
            prefix_quotas: seed % 8 == 5,
            auth_from: c.one_in(6).then(|| c.between(2, 8) * SECOND),
            downgrade_from: c.one_in(8).then(|| c.between(2, 8) * SECOND),
            upgrade_from: (members > 1 && c.one_in(8)).then(|| c.between(2, 8) * SECOND),
            fault_every: c.pick(&[0, 500_000, 1_000_000, 2_000_000, 4_000_000]),
            weights: Weights::drawn(c),
            down: c.pick(&[(10_000, 300_000), (100_000, 3_000_000), (2_000_000, 6_000_000)]),
            policies: Policies::PLAIN,
            operations: Operations::None,
            spares: 0,
        };
        let drawn = c.pick(&[
            Operations::None,
            Operations::None,
            Operations::ChangeMembers,
            Operations::ChangeMembers,
            Operations::PutDisksBack,
            Operations::ForceNewCluster,
            Operations::Restore,
        ]);
        options.operate(settings.operations.unwrap_or(drawn));
        if c.one_in(25) {
            options.held_back = true;
            options.late_permille = options.late_permille.max(5);
        }
        options.policies = Policies::drawn(members, c);
        if c.one_in(3) || settings.long_delays {
            options.long_delay_permille = c.pick(&[2, 10, 30]);
        }
        options.vary(settings, c);
        for part in &settings.without {
            options.leave_out(part);
        }
        options
    }

    /// The shapes of a run in which the end of the Raft log, an empty store or a new leader lasts long enough to matter.
    fn vary(&mut self, settings: &Settings, c: &mut Chance) {
        let mut has = |part: &str, one_in: u64| c.one_in(one_in) && !settings.without.contains(&part);
        (self.has_idle_periods, self.slow_catch_up) = (has("idle", 3), has("slow-catch-up", 4));
        self.is_sparse = has("sparse", 10);
        if has("early-snapshots", if self.has_idle_periods { 2 } else { 6 }) {
            self.snapshot_count = c.pick(&[0, 0, 0, 2, 7]);
        }
        if self.is_sparse {
            (self.keys, self.lease_percent, self.user_percent, self.compact_percent) = (1, 0, 0, 20);
            self.think = (50_000, 400_000);
            self.policies.corruption_check = Some(c.pick(&[Kind::Full, Kind::Compaction { forced: false }]));
        }
    }

    fn operate(&mut self, operations: Operations) {
        match operations {
            // Nobody is left to disagree.
            Operations::PutDisksBack | Operations::ForceNewCluster if self.members == 1 => {}
            Operations::ForceNewCluster | Operations::Restore => self.operations = operations,
            Operations::PutDisksBack => {
                self.operations = operations;
                // They would follow two histories.
                self.watchers = 0;
            }
            Operations::ChangeMembers => {
                self.operations = operations;
                self.spares = 2;
            }
            Operations::None => {}
        }
    }

    /// All machines.
    pub fn hosts(&self) -> usize {
        self.members + self.spares
    }

    /// How long after the last fault everything has to be well again.
    pub fn recovery(&self) -> Micros {
        90 * SECOND
    }
}

impl Weights {
    /// Some kinds are left out, so that others are seen alone.
    fn drawn(c: &mut Chance) -> Weights {
        let mut weight = || c.pick(&[0, 1, 1, 4]);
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

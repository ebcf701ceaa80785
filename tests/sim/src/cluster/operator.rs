//! The simulated operator: its periodic step, forced new clusters, and disk rollbacks.

use api::MemberId;
use world::sim::SimDisk;

use super::SECOND;
use super::disks;
use super::events::Event;
use super::options::Operations;
use super::run::Cluster;

/// Copies of some members' disks, all taken at the same moment.
pub(super) struct DiskCopies {
    disks: Vec<(usize, SimDisk)>,
    term: u64,
}

impl Cluster {
    pub(super) fn operate(&mut self) {
        let after = self.rng.between(200_000, SECOND);
        self.schedule(after, Event::Operate);
        self.run_housekeeping();
        self.start_impostor();
        let is_due = self.options.has_idle_periods && self.rng.one_in(30);
        self.begin_idle_period(is_due);
        if self.rng.one_in(4) {
            self.check_crashed_database();
        }
        match self.options.operations {
            Operations::None if self.options.has_damage => {
                self.scrub();
                self.damage_next();
            }
            Operations::None => {}
            Operations::ChangeMembers => self.change_members(),
            Operations::PutDisksBack if self.faults_ended_at.is_none() && !self.has_rolled_back => {
                self.copy_or_roll_back()
            }
            Operations::PutDisksBack => {}
            Operations::ForceNewCluster if self.faults_ended_at.is_none() && self.now > 4 * SECOND => {
                if self.rng.one_in(3) && self.all_members_ready() {
                    self.force_new_cluster();
                }
            }
            Operations::Restore if self.faults_ended_at.is_none() => self.save_or_restore(),
            Operations::ForceNewCluster | Operations::Restore => {}
        }
    }

    /// Destroys all members but the one with the most up-to-date Raft log, and restarts that with
    /// `--force-new-cluster`. It has every acknowledged write, and the cluster then grows again from it.
    fn force_new_cluster(&mut self) {
        let members: Vec<(MemberId, usize)> =
            self.member_hosts.iter().map(|(id, host)| (MemberId(*id), *host)).collect();
        for (_, host) in &members {
            self.hosts[*host].kill(&mut self.rng);
        }
        // The survivor can still lose power before it starts, so its unsynced entries do not count.
        let ends = members
            .iter()
            .filter_map(|(_, host)| Some((self.hosts[*host].synced_log_end()?, *host)));
        let Some((_, survivor)) = ends.max() else { return };
        for (member, host) in members.into_iter().filter(|(_, host)| *host != survivor) {
            self.free_host(host, member);
        }
        self.trace.mark(self.now, survivor, "restarts with --force-new-cluster", [0; 4]);
        // It has every acknowledged write, and the checks follow one sequence of revisions.
        self.hosts[survivor].config.force_bumps_revision = false;
        self.hosts[survivor].config.force = lifecycle::Force::Twice;
        self.invariants.forget_leaders();
        self.options.operations = Operations::ChangeMembers;
        self.schedule_restart(survivor);
    }

    fn copy_or_roll_back(&mut self) {
        let running = self.hosts.iter().filter_map(|host| host.incarnation.as_ref());
        let term = running.map(|incarnation| incarnation.leader().0).max().unwrap_or(0);
        match self.copies.take() {
            // Roll back only within a term. Otherwise members would forget their votes and could elect two leaders in
            // one term, which no member can detect in time.
            Some(copies) if copies.term == term => {
                if self.rng.one_in(3) {
                    self.roll_back(copies);
                } else {
                    self.copies = Some(copies);
                }
            }
            _ if self.now > 3 * SECOND => {
                let count = 1 + self.rng.below(self.hosts.len() as u64 - 1) as usize;
                let first = self.rng.below(self.hosts.len() as u64) as usize;
                let hosts = (0..count).map(|nth| (first + nth) % self.hosts.len());
                let disks: Vec<_> = hosts.map(|host| (host, self.hosts[host].disk.crash(host as u64))).collect();
                // For the same reason, each copy must hold the current term, and its vote if that may still decide the
                // election.
                let is_decided = self.invariants.has_leader(term);
                let log_state =
                    |(host, disk): &(usize, SimDisk)| disks::read_log_state(disk, &self.hosts[*host].config).ok();
                let states: Option<Vec<_>> = disks.iter().map(|copy| Some(log_state(copy)?.hard_state)).collect();
                let Some(states) = states.filter(|states| states.iter().all(|state| state.term() >= term)) else {
                    return;
                };
                if is_decided || states.iter().all(|state| state.vote() != 0) {
                    self.copies = Some(DiskCopies { disks, term });
                } else {
                    self.reach("a copy of a disk was discarded, because it lacked a deciding vote");
                }
            }
            _ => {}
        }
    }

    fn roll_back(&mut self, copies: DiskCopies) {
        let others: Vec<usize> = (0..self.hosts.len())
            .filter(|host| copies.disks.iter().all(|(rolled_back, _)| rolled_back != host))
            .collect();
        // The other members meet the rolled-back ones after a partition, after a pause, or at once.
        match self.rng.below(3) {
            0 => self.partition(&others),
            1 => others.iter().for_each(|host| self.pause(*host)),
            _ => {}
        }
        for (host, disk) in copies.disks {
            self.trace
                .mark(self.now, host, "has its disk rolled back: to term {}", [copies.term, 0, 0, 0]);
            self.hosts[host].roll_back_disk(disk, &mut self.rng);
            self.schedule_restart(host);
        }
        // The cluster now has a new history, which is checked separately.
        self.has_rolled_back = true;
        self.clients.start_new_history();
        self.invariants.record_rollback(copies.term);
    }
}

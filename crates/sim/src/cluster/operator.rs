//! Whoever runs the cluster: what is to be done next, and disks that are put back to an older copy.

use api::MemberId;
use world::sim::SimDisk;

use super::SECOND;
use super::agenda::Event;
use super::disks;
use super::options::Operations;
use super::run::Cluster;

/// Copies of some members' disks, all of one moment.
pub(super) struct Copies {
    disks: Vec<(usize, SimDisk)>,
    term: u64,
}

impl Cluster {
    pub(super) fn operate(&mut self) {
        let after = self.chance.between(200_000, SECOND);
        self.plan(after, Event::Operate);
        self.keep_house();
        self.start_impostor();
        let is_due = self.options.has_idle_periods && self.chance.one_in(30);
        self.begin_idle_period(is_due);
        if self.chance.one_in(4) {
            self.look_through_a_database();
        }
        match self.options.operations {
            Operations::None => {}
            Operations::ChangeMembers => self.change_members(),
            Operations::PutDisksBack if self.calm_since.is_none() && !self.has_forgotten => self.copy_or_put_back(),
            Operations::PutDisksBack => {}
            Operations::ForceNewCluster if self.calm_since.is_none() && self.now > 4 * SECOND => {
                if self.chance.one_in(3) && self.is_complete() {
                    self.force_new_cluster();
                }
            }
            Operations::Restore if self.calm_since.is_none() => self.save_or_restore(),
            Operations::ForceNewCluster | Operations::Restore => {}
        }
    }

    /// All machines but one are gone for good: the member whose log goes furthest goes on alone. It has all that was
    /// acknowledged, and the cluster grows again from there.
    fn force_new_cluster(&mut self) {
        let members: Vec<(MemberId, usize)> = self.places.iter().map(|(id, host)| (MemberId(*id), *host)).collect();
        for (_, host) in &members {
            self.hosts[*host].kill(&mut self.chance);
        }
        let ends = members.iter().filter_map(|(_, host)| Some((self.hosts[*host].log_end()?, *host)));
        let Some((_, survivor)) = ends.max() else { return };
        for (member, host) in members.into_iter().filter(|(_, host)| *host != survivor) {
            self.clear(host, member);
        }
        self.trace.mark(self.now, survivor, "is forced to be a cluster of its own", [0; 4]);
        self.hosts[survivor].config.force_new_cluster = true;
        self.hosts[survivor].config.others_given_up = true;
        self.laws.forget_leaders();
        self.options.operations = Operations::ChangeMembers;
        self.start_again(survivor);
    }

    fn copy_or_put_back(&mut self) {
        let lives = self.hosts.iter().filter_map(|host| host.life.as_ref());
        let term = lives.map(|life| life.leader().0).max().unwrap_or(0);
        match self.copies.take() {
            // Of a later term the copies would have forgotten for whom they voted, and two leaders could have the
            // same term: no member can notice that before it is too late.
            Some(copies) if copies.term == term => {
                if self.chance.one_in(3) {
                    self.put_back(copies);
                } else {
                    self.copies = Some(copies);
                }
            }
            _ if self.now > 3 * SECOND => {
                let count = 1 + self.chance.below(self.hosts.len() as u64 - 1) as usize;
                let first = self.chance.below(self.hosts.len() as u64) as usize;
                let hosts = (0..count).map(|nth| (first + nth) % self.hosts.len());
                let disks: Vec<_> = hosts.map(|host| (host, self.hosts[host].disk.crash(host as u64))).collect();
                // A term that is not on the disk yet would be a later one. So would a vote that may still decide it.
                let is_decided = self.laws.has_leader(term);
                let found = |(host, disk): &(usize, SimDisk)| disks::found(disk, &self.hosts[*host].config).ok();
                let states: Option<Vec<_>> = disks.iter().map(|copy| Some(found(copy)?.hard_state)).collect();
                let Some(states) = states.filter(|states| states.iter().all(|state| state.term() >= term)) else {
                    return;
                };
                if is_decided || states.iter().all(|state| state.vote() != 0) {
                    self.copies = Some(Copies { disks, term });
                } else {
                    self.reach("a copy of a disk was discarded, because it lacked a deciding vote");
                }
            }
            _ => {}
        }
    }

    fn put_back(&mut self, copies: Copies) {
        let others: Vec<usize> = (0..self.hosts.len())
            .filter(|host| copies.disks.iter().all(|(put_back, _)| put_back != host))
            .collect();
        // The others hear of it at once, later, or when they wake up.
        match self.chance.below(3) {
            0 => self.cut_off(&others),
            1 => others.iter().for_each(|host| self.pause(*host)),
            _ => {}
        }
        for (host, disk) in copies.disks {
            self.trace
                .mark(self.now, host, "gets an older copy of its disk: of term {}", [copies.term, 0, 0, 0]);
            self.hosts[host].put_back(disk, &mut self.chance);
            self.start_again(host);
        }
        // What the cluster knows from here on is another history, and is judged for itself.
        self.has_forgotten = true;
        self.clients.begin_again();
        self.laws.begin_again(copies.term);
    }
}

//! What follows a member's exit or failed startup.

use api::MemberId;

use super::events::Event;
use super::incarnation::Stop;
use super::run::Cluster;

impl Cluster {
    /// Handles a member's exit or failed startup. The run fails unless a removal or an injected fault explains it.
    pub(super) fn handle_exit(&mut self, host: usize, stop: &Stop) {
        let occupant = self
            .member_hosts
            .iter()
            .find(|(_, at)| **at == host)
            .map(|(member, _)| MemberId(*member));
        if let Some(member) = occupant.filter(|member| self.is_removed(*member)) {
            return self.free_host(host, member);
        }
        if stop.0.contains("permanently removed") {
            // The other members will learn of the removal too.
            self.hosts[host].process = None;
            return self.schedule_restart(host);
        }
        if !self.hosts[host].is_disk_dead() {
            if self.hosts[host].is_disk_failing() {
                self.trace.mark(
                    self.now,
                    host,
                    "exits on a disk error: after call {}",
                    [self.hosts[host].disk.calls(), 0, 0, 0],
                );
                self.reach("a member exited on a disk error");
                // After a failed directory sync, syncs keep failing until the file system is remounted.
                if self.faults_ended_at.is_some() || self.rng.one_in(3) {
                    self.hosts[host].power_cut(&mut self.rng);
                } else {
                    self.hosts[host].kill(&mut self.rng);
                }
                return self.schedule_restart(host);
            }
            if !self.has_rolled_back || !stop.is_contradiction() {
                return self.fail(format!("m{host} exits unexpectedly: {}", stop.0));
            }
            // The member stays down, because an operator must decide which history is valid.
            self.trace.mark(self.now, host, "stops, contradicted by its leader", [0; 4]);
            self.contradicted += 1;
            self.hosts[host].incarnation = None;
            self.hosts[host].is_member = false;
            return;
        }
        self.trace.mark(
            self.now,
            host,
            "crashes during a disk call: number {}",
            [self.hosts[host].disk.calls(), 0, 0, 0],
        );
        self.hosts[host].finish_crash(&mut self.rng);
        self.schedule_restart(host);
    }

    pub(crate) fn schedule_restart(&mut self, host: usize) {
        self.refuse_connections(host);
        let (min, max) = self.options.down;
        let after = self.rng.between(min, max);
        self.schedule(after, Event::Start(host));
    }
}

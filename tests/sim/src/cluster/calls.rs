//! Carries calls and replies between clients and members, and polls the watchers.

use super::clients::Call;
use super::events::Event;
use super::requests::{self, Reply, Request};
use super::run::Cluster;
use super::trace::NO_HOST;
use super::{Micros, SECOND};
use crate::checkers::responses;

impl Cluster {
    pub(super) fn deliver_request(&mut self, host: usize, id: u64, request: Request) {
        self.trace.line(self.now, host, "receives a request: call {}", [id, 0, 0, 0]);
        if self.hosts[host].incarnation.is_none() {
            let delay = self.rng.between(100, 3_000);
            return self.schedule(delay, Event::Reply(id, Reply::NotDone));
        }
        self.with_member(host, None, |member, out| member.request(id, request, out));
    }

    /// Starts a client's next call. The clients after the first `options.clients` are the recovery probes, one per
    /// host.
    pub(super) fn client(&mut self, client: usize) {
        if let Some(host) = client.checked_sub(self.options.clients as usize) {
            if !self.hosts[host].is_member {
                return;
            }
            let call = self.clients.probe(client, host, self.now);
            return self.send_call(client, call);
        }
        if self.faults_ended_at.is_some_and(|since| self.now > since + SECOND) {
            return;
        }
        if self.now < self.idle_until {
            return self.schedule(self.idle_until - self.now, Event::Client(client));
        }
        let call = self.clients.next_call(client, self.now, &mut self.rng);
        self.send_call(client, call);
    }

    fn send_call(&mut self, client: usize, call: Call) {
        let Call { id, host, request } = call;
        self.trace.line(self.now, host, request.trace_template(), [id, client as u64, 0, 0]);
        let delay = self.rng.between(50, 3_000);
        self.schedule(delay, Event::Request(host, id, request));
        self.schedule(self.options.give_up, Event::CallTimeout(id));
    }

    fn schedule_next_call(&mut self, client: usize) {
        let (min, max) = self.options.think;
        let after = self.rng.between(min, max);
        self.schedule(after, Event::Client(client));
    }

    pub(super) fn deliver_reply(&mut self, id: u64, reply: &Reply) {
        let revision = requests::response(reply).map_or(0, |response| responses::revision(&response));
        if revision > self.timeline.last() && !self.has_rolled_back {
            let last = self.timeline.last();
            return self.fail(format!("a response has revision {revision}, but the newest is {last}: {reply:?}"));
        }
        if matches!(reply, Reply::NoLease)
            && let Some(lease) = self.clients.live_lease(id).filter(|_| !self.has_rolled_back)
        {
            return self.fail(format!("lease {lease} is reported as not found, but exists"));
        }
        let Some((client, served)) = self.clients.on_reply(id, reply, self.now) else {
            return;
        };
        self.trace.line(
            self.now,
            NO_HOST,
            "response: call {} of client {}, served: {y}, revision {}",
            [id, client as u64, u64::from(served), revision as u64],
        );
        match client.checked_sub(self.options.clients as usize) {
            Some(host) if served => {
                self.probed[host] = true;
                // After a disk rollback, a member with the lost history may notice only once the others' Raft log is as
                // long as its own, so keep writing.
                if self.has_rolled_back && !self.all_are_probed() {
                    self.schedule_next_call(client);
                }
            }
            _ => self.schedule_next_call(client),
        }
    }

    pub(super) fn time_out_call(&mut self, id: u64) {
        if let Some(client) = self.clients.on_timeout(id) {
            self.trace
                .line(self.now, NO_HOST, "no response: call {} of client {}", [id, client as u64, 0, 0]);
            self.schedule_next_call(client);
        }
    }

    pub(super) fn poll_watcher(&mut self, number: usize) {
        let after: Micros = self.rng.between(1_000, 60_000);
        self.schedule(after, Event::Poll(number));
        let watcher = &mut self.watchers[number];
        let incarnation = watcher
            .host()
            .and_then(|host| self.hosts[host].incarnation.as_ref().map(|incarnation| (host, incarnation)));
        match incarnation {
            Some((host, _)) if self.hosts[host].pause_remaining(self.now) > 0 => {}
            Some((host, incarnation)) if watcher.is_attached_to(host, incarnation.number) => {
                if let Err(reason) = watcher.poll(incarnation, &self.timeline) {
                    return self.fail(format!("watch {number} through m{host}: {reason}"));
                }
                if self.rng.one_in(25) {
                    self.watchers[number].detach();
                } else if self.rng.one_in(10) {
                    self.watchers[number].trigger_progress(&mut self.rng);
                }
            }
            _ => {
                let host = self.rng.below(self.hosts.len() as u64) as usize;
                let awake = Some(&self.hosts[host]).filter(|host| host.pause_remaining(self.now) == 0);
                if let Some(incarnation) = awake.and_then(|host| host.incarnation.as_ref())
                    && let Err(reason) = watcher.attach(host, incarnation, &self.timeline)
                {
                    self.fail(format!("watch {number} through m{host}: {reason}"));
                }
            }
        }
    }
}

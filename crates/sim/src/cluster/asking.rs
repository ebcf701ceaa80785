//! Carries calls and replies between clients and members, and polls the watchers.

use super::agenda::Event;
use super::clients::Call;
use super::requests::{self, Reply, Request};
use super::run::Cluster;
use super::trace::NONE;
use super::{Micros, SECOND};
use crate::checkers::answers;

impl Cluster {
    pub(super) fn requested(&mut self, host: usize, id: u64, request: Request) {
        self.trace.line(self.now, host, "is asked: call {}", [id, 0, 0, 0]);
        if self.hosts[host].life.is_none() {
            let late = self.chance.between(100, 3_000);
            return self.plan(late, Event::Reply(id, Reply::NotDone));
        }
        self.at(host, None, |l, out| l.request(id, request, out));
    }

    /// Starts a client's next call. The clients after the first `options.clients` are the recovery probes, one per
    /// host.
    pub(super) fn client(&mut self, client: usize) {
        if let Some(host) = client.checked_sub(self.options.clients as usize) {
            if !self.hosts[host].is_member {
                return;
            }
            let call = self.clients.probe(client, host, self.now);
            return self.ask(client, call);
        }
        if self.calm_since.is_some_and(|since| self.now > since + SECOND) {
            return;
        }
        if self.now < self.idle_until {
            return self.plan(self.idle_until - self.now, Event::Client(client));
        }
        let call = self.clients.call(client, self.now, &mut self.chance);
        self.ask(client, call);
    }

    fn ask(&mut self, client: usize, call: Call) {
        let Call { id, host, request } = call;
        self.trace.line(self.now, host, request.title(), [id, client as u64, 0, 0]);
        let late = self.chance.between(50, 3_000);
        self.plan(late, Event::Request(host, id, request));
        self.plan(self.options.give_up, Event::GiveUp(id));
    }

    fn think(&mut self, client: usize) {
        let (least, most) = self.options.think;
        let after = self.chance.between(least, most);
        self.plan(after, Event::Client(client));
    }

    pub(super) fn replied(&mut self, id: u64, reply: &Reply) {
        let revision = requests::response(reply).map_or(0, |response| answers::revision(&response));
        if revision > self.timeline.last() && !self.has_forgotten {
            let last = self.timeline.last();
            return self.fail(format!("an answer is of revision {revision}, and {last} is the newest: {reply:?}"));
        }
        if matches!(reply, Reply::NoLease)
            && let Some(lease) = self.clients.live_lease(id).filter(|_| !self.has_forgotten)
        {
            return self.fail(format!("lease {lease} is reported as not found, and exists"));
        }
        let Some((client, well)) = self.clients.replied(id, reply, self.now) else {
            return;
        };
        self.trace.line(
            self.now,
            NONE,
            "answer: call {} of client {}, served: {y}, revision {}",
            [id, client as u64, u64::from(well), revision as u64],
        );
        match client.checked_sub(self.options.clients as usize) {
            Some(host) if well => {
                self.probed[host] = true;
                // After a disk rollback, a member with the lost history may notice only once the others' Raft log is as
                // long as its own, so keep writing.
                if self.has_forgotten && !self.all_are_probed() {
                    self.think(client);
                }
            }
            _ => self.think(client),
        }
    }

    pub(super) fn gave_up(&mut self, id: u64) {
        if let Some(client) = self.clients.gave_up(id) {
            self.trace
                .line(self.now, NONE, "no answer: call {} of client {}", [id, client as u64, 0, 0]);
            self.think(client);
        }
    }

    pub(super) fn poll(&mut self, number: usize) {
        let after: Micros = self.chance.between(1_000, 60_000);
        self.plan(after, Event::Poll(number));
        let watcher = &mut self.watchers[number];
        let life = watcher
            .host()
            .and_then(|host| self.hosts[host].life.as_ref().map(|life| (host, life)));
        match life {
            Some((host, _)) if self.hosts[host].still_paused(self.now) > 0 => {}
            Some((host, life)) if watcher.is_at(host, life.number) => {
                if let Err(what) = watcher.poll(life, &self.timeline) {
                    return self.fail(format!("watch {number} through m{host}: {what}"));
                }
                if self.chance.one_in(25) {
                    self.watchers[number].detach();
                } else if self.chance.one_in(10) {
                    self.watchers[number].disturb(&mut self.chance);
                }
            }
            _ => {
                let host = self.chance.below(self.hosts.len() as u64) as usize;
                let awake = Some(&self.hosts[host]).filter(|host| host.still_paused(self.now) == 0);
                if let Some(life) = awake.and_then(|host| host.life.as_ref())
                    && let Err(what) = watcher.attach(host, life, &self.timeline)
                {
                    self.fail(format!("watch {number} through m{host}: {what}"));
                }
            }
        }
    }
}

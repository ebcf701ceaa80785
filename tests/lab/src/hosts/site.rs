//! The hosts and the network under test. Each fault and procedure runs in a thread of its own, and shares them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::bail;
use api::pb::etcdserverpb as pb;
use client::Client;
use testkit::member::Signal;
use testkit::network::{Link, Network};

use super::endpoints::{Credentials, Endpoints};
use super::host::Host;
use super::journal::{Effect, Event, Journal, Observation, Span, Time};
use super::pki::Pki;
use super::profile::Profile;
use crate::checks::resources;
use crate::scenario::Scenario;
use crate::trial::Trial;

const POLL: Duration = Duration::from_millis(10);
/// A pause of the harness from this length on is recorded, because it may have paused the members too.
const MACHINE_STALL: Duration = Duration::from_secs(1);

/// The same for a delay that already makes the links slow, because this process forwards their packets.
const LATENESS: Duration = Duration::from_millis(30);

/// A part of a host that only one fault or procedure uses at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// The service manager starts no process while this is claimed.
    Process,
    DiskSpeed,
    Space,
    Data,
    /// A power loss or a full disk can cost a member its checksums. Damage that it has not found by then
    /// [remains undetected](../../../../docs/operating/repair.md#what-remains-undetected).
    Checksums,
    Clock,
}

pub(crate) struct Site {
    pub trial: Trial,
    pub dir: PathBuf,
    epoch: Instant,
    runtime: tokio::runtime::Handle,
    network: Network,
    /// The faults of links, by the index of their span.
    link_faults: Mutex<Vec<LinkFault>>,
    /// The voters, and with the profile `healing` one spare host.
    hosts: Vec<Mutex<Host>>,
    /// For each host, and the rehearsal host: a client as root, with a short timeout.
    controls: Vec<Client>,
    claims: Mutex<BTreeSet<(u8, Part)>>,
    journal: Mutex<Journal>,
    pub pki: Mutex<Pki>,
    /// Held by a procedure that restarts, adds or removes members. An operator runs one of those at a time.
    pub operator: Mutex<()>,
    /// The number of members that may have lost data. A cluster survives that only for a minority.
    pub endangered: Mutex<u8>,
    /// The time in milliseconds by which every wait must have ended.
    deadline_ms: AtomicU64,
    failures: Mutex<Vec<String>>,
    is_aborted: AtomicBool,
    was_late: AtomicBool,
    /// A member that the first fault does not hit, whether it aims at the leader or at a follower.
    bystander: OnceLock<u8>,
}

struct LinkFault {
    span: usize,
    links: Vec<(u8, u8)>,
    conditions: Link,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Releases its parts when it is dropped.
pub(crate) struct Claim<'a> {
    site: &'a Site,
    parts: Vec<(u8, Part)>,
}

impl Claim<'_> {
    pub(crate) fn release(&mut self, part: Part) {
        for released in self.parts.extract_if(.., |(_, held)| *held == part) {
            lock(&self.site.claims).remove(&released);
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        lock(&self.site.claims).retain(|part| !self.parts.contains(part));
    }
}

/// Ends its span, and any fault of links that belongs to it, when it is dropped.
pub(crate) struct OpenSpan<'a> {
    site: &'a Site,
    index: usize,
}

impl OpenSpan<'_> {
    pub(crate) fn describe(&self, detail: &str) {
        self.site.journal().spans[self.index].detail += detail;
    }

    /// Records that the step has done nothing, so that it does not count.
    pub(crate) fn cancel(&self, reason: &str) {
        self.describe(reason);
        self.site.journal().spans[self.index].kind = None;
    }

    pub(crate) fn impair(&self, links: Vec<(u8, u8)>, conditions: Link) {
        let span = self.index;
        self.site.change_links(|faults| faults.push(LinkFault { span, links, conditions }));
    }
}

impl Drop for OpenSpan<'_> {
    fn drop(&mut self) {
        self.site.change_links(|faults| faults.retain(|fault| fault.span != self.index));
        self.site.journal().spans[self.index].until = self.site.now();
    }
}

impl Site {
    /// Mounts the volumes, and starts no member.
    pub(crate) fn open(trial: &Trial, dir: &Path, roster: BTreeSet<u8>) -> anyhow::Result<Site> {
        let profile = trial.scenario.profile;
        let hosts = trial.scenario.size() + u8::from(profile == Profile::Healing);
        let pki = Pki::create(&dir.join("pki"), hosts + 1)?;
        let open_host = |number| Ok(Mutex::new(Host::open(trial, dir, number)?));
        let round_trip = if profile.has_delays() {
            production::ROUND_TRIP
        } else {
            Duration::ZERO
        };
        Ok(Site {
            trial: trial.clone(),
            dir: dir.to_owned(),
            epoch: Instant::now(),
            runtime: tokio::runtime::Handle::current(),
            network: Network::new(hosts + 1, round_trip)?,
            link_faults: Mutex::default(),
            hosts: (1..=hosts).map(open_host).collect::<anyhow::Result<_>>()?,
            controls: endpoints(hosts + 1, profile.has_tls().then_some(&pki.root)).clients(Duration::from_secs(2)),
            claims: Mutex::default(),
            journal: Mutex::new(Journal {
                rosters: vec![(Time::ZERO, roster)],
                ..Journal::default()
            }),
            pki: Mutex::new(pki),
            operator: Mutex::default(),
            endangered: Mutex::default(),
            deadline_ms: AtomicU64::new(u64::MAX),
            failures: Mutex::default(),
            is_aborted: AtomicBool::new(false),
            was_late: AtomicBool::new(false),
            bystander: OnceLock::new(),
        })
    }

    /// Runs the hosts' service managers and observers while `work` runs.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Ends the threads, also after a panic.
        struct ShutDown<'a>(&'a Site);

        impl Drop for ShutDown<'_> {
            fn drop(&mut self) {
                self.0.shut_down();
            }
        }

        std::thread::scope(|scope| {
            scope.spawn(|| self.supervise());
            for host in self.all_hosts() {
                scope.spawn(move || self.follow_leadership(host));
                if self.profile() == Profile::Healing {
                    scope.spawn(move || resources::follow_purges(self, host));
                }
            }
            let _shut_down = ShutDown(self);
            work()
        })
    }

    pub(crate) fn scenario(&self) -> &Scenario {
        &self.trial.scenario
    }

    pub(crate) fn profile(&self) -> Profile {
        self.trial.scenario.profile
    }

    pub(crate) fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }

    pub(crate) fn time_of(&self, instant: Instant) -> Time {
        instant - self.epoch
    }

    pub(crate) fn impaired_packets(&self) -> u64 {
        self.network.impaired_packets()
    }

    /// Whether this process has ever waited noticeably for a CPU.
    pub(crate) fn was_late(&self) -> bool {
        self.was_late.load(Ordering::Relaxed)
    }

    /// The next host of the roster, in a circle.
    pub(crate) fn member_after(&self, host: u8) -> u8 {
        let roster = self.roster();
        *roster.range(host + 1..).chain(&roster).next().expect("the roster is never empty")
    }

    pub(crate) fn bystander(&self) -> u8 {
        *self
            .bystander
            .get_or_init(|| self.member_after(self.member_after(self.leader().expect("a leader was seen"))))
    }

    pub(crate) fn now(&self) -> Time {
        self.epoch.elapsed()
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(crate) fn host(&self, number: u8) -> MutexGuard<'_, Host> {
        lock(&self.hosts[usize::from(number) - 1])
    }

    /// The numbers of all hosts that can run a member.
    pub(crate) fn all_hosts(&self) -> Vec<u8> {
        (1..=self.hosts.len() as u8).collect()
    }

    /// The host on which backups are restored.
    pub(crate) fn rehearsal_host(&self) -> u8 {
        self.controls.len() as u8
    }

    pub(crate) fn control(&self, host: u8) -> &Client {
        &self.controls[usize::from(host) - 1]
    }

    pub(crate) fn application_endpoints(&self) -> Endpoints {
        endpoints(
            self.hosts.len() as u8,
            self.profile().has_tls().then_some(&lock(&self.pki).application),
        )
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        lock(&self.journal)
    }

    pub(crate) fn roster(&self) -> BTreeSet<u8> {
        self.journal().roster_at(Time::MAX).clone()
    }

    pub(crate) fn change_roster(&self, change: impl FnOnce(&mut BTreeSet<u8>)) {
        let mut roster = self.roster();
        change(&mut roster);
        self.journal().rosters.push((self.now(), roster));
    }

    /// The last host that was seen to lead.
    pub(crate) fn leader(&self) -> Option<u8> {
        let now = self.now();
        self.journal().leaders_between(now, now).pop()
    }

    pub(crate) fn observe(&self, host: u8, event: Event) {
        let mut journal = self.journal();
        let at = self.now();
        journal.observations.push(Observation { at, host, event });
    }

    pub(crate) fn begin(&self, span: Span) -> OpenSpan<'_> {
        let mut journal = self.journal();
        journal.spans.push(Span { from: self.now(), ..span });
        OpenSpan {
            site: self,
            index: journal.spans.len() - 1,
        }
    }

    fn change_links(&self, change: impl FnOnce(&mut Vec<LinkFault>)) {
        let mut faults = lock(&self.link_faults);
        change(&mut faults);
        self.network.replace_faults(|from, to, link| {
            for LinkFault { conditions, .. } in faults.iter().filter(|fault| fault.links.contains(&(from, to))) {
                link.is_cut |= conditions.is_cut;
                link.delay += conditions.delay;
                link.jitter += conditions.jitter;
                link.loss += conditions.loss;
                link.rejected_port = link.rejected_port.or(conditions.rejected_port);
                link.limits_each_connection |= conditions.limits_each_connection;
                link.max_bytes = link.max_bytes.or(conditions.max_bytes);
                link.bytes_per_second = link.bytes_per_second.or(conditions.bytes_per_second);
            }
        });
    }

    /// Claims all of these parts, or none if any is in use.
    pub(crate) fn try_claim(&self, host: u8, parts: &[Part]) -> Option<Claim<'_>> {
        let parts: Vec<(u8, Part)> = parts.iter().map(|part| (host, *part)).collect();
        let mut claims = lock(&self.claims);
        if parts.iter().any(|part| claims.contains(part)) {
            return None;
        }
        claims.extend(&parts);
        Some(Claim { site: self, parts })
    }

    pub(crate) fn claim(&self, host: u8, parts: &[Part]) -> anyhow::Result<Claim<'_>> {
        self.retry(&format!("claiming {parts:?} of m{host}"), || {
            self.try_claim(host, parts).ok_or_else(|| anyhow::anyhow!("a fault still uses it"))
        })
    }

    /// Signals the process, and waits for its exit. The caller must have claimed [`Part::Process`].
    pub(crate) fn stop(&self, host: u8, signal: Signal) -> anyhow::Result<()> {
        self.host(host).signal(signal);
        while self.host(host).pid().is_some() {
            self.check_deadline(&format!("m{host} to exit after {signal:?}"))?;
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// An error ends the run. Only the first is kept, because it makes all other threads fail.
    pub(crate) fn report(&self, what: &str, result: anyhow::Result<()>) {
        if let Err(error) = result
            && !self.is_aborted.swap(true, Ordering::Relaxed)
        {
            lock(&self.failures).push(format!("{what}: {error:#}"));
        }
    }

    pub(crate) fn shut_down(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
    }

    pub(crate) fn take_failures(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.failures))
    }

    /// Returns early if the run has failed.
    pub(crate) fn sleep(&self, duration: Duration) {
        let until = self.now() + duration;
        while !self.is_aborted() && self.now() < until {
            std::thread::sleep(until.saturating_sub(self.now()).min(10 * POLL));
        }
    }

    pub(crate) fn set_deadline(&self, deadline: Time) {
        self.deadline_ms.store(deadline.as_millis() as u64, Ordering::Relaxed);
    }

    pub(crate) fn check_deadline(&self, waiting_for: &str) -> anyhow::Result<()> {
        if self.is_aborted() || self.now().as_millis() as u64 > self.deadline_ms.load(Ordering::Relaxed) {
            bail!("long after the last fault, the harness still waits for {waiting_for}");
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, as an operator would. It must do so soon after the window's last fault.
    pub(crate) fn retry<T>(&self, what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        loop {
            match attempt() {
                Ok(result) => return Ok(result),
                Err(error) => self.check_deadline(&format!("{what}: {error:#}"))?,
            }
            self.sleep(Duration::from_millis(300));
        }
    }

    /// Runs each host's service manager until the run ends.
    fn supervise(&self) {
        self.network.heal();
        while !self.is_aborted() {
            let roster = self.roster();
            for number in self.all_hosts() {
                // A fault that holds the lock is changing the host's files, and must not delay the other hosts.
                let Ok(mut host) = self.hosts[usize::from(number) - 1].try_lock() else {
                    continue;
                };
                let may_start = !lock(&self.claims).contains(&(number, Part::Process));
                for (host, event) in host.supervise(&self.trial, &roster, may_start) {
                    self.observe(host, event);
                }
            }
            let from = self.now();
            std::thread::sleep(POLL);
            self.was_late.fetch_or(self.now() - from > LATENESS, Ordering::Relaxed);
            if self.now() - from > MACHINE_STALL {
                let stall = Span::new(Effect::MachineStall, &self.all_hosts());
                let until = self.now();
                self.journal().spans.push(Span { from, until, ..stall });
            }
        }
    }

    /// Records each time that this host leads in a new term, until the run ends.
    fn follow_leadership(&self, host: u8) {
        let mut last_term = 0;
        while !self.is_aborted() {
            if let Ok(status) = self.block_on(self.control(host).status(&pb::StatusRequest {}))
                && status.header.is_some_and(|header| header.member_id == status.leader)
                && std::mem::replace(&mut last_term, status.raft_term) != status.raft_term
            {
                self.observe(host, Event::Leads);
            }
            self.sleep(Duration::from_millis(200));
        }
    }
}

/// The client endpoints of the hosts from 1 to `hosts`.
pub(crate) fn endpoints(hosts: u8, credentials: Option<&Credentials>) -> Endpoints {
    let profile = if credentials.is_some() { Profile::Tls } else { Profile::Plain };
    Endpoints {
        urls: (1..=hosts)
            .map(|host| profile.client_url(host).parse().expect("a valid URL"))
            .collect(),
        tls: credentials.cloned(),
        proxy: None,
    }
}

//! Drives the sessions of one trial through its faults.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::pb::etcdserverpb as pb;
use testkit::member::Member;

use super::history::History;
use super::library::Library;
use super::routes::Route;
use super::session::Session;
use super::source::{QUIET, Source, TICK};
use crate::checks::Check;
use crate::checks::harm::{Harm, Kind};
use crate::faults::schedule::HEALING_TIMEOUT;
use crate::hosts::journal::{Effect, Span, Time};
use crate::hosts::profile::Profile;
use crate::hosts::site::Site;

/// The limit for a client to start, and to work again after a fault.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// A stream that does not deliver the last event in this time counts as ended, and a call as failed.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// In a comparison, the calls continue this long, because a member may treat its clients differently after a fault.
const AFTERMATH: Duration = Duration::from_secs(7);
/// The data is in memory, so only a wait for a CPU makes the syncs of a member without a fault this slow on average.
const MAX_HEALTHY_SYNC_SECONDS: f64 = 0.015;
/// On a machine that is half idle, members wait for a CPU about as long as they run.
const MAX_CPU_WAIT_RATIO: f64 = 2.5;
const WAL_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";

pub(crate) struct Sessions<'a> {
    site: &'a Site,
    libraries: BTreeMap<&'static str, Library>,
    reports: Receiver<(Instant, String)>,
    sessions: Vec<Session>,
    proxies: Vec<Member>,
    source: Source,
    /// Set while the sessions make calls.
    calling_since: Option<Time>,
}

impl<'a> Sessions<'a> {
    /// `target` is the member that the first fault will hit.
    pub(crate) fn open(site: &'a Site, target: u8) -> anyhow::Result<Sessions<'a>> {
        let (sender, reports) = channel();
        let mut this = Sessions {
            site,
            libraries: BTreeMap::new(),
            reports,
            sessions: Vec::new(),
            proxies: Vec::new(),
            source: Source::default(),
            calling_since: None,
        };
        this.source.write(site, &[])?;
        for name in &site.scenario().clients {
            let route = Route::named(name)?;
            if !this.libraries.contains_key(route.library) {
                this.libraries
                    .insert(route.library, Library::start(site, route.library, sender.clone())?);
            }
            let entrance = route.open(site, target)?;
            let copies = if route.has_streams { entrance.members } else { 0 };
            let command = format!("{name} open {copies} {} {}", entrance.endpoints.join(","), route.lease_seconds);
            this.libraries.get_mut(route.library).context("no library")?.send(&command);
            this.proxies.extend(entrance.proxy);
            this.sessions.push(Session::new(route));
        }
        Ok(this)
    }

    /// Returns once every session has worked, without harm and under this leader.
    pub(crate) fn warm_up(&mut self, history: &History, leader: Option<u8>) -> anyhow::Result<()> {
        let site = self.site;
        self.require("open their streams", |session, _| session.is_open)?;
        let mut revision = 0;
        for _ in 0..2 {
            revision = self.source.write(site, &[TICK])?;
            self.require("get an event on every stream", |session, source| {
                session.streams_behind(source).is_empty()
            })?;
        }
        // A quiet watch then cannot resume from the revision at which it began.
        history.allow_compaction(revision);
        let request = pb::CompactionRequest { revision, physical: false };
        site.call_any(async |client| client.compact(&request).await)?;

        let began = site.now();
        self.calling_since = Some(began);
        self.run_until(|_| site.now() > began + Duration::from_secs(1))?;
        self.require("work", |session, _| session.has_worked_since(began))?;
        for Session { route, harm, .. } in &self.sessions {
            // With passwords, etcd's proxy loses leases even without a fault. They are counted, and the rest is compared.
            let is_exempt = site.trial.is_control && site.profile() == Profile::Passwords && route.name == "grpc-proxy";
            ensure!(is_exempt || harm.counts == [0; 4], "{} is harmed: {:?}", route.name, harm.examples);
        }
        ensure!(site.leader() == leader, "the leader has changed");
        Ok(())
    }

    /// Fails for what no lack of CPU time explains, so that the trial is not simply repeated.
    pub(crate) fn check_defects(&mut self) -> anyhow::Result<()> {
        ensure!(self.proxies.iter_mut().all(Member::is_running), "a proxy has exited");
        if let Some(wrong) = self.wrong_responses().next() {
            anyhow::bail!(wrong);
        }
        for Session { route, harm, .. } in &self.sessions {
            let kind = Kind::UnexpectedResponses as usize;
            ensure!(harm.counts[kind] == 0, "{}, before any fault: {}", route.name, harm.examples[kind]);
        }
        Ok(())
    }

    /// No fault excuses these, and no comparison.
    pub(crate) fn wrong_responses(&self) -> impl Iterator<Item = String> {
        let describe =
            |session: &Session| Some(format!("safety: {}, {}", session.route.name, session.wrong_response.as_ref()?));
        self.sessions.iter().filter_map(describe)
    }

    pub(crate) fn count_harm(
        &mut self,
        run_faults: impl FnOnce() -> anyhow::Result<()> + Send,
    ) -> anyhow::Result<BTreeMap<String, Harm>> {
        let (site, start) = (self.site, self.site.now());
        let mut source = std::mem::take(&mut self.source);
        let is_over = AtomicBool::new(false);
        let end = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    // The faults can fail it.
                    let _ = source.try_write(site, &[TICK]);
                    std::thread::sleep(Duration::from_secs(1));
                }
            });
            let end = self.call_through(scope.spawn(|| run_faults().map(|()| site.now())));
            is_over.store(true, Ordering::Relaxed);
            end
        });
        self.source = source;
        let faults = start..end?;
        site.set_deadline(site.now() + HEALING_TIMEOUT);
        self.await_all(DELIVERY_TIMEOUT, |session, _| session.is_idle())?;
        site.await_leader()?;
        self.check_effect()?;
        self.count_streams_and_leases()?;

        let starts: Vec<Time> = site
            .journal()
            .spans
            .iter()
            .filter(|span| span.impairs())
            .map(|span| span.from)
            .collect();
        let since_fault =
            |time: Time| starts.iter().filter_map(|from| time.checked_sub(*from)).min().unwrap_or_default();
        let count = |session: &mut Session| {
            session.count_calls(&faults, &self.source, since_fault);
            (session.route.name.to_owned(), session.harm.clone())
        };
        Ok(self.sessions.iter_mut().map(count).collect())
    }

    /// Returns the time at which the faults have ended.
    fn call_through(&mut self, faults: std::thread::ScopedJoinHandle<anyhow::Result<Time>>) -> anyhow::Result<Time> {
        let site = self.site;
        self.run_until(|_| faults.is_finished())?;
        let end = faults.join().expect("no panic")?;
        if site.scenario().has(&Check::NoWorseThanEtcd) {
            self.run_until(|_| site.now() > end + AFTERMATH)?;
        }
        self.require("work after the fault", |session, _| session.has_worked_since(end))?;
        self.calling_since = None;
        Ok(end)
    }

    fn count_streams_and_leases(&mut self) -> anyhow::Result<()> {
        // If the last tick timed out but was applied, the first of these writes changes nothing.
        self.source.write(self.site, &[TICK])?;
        self.source.write(self.site, &[TICK, QUIET])?;
        self.await_all(DELIVERY_TIMEOUT, |session, source| session.streams_behind(source).is_empty())?;
        for session in &mut self.sessions {
            for name in session.streams_behind(&self.source) {
                session.end_stream(&name, "it stays silent after the fault");
            }
            for id in session.leases.clone() {
                let request = pb::LeaseTimeToLiveRequest { id, keys: false };
                let read = || self.site.call_any(async |client| client.lease_time_to_live(&request).await);
                if self.site.retry("the lease's TTL", read)?.ttl < 0 {
                    session.lose_lease(id, "it expired");
                }
            }
        }
        Ok(())
    }

    /// Clients would also be unharmed by a fault that does nothing. These counters do not depend on the system's response.
    fn check_effect(&self) -> anyhow::Result<()> {
        let spans: Vec<Span> = self.site.journal().spans.clone();
        for span in &spans {
            let resets_counters = |other: &Span| other.effect == Effect::Down && other.hosts == span.hosts;
            let has_effect = match span.effect {
                Effect::Links => self.site.impaired_packets() > 0,
                // A slow disk also spends most of its time in syncs under these calls.
                Effect::SlowDisk if !spans.iter().any(resets_counters) => {
                    self.site.metric(span.hosts[0], &format!("{WAL_SYNCS}_sum"))?
                        > (span.until - span.from).as_secs_f64() / 10.0
                }
                _ => true,
            };
            ensure!(has_effect, "{span} had no effect");
        }
        Ok(())
    }

    /// Says so if the members have lacked CPU time, which is a fault of its own.
    pub(crate) fn overload(&self) -> Option<String> {
        if self.site.journal().spans.iter().any(|span| span.effect == Effect::MachineStall) {
            return Some("the machine has stalled".to_owned());
        }
        let metric = |suffix| self.site.metric(self.site.bystander(), &format!("{WAL_SYNCS}_{suffix}")).ok();
        let mean = metric("sum")? / metric("count")?;
        (mean > MAX_HEALTHY_SYNC_SECONDS)
            .then(|| format!("the machine is overloaded: a healthy sync took {mean:.3} s; lower --parallel"))
    }

    /// Says so if the members have spent most of their time in the queue for a CPU. They then take longer to act, as
    /// they should on a network with jitter.
    pub(crate) fn starvation(&self) -> Option<String> {
        let pids = self.site.roster().into_iter().filter_map(|host| self.site.host(host).pid());
        let threads = pids.filter_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
        let (mut ran, mut waited) = (0.0, 0.0);
        for thread in threads.flatten().flatten() {
            let text = std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            let mut nanoseconds = text.split(' ').map(|field| field.parse().unwrap_or(0.0));
            ran += nanoseconds.next().unwrap_or(0.0);
            waited += nanoseconds.next().unwrap_or(0.0);
        }
        let ratio = waited / ran;
        (ratio > MAX_CPU_WAIT_RATIO)
            .then(|| format!("the machine is overloaded: the members waited {ratio:.1} times as long as they ran"))
    }

    /// Starts the calls that are due, and takes reports.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        while !is_done(self) {
            for session in &mut self.sessions {
                let library = self.libraries.get_mut(session.route.library).context("no library")?;
                while let Some(command) = self.calling_since.and_then(|since| session.next_call(since, self.site.now()))
                {
                    library.send(&command);
                }
            }
            std::thread::sleep(Duration::from_millis(10));
            self.libraries.values_mut().try_for_each(Library::check_running)?;
            for (arrival, line) in self.reports.try_iter() {
                let Some((name, report)) = line.trim().split_once(' ') else {
                    continue;
                };
                let session = self.sessions.iter_mut().find(|session| session.route.name == name);
                let session = session.with_context(|| format!("an unknown report: {line}"))?;
                session
                    .receive(report, self.site.time_of(arrival))
                    .with_context(|| name.to_owned())?;
            }
        }
        Ok(())
    }

    /// Returns the clients for which the condition does not hold in time.
    fn await_all(
        &mut self,
        timeout: Duration,
        holds: impl Fn(&Session, &Source) -> bool,
    ) -> anyhow::Result<Vec<&'static str>> {
        let deadline = self.site.now() + timeout;
        let late = |this: &Self| -> Vec<&'static str> {
            let late = this.sessions.iter().filter(|session| !holds(session, &this.source));
            late.map(|session| session.route.name).collect()
        };
        self.run_until(|this| this.site.now() > deadline || late(this).is_empty())?;
        Ok(late(self))
    }

    fn require(&mut self, action: &str, holds: impl Fn(&Session, &Source) -> bool) -> anyhow::Result<()> {
        let late = self.await_all(CLIENT_TIMEOUT, holds)?;
        ensure!(late.is_empty(), "{late:?} did not {action} within {CLIENT_TIMEOUT:?}");
        Ok(())
    }
}

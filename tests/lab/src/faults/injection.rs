//! Chooses the target of a fault, injects it, holds it for its duration, and removes it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{bail, ensure};
use api::pb::etcdserverpb as pb;
use sim::cluster::SimRng;
use testkit::member::Signal;
use testkit::network::CLIENTS;

use super::catalogue::Kind;
use super::schedule::BeforeHealing;
use super::step::{Aim, Step};
use super::{links, procedures};
use crate::clients::history::History;
use crate::hosts::host::{Release, member_spec};
use crate::hosts::journal::{Effect, Event, Observation, Span, Time};
use crate::hosts::site::{Claim, OpenSpan, Part, Site};

/// For how long an aimed fault waits for a repair, a join or a snapshot. Then it hits any member.
const AIM_TIMEOUT: Duration = Duration::from_secs(25);

/// One step of the schedule, while it runs.
pub(crate) struct Injection<'a> {
    pub site: &'a Site,
    pub history: &'a History,
    pub step: Step,
    pub rng: SimRng,
    /// The hosts that it may hit, the preferred one first.
    targets: Vec<u8>,
    is_aimed: bool,
    /// No fault lasts beyond this.
    window_end: Time,
    before_healing: BeforeHealing<'a>,
}

impl<'a> Injection<'a> {
    /// Chooses the targets, which can take until a member is busy.
    pub(crate) fn aim(
        site: &'a Site,
        history: &'a History,
        step: Step,
        window_end: Time,
        before_healing: BeforeHealing<'a>,
    ) -> Injection<'a> {
        let mut rng = SimRng::new(step.seed);
        let busy = match step.aim {
            Aim::Busy | Aim::Source => await_busy_member(site, step.aim, window_end, &mut rng),
            _ => None,
        };
        let mut targets: Vec<u8> = site.roster().into_iter().collect();
        let first = rng.below(targets.len() as u64) as usize;
        targets.rotate_left(first);
        let preferred = match step.aim {
            Aim::Leader => site.leader(),
            Aim::Follower => site.leader().map(|leader| site.member_after(leader)),
            Aim::Host(host) => Some(host),
            _ => busy,
        };
        targets.sort_by_key(|host| Some(*host) != preferred);
        Injection {
            site,
            history,
            step,
            rng,
            targets,
            is_aimed: busy.is_some(),
            window_end,
            before_healing,
        }
    }

    /// The member that this step will hit, unless the leader changes before.
    pub(crate) fn first_target(site: &Site, step: Step) -> u8 {
        Injection::aim(site, &History::default(), step, Time::ZERO, &|| {}).target()
    }

    pub(crate) fn target(&self) -> u8 {
        self.targets[0]
    }

    pub(crate) fn amount_between(&mut self, lowest: u64, highest: u64) -> u32 {
        self.step.amount.unwrap_or(self.rng.between(lowest, highest) as u32)
    }

    /// Claims the parts of the first target that is suitable, and on which they are free.
    pub(crate) fn claim_target(&self, parts: &[Part], is_suitable: impl Fn(u8) -> bool) -> Option<(u8, Claim<'a>)> {
        let claim = |host: &u8| Some((*host, self.site.try_claim(*host, parts)?));
        self.targets.iter().filter_map(claim).find(|(host, _)| is_suitable(*host))
    }

    /// Begins the span that stands for this step.
    pub(crate) fn begin(&self, span: Span) -> OpenSpan<'a> {
        let detail = if self.is_aimed && span.touches(self.targets[0]) {
            AIMED
        } else {
            ""
        };
        self.site.begin(Span {
            kind: Some(self.step.kind),
            detail: detail.to_owned(),
            ..span
        })
    }

    fn remaining(&self) -> Duration {
        let until_the_end = self.window_end.saturating_sub(self.site.now());
        self.step.duration.min(until_the_end + Duration::from_secs(1))
    }

    pub(crate) fn hold(&self) {
        self.site.sleep(self.remaining());
        (self.before_healing)();
    }

    /// Holds the fault while each of some threads repeats an action, with a pause after it.
    pub(crate) fn hold_repeating(&self, threads: usize, pause: Duration, action: impl Fn() + Sync) {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed) {
                        action();
                        std::thread::sleep(pause);
                    }
                });
            }
            self.hold();
            is_over.store(true, Ordering::Relaxed);
        });
    }

    /// Does nothing if other faults occupy all possible targets.
    pub(crate) fn run(mut self) -> anyhow::Result<()> {
        if let Some(shape) = links::shape(self.step.kind) {
            return self.impair_links(shape);
        }
        match self.step.kind {
            Kind::Kill => self.stop(Signal::KILL),
            Kind::Term => self.stop(Signal::TERM),
            Kind::Pause => self.pause(),
            Kind::PowerLoss => self.lose_power(1),
            Kind::PowerLossOfAll => self.lose_power(usize::MAX),
            Kind::ReusedAddress => self.reuse_address(),
            Kind::Clock => self.step_clock(),
            Kind::SlowDisk => {
                let delay_ms = self.amount_between(20, 400);
                self.delay_syncs(delay_ms.into())
            }
            Kind::HungDisk => self.delay_syncs(3_600_000),
            Kind::FullDisk => self.fill_disk(),
            Kind::StarvedMember => self.starve(),
            Kind::StarvedCpu => self.starve_cpu(),
            Kind::ThrottledCpu => self.throttle_cpu(),
            Kind::BusyCpu => self.occupy_cpus(),
            Kind::RollingRestart => self.restart_each(),
            Kind::Install => self.install(),
            Kind::Replacement => self.replace_in_place(),
            Kind::CorruptDatabase
            | Kind::CorruptWal
            | Kind::CorruptChecksums
            | Kind::UnreadableDatabase
            | Kind::UnreadableWal
            | Kind::LostDisk
            | Kind::LateVolume => self.destroy_data(),
            _ => self.cause_condition(),
        }
    }

    fn stop(&self, signal: Signal) -> anyhow::Result<()> {
        let Some((host, _claim)) = self.claim_target(&[Part::Process], |_| true) else {
            return Ok(());
        };
        let _span = self.begin(Span::new(Effect::Down, &[host]));
        self.site.stop(host, signal)?;
        self.hold();
        Ok(())
    }

    fn restart_each(&self) -> anyhow::Result<()> {
        let _span = self.begin(Span::new(Effect::None, &[]));
        let hosts = std::iter::successors(Some(self.target()), |host| Some(self.site.member_after(*host)));
        for host in hosts.take(self.targets.len()) {
            procedures::restart(self.site, host, || Ok(()))?;
            self.site.await_health()?;
            self.site.sleep(Duration::from_secs(2));
        }
        Ok(())
    }

    fn install(&self) -> anyhow::Result<()> {
        let release = match self.step.amount {
            None => Release::Current,
            Some(35) => Release::Etcd35,
            Some(36) => Release::Etcd36,
            Some(other) => bail!("{other} is no version of etcd"),
        };
        self.site.trial.paths.of(release)?;
        let _span = self.begin(Span::new(Effect::None, &[self.target()]));
        procedures::restart(self.site, self.target(), || procedures::install(self.site, self.target(), release))
    }

    fn pause(&self) -> anyhow::Result<()> {
        let Some((host, _claim)) = self.claim_target(&[Part::Process], |_| true) else {
            return Ok(());
        };
        let _span = self.begin(Span::new(Effect::Frozen, &[host]));
        self.site.host(host).signal(Signal::STOP);
        self.hold();
        self.site.host(host).signal(Signal::CONT);
        Ok(())
    }

    fn lose_power(&self, max_hosts: usize) -> anyhow::Result<()> {
        let claim = |host: &u8| Some((*host, self.site.try_claim(*host, &[Part::Process, Part::Checksums])?));
        let (hosts, _claims): (Vec<u8>, Vec<Claim>) = self.targets.iter().filter_map(claim).take(max_hosts).unzip();
        if hosts.is_empty() {
            return Ok(());
        }
        let span = self.begin(Span::new(Effect::Down, &hosts));
        // A host without power closes no connection.
        let others = || self.site.all_hosts().into_iter().chain([CLIENTS]);
        let all_links = hosts
            .iter()
            .flat_map(|host| others().flat_map(|other| [(*host, other), (other, *host)]));
        span.impair(all_links.collect(), links::cut());
        hosts.iter().for_each(|host| self.site.host(*host).signal(Signal::KILL));
        for host in hosts {
            self.site.stop(host, Signal::KILL)?;
            self.site.host(host).volume().lose_power()?;
        }
        self.hold();
        Ok(())
    }

    /// The other cluster has the same CA and member name, and would admit an applicant. It must still be alone.
    fn reuse_address(&self) -> anyhow::Result<()> {
        let Some((host, _claim)) = self.claim_target(&[Part::Process], |_| true) else {
            return Ok(());
        };
        let _span = self.begin(Span::new(Effect::Down, &[host]));
        self.site.stop(host, Signal::KILL)?;
        let data = tempfile::tempdir_in(&self.site.dir)?;
        let bin = &self.site.trial.paths.bin;
        let mut spec = member_spec(&self.site.dir, self.site.profile(), host, bin, &data.path().join("data"));
        spec.arguments.get_or_insert_default().extend([
            format!("--initial-cluster={}", self.site.profile().initial_cluster([host])),
            String::from("--initial-cluster-token=another"),
            String::from("--auto-join"),
            // The load must not write to it.
            String::from("--listen-client-urls=http://127.0.0.1:2379"),
        ]);
        let mut stranger = spec.spawn();
        self.hold();
        ensure!(stranger.is_running(), "the other cluster has exited:\n{}", stranger.log_text());
        let log = stranger.log_text();
        ensure!(
            !log.contains("added a learner") && !log.contains("joining the running cluster"),
            "two clusters have mixed at the reused address of m{host}:\n{log}"
        );
        Ok(())
    }

    fn step_clock(&mut self) -> anyhow::Result<()> {
        let Some((host, _claim)) = self.claim_target(&[Part::Clock], |_| true) else {
            return Ok(());
        };
        let _span = self.begin(Span::new(Effect::None, &[host]));
        let drawn = self.rng.pick(&[-86_400, -3600, -5, 5, 3600, 86_400]);
        self.site.host(host).set_clock(self.step.amount.map_or(drawn, i64::from))?;
        self.hold();
        Ok(self.site.host(host).set_clock(0)?)
    }

    fn delay_syncs(&self, delay_ms: u64) -> anyhow::Result<()> {
        let Some((host, _claim)) = self.claim_target(&[Part::DiskSpeed], |_| true) else {
            return Ok(());
        };
        let span = self.begin(Span::new(Effect::SlowDisk, &[host]));
        span.describe(&format!("{delay_ms} ms"));
        let delay = self.site.host(host).extra_fsync_ms.clone();
        delay.store(delay_ms, Ordering::Relaxed);
        self.hold();
        delay.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn fill_disk(&self) -> anyhow::Result<()> {
        let Some((host, _claim)) = self.claim_target(&[Part::Space, Part::Checksums], |_| true) else {
            return Ok(());
        };
        let _span = self.begin(Span::new(Effect::NoSpace, &[host]));
        self.site.host(host).volume().fill(0)?;
        self.hold();
        self.site.host(host).free_space()
    }

    /// The leader keeps its WAL for the receiver of a snapshot. If it did so without a limit, it would exit.
    fn starve(&self) -> anyhow::Result<()> {
        let parts = [Part::Process, Part::Space, Part::Checksums];
        let is_follower = |host| Some(host) != self.site.leader();
        let Some((host, mut claim)) = self.claim_target(&parts, is_follower) else {
            return Ok(());
        };
        let _span = self.begin(Span::new(Effect::NoSpace, &[host]));
        let until = self.site.now() + self.remaining();
        self.site.stop(host, Signal::TERM)?;
        self.site.host(host).volume().fill(2 << 20)?;
        let restart_at = self.site.now() + Duration::from_secs(10);
        let request = large_failing_transaction();
        while self.site.now() < until && !self.site.is_aborted() {
            if self.site.now() > restart_at {
                claim.release(Part::Process);
            }
            let next = self.site.now() + Duration::from_millis(100);
            // Other faults can fail the call.
            let _ = self.site.call_any(async |client| client.txn(&request).await);
            self.site.sleep(next.saturating_sub(self.site.now()));
        }
        self.site.host(host).free_space()
    }
}

/// Begins the detail of a fault that has hit a repair, a join or a snapshot.
pub(crate) const AIMED: &str = "aimed ";

fn await_busy_member(site: &Site, aim: Aim, window_end: Time, rng: &mut SimRng) -> Option<u8> {
    let since = site.now();
    while site.now() < window_end.min(since + AIM_TIMEOUT) && !site.is_aborted() {
        let find = |seen: &Observation| match seen.event {
            Event::FetchesCopy { donor } => Some((seen.host, donor)),
            Event::Joins | Event::Replaced | Event::ReceivesSnapshot => Some((seen.host, None)),
            _ => None,
        };
        let found = site.journal().observed_since(since).find_map(find);
        if let Some((receiver, donor)) = found {
            if aim == Aim::Source {
                // The transfer of this small database takes only a moment.
                return donor.or(site.leader());
            }
            site.sleep(Duration::from_millis(rng.pick(&[0, 0, 50, 200, 600])));
            return Some(receiver);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    None
}

/// It adds half a megabyte to the Raft log, and nothing to the database.
fn large_failing_transaction() -> pb::TxnRequest {
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Version as i32,
        key: "absent".into(),
        target_union: Some(pb::compare::TargetUnion::Version(1)),
        ..Default::default()
    };
    let put = pb::PutRequest {
        key: "absent".into(),
        value: vec![0; 512 << 10].into(),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    }
}

//! Injects the faults that destroy no data, holds each for its duration, and removes it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use api::pb::etcdserverpb as pb;
use sim::cluster::SimRng;
use testkit::member::Signal;
use testkit::network::{CLIENTS, Link};

use super::host::{initial_cluster, member_spec};
use super::journal::{Effect, Event, Span, Time};
use super::schedule::{Aim, Kind, Step};
use super::site::{Claim, OpenSpan, Part, Site};

/// For how long an aimed fault waits for a repair, a join or a snapshot. Then it hits any member.
const AIM_TIMEOUT: Duration = Duration::from_secs(25);
/// The largest packet that passes a link that loses large ones.
pub const SMALL_PACKET_BYTES: usize = 1000;

const CUT: Link = Link {
    is_cut: true,
    delay: Duration::ZERO,
    jitter: Duration::ZERO,
    loss: 0,
    max_bytes: None,
    bytes_per_second: None,
};

/// One step of the schedule, while it runs.
pub struct Injection<'a> {
    pub site: &'a Site,
    pub step: Step,
    pub rng: SimRng,
    /// The hosts that it may hit, the preferred one first.
    targets: Vec<u8>,
    is_aimed: bool,
    /// No fault lasts beyond this.
    window_end: Time,
}

impl<'a> Injection<'a> {
    /// Chooses the targets, which can take until a member is busy.
    pub fn aim(site: &'a Site, step: Step, window_end: Time) -> Injection<'a> {
        let mut rng = SimRng::new(step.seed);
        let busy = match step.aim {
            Aim::Busy | Aim::Source => await_busy_member(site, step.aim, window_end, &mut rng),
            Aim::Any | Aim::Leader => None,
        };
        let preferred = if step.aim == Aim::Leader { site.leader() } else { busy };
        let mut targets: Vec<u8> = site.roster().into_iter().collect();
        let first = rng.below(targets.len() as u64) as usize;
        targets.rotate_left(first);
        targets.sort_by_key(|host| Some(*host) != preferred);
        Injection {
            site,
            step,
            rng,
            targets,
            is_aimed: busy.is_some(),
            window_end,
        }
    }

    /// Claims the parts of the first target that is suitable, and on which they are free.
    pub fn claim_target(&self, parts: &[Part], is_suitable: impl Fn(u8) -> bool) -> Option<(u8, Claim<'a>)> {
        let claim = |host: &u8| Some((*host, self.site.try_claim(*host, parts)?));
        self.targets.iter().filter_map(claim).find(|(host, _)| is_suitable(*host))
    }

    /// Begins the span that stands for this step.
    pub fn begin(&self, span: Span) -> OpenSpan<'a> {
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

    pub fn hold(&self) {
        self.site.sleep(self.remaining());
    }

    /// Does nothing if other faults occupy all possible targets.
    pub fn run(mut self) -> anyhow::Result<()> {
        match self.step.kind {
            Kind::Kill => self.stop(Signal::KILL),
            Kind::Term => self.stop(Signal::TERM),
            Kind::Pause => self.pause(),
            Kind::PowerLoss => self.lose_power(1),
            Kind::PowerLossOfAll => self.lose_power(usize::MAX),
            Kind::ReusedAddress => self.reuse_address(),
            Kind::Clock => self.step_clock(),
            Kind::SlowDisk => {
                let delay_ms = self.rng.between(20, 400);
                self.delay_syncs(delay_ms)
            }
            Kind::HungDisk => self.delay_syncs(3_600_000),
            Kind::FullDisk => self.fill_disk(),
            Kind::StarvedMember => self.starve(),
            Kind::Isolate
            | Kind::CutIncoming
            | Kind::CutOutgoing
            | Kind::CutLink
            | Kind::LargeIncoming
            | Kind::LargeOutgoing
            | Kind::LargeOnLink
            | Kind::LossyLinks
            | Kind::ThinLinks => self.impair_links(),
            _ => self.destroy_data(),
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
        let links = hosts
            .iter()
            .flat_map(|host| others().flat_map(|other| [(*host, other), (other, *host)]));
        span.impair(links.collect(), CUT);
        hosts.iter().for_each(|host| self.site.host(*host).signal(Signal::KILL));
        for host in hosts {
            self.site.stop(host, Signal::KILL)?;
            self.site.host(host).volume.lose_power()?;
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
        let bin = &self.site.options.bin;
        let mut spec = member_spec(&self.site.dir, host, bin, &data.path().join("data"));
        spec.arguments.get_or_insert_default().extend([
            format!("--initial-cluster={}", initial_cluster([host])),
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
        self.site
            .host(host)
            .set_clock(self.rng.pick(&[-86_400, -3600, -5, 5, 3600, 86_400]))?;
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
        self.site.host(host).volume.fill(0)?;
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
        self.site.host(host).volume.fill(2 << 20)?;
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

    fn impair_links(&mut self) -> anyhow::Result<()> {
        let host = self.targets[0];
        let other = self.rng.pick(&self.targets[1..]);
        let peers = || self.site.all_hosts().into_iter().filter(|peer| *peer != host);
        let incoming = peers().map(|peer| (peer, host));
        let outgoing = peers().map(|peer| (host, peer));
        let (hosts, links): (Vec<u8>, Vec<(u8, u8)>) = match self.step.kind {
            Kind::CutIncoming | Kind::LargeIncoming => (vec![host], incoming.collect()),
            Kind::CutOutgoing | Kind::LargeOutgoing => (vec![host], outgoing.collect()),
            Kind::CutLink => (vec![host, other], vec![(host, other), (other, host)]),
            Kind::LargeOnLink => (vec![host, other], vec![(host, other)]),
            Kind::LossyLinks => (
                vec![host],
                incoming.chain(outgoing).chain([(host, CLIENTS), (CLIENTS, host)]).collect(),
            ),
            _ => (vec![host], incoming.chain(outgoing).collect()),
        };
        let mut conditions = Link::default();
        let mut detail = String::new();
        match self.step.kind {
            Kind::LargeIncoming | Kind::LargeOutgoing | Kind::LargeOnLink => {
                conditions.max_bytes = Some(SMALL_PACKET_BYTES);
            }
            Kind::LossyLinks => {
                conditions.delay = Duration::from_millis(self.rng.between(5, 50));
                conditions.jitter = conditions.delay / 5;
                conditions.loss = self.rng.between(10, 100) as u32;
                detail = format!("{:?}, {} per 1000 lost", conditions.delay, conditions.loss);
            }
            Kind::ThinLinks => {
                let rate = self.rng.pick(&[125_000, 500_000, 2_000_000]);
                conditions.bytes_per_second = Some(rate);
                detail = format!("{rate} bytes per second");
            }
            _ => conditions = CUT,
        }
        let span = self.begin(Span {
            links: links.clone(),
            ..Span::new(Effect::Links, &hosts)
        });
        span.describe(&detail);
        span.impair(links, conditions);
        self.hold();
        Ok(())
    }
}

/// Begins the detail of a fault that has hit a repair, a join or a snapshot.
pub const AIMED: &str = "aimed ";

fn await_busy_member(site: &Site, aim: Aim, window_end: Time, rng: &mut SimRng) -> Option<u8> {
    let since = site.now();
    while site.now() < window_end.min(since + AIM_TIMEOUT) && !site.is_aborted() {
        let find = |seen: &super::journal::Observation| match seen.event {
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

//! Forces, recovers or restores one member, while the old members return under partitions and power cuts.
//!
//! The other runs check one history, and here two exist. So these have their own event loop, and their own invariants:
//! - An old member stops soon after it reaches a recovered voter that serves, and never restarts automatically.
//! - No other member stops, and nothing else stops an old member.
//! - A successor refuses its first start exactly if it reaches an old member that serves. A retry does not change that.
//! - Neither cluster loses a write, and the old one serves again once the operator has undone the recovery.
//!
//! `refusals` has the starts that must not succeed. The checks know only what the operator did, and which members complete reads and writes.

mod refusals;
mod site;
mod startup;

use std::collections::BTreeSet;
use std::path::PathBuf;

use api::pb::etcdserverpb::response_op::Response;
use etcdutl::{Recover, Restore, Until, restore};
use world::Disk;

use super::host::{peer_url, unix_ms};
use super::membership::add_request;
use super::requests::{Reply, action_op, from_op, read};
use super::{Operations, Options, SECOND, Settings, SimRng};
use crate::checkers::{Action, Key};
use site::{ROUND, Site};
use startup::Start;

/// For how many rounds an old member may run beside a successor that it can reach.
const MAX_ROUNDS_BESIDE: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Force,
    /// It leaves no side file.
    ForceWithEtcd,
    Recover,
    RecoverWithoutWal,
    Restore,
}

/// What the operator recovers, and where it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Voter,
    Learner,
    Copy,
    /// A copy of one voter, to which another's peer URL leads.
    CopyAtWrongAddress,
}

struct Scenario {
    site: Site,
    /// The hosts of the old cluster's members.
    old: Vec<usize>,
    /// The host of the recovered voter, while the old members must stop for it.
    successor: Option<usize>,
    stopped: BTreeSet<usize>,
    rounds_beside: Vec<u32>,
    reached: BTreeSet<&'static str>,
}

/// Runs a seed to its end, and returns the rare paths that it has reached.
///
/// # Errors
/// The first violated invariant.
pub fn run(seed: u64) -> Result<BTreeSet<&'static str>, String> {
    use {Method::*, Source::*};
    let mut rng = SimRng::new(seed);
    // Any 30 consecutive seeds have each combination.
    let method = [Force, ForceWithEtcd, Recover, RecoverWithoutWal, Restore][(seed % 5) as usize];
    let source = [Voter, Learner, Voter, Copy, Voter, CopyAtWrongAddress][(seed % 6) as usize];
    let settings = Settings {
        members: Some(rng.pick(&[3, 3, 5])),
        operations: Some(Operations::ChangeMembers),
        quota: Some(0),
        without: vec!["policies", "fitness", "late", "loss", "sparse"],
        ..Settings::default()
    };
    let options = Options {
        delay: (100, 10_000),
        ..Options::of(seed, &settings)
    };
    let mut scenario = Scenario {
        old: (0..options.members).collect(),
        rounds_beside: vec![0; options.hosts()],
        site: Site::new(options, rng),
        successor: None,
        stopped: BTreeSet::new(),
        reached: BTreeSet::new(),
    };
    match scenario.run(method, source) {
        Ok(()) => Ok(scenario.reached),
        Err(what) => Err(format!(
            "seed {seed}, {method:?} of a {source:?}, at {} ms: {what}",
            scenario.site.now / 1000
        )),
    }
}

impl Scenario {
    fn run(&mut self, method: Method, source: Source) -> Result<(), String> {
        let voters = self.site.options.members;
        let (learner, spare) = (voters, voters + 1);
        self.found()?;
        self.return_without_volume()?;
        self.add_member(0, learner, true)?;
        self.old.push(learner);

        if method == Method::Force && source == Source::Voter && self.site.rng.one_in(2) {
            return self.force_two();
        }
        let origin = if source == Source::Learner {
            learner
        } else {
            self.site.rng.below(voters as u64) as usize
        };
        let host = if matches!(source, Source::Voter | Source::Learner) {
            origin
        } else {
            spare
        };
        self.site.power_cut(origin);
        if host == spare {
            self.site.hosts[spare].disk = super::disks::copy(&self.site.hosts[origin].disk);
            self.site.hosts[spare].config = self.site.hosts[origin].config.clone();
        }
        if source == Source::CopyAtWrongAddress {
            let displaced = (origin + 1) % voters;
            self.site.routes[displaced] = spare;
            self.site.power_cut(displaced);
            self.old.retain(|old| *old != displaced);
        }
        self.old.retain(|old| *old != host);
        let mut old_writes: Vec<Key> = self.site.acknowledged.drain(..).map(|(_, key)| key).collect();
        match self.site.rng.below(3) {
            0 => self.old.iter().for_each(|old| self.site.power_cut(*old)),
            1 => self.isolate(host),
            _ => self.pass(3)?,
        }
        let succeeds = source == Source::Voter;
        self.successor = succeeds.then_some(host);
        self.recover(host, method)?;
        let mut new = vec![host];
        if succeeds && self.site.rng.one_in(2) {
            self.add_member(host, spare, false)?;
            // Without a side file, nothing would link the third cluster to the first.
            if method != Method::ForceWithEtcd && self.site.rng.one_in(2) {
                self.reached.insert("a successor was recovered again");
                self.site.power_cut(spare);
                self.site.power_cut(host);
                let method = self.site.rng.pick(&[Method::Force, Method::Recover]);
                self.isolate(host);
                self.recover(host, method)?;
            } else {
                self.reached.insert("a successor grew");
                new.push(spare);
            }
        }
        self.return_with_faults(host, &new)?;

        let (of_old, of_new): (Vec<_>, Vec<_>) =
            self.site.acknowledged.drain(..).partition(|(by, _)| self.old.contains(by));
        old_writes.extend(of_old.into_iter().map(|(_, key)| key));
        self.check_serves(host, &Vec::from_iter(of_new.into_iter().map(|(_, key)| key)))?;
        if succeeds {
            self.undo(&new)?;
        } else {
            self.reached.insert("the old cluster outlived a recovery that does not succeed it");
        }
        self.check_serves(self.old[0], &old_writes)
    }

    /// Runs one round, and checks it.
    fn round(&mut self) -> Result<(), String> {
        for host in self.site.run_round()? {
            if self.successor.is_none() || !self.old.contains(&host) {
                return Err(format!("m{host} stops, although no voter of its cluster was recovered"));
            }
            self.stopped.insert(host);
        }
        let Some(successor) = self.successor else { return Ok(()) };
        for &old in &self.old {
            let is_beside = self.site.member(old).is_some() && self.site.serves(successor);
            if is_beside && self.site.serves(old) {
                self.reached.insert("two clusters served during a partition");
            }
            let rounds = &mut self.rounds_beside[old];
            *rounds = if is_beside && self.site.are_connected(old, successor) {
                *rounds + 1
            } else {
                0
            };
            if *rounds > MAX_ROUNDS_BESIDE {
                return Err(format!("m{old} keeps running beside its successor"));
            }
        }
        Ok(())
    }

    fn pass(&mut self, seconds: u64) -> Result<(), String> {
        (0..seconds * SECOND / ROUND).try_for_each(|_| self.round())
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Site) -> bool) -> Result<(), String> {
        for _ in 0..self.site.options.recovery_timeout() / ROUND {
            self.round()?;
            if holds(&self.site) {
                return Ok(());
            }
        }
        Err(format!("timed out before {what}"))
    }

    /// Starts the members that are down, as a supervisor does.
    fn supervise(&mut self, hosts: &[usize]) -> Result<(), String> {
        for &host in hosts {
            if self.site.member(host).is_none() {
                match (self.site.start(host)?, self.stopped.contains(&host)) {
                    (Start::Running, false) => {}
                    (Start::Superseded, true) => drop(self.reached.insert("an old member stayed down")),
                    (start, has_stopped) => {
                        return Err(format!("m{host} restarts as {start:?}; it had stopped: {has_stopped}"));
                    }
                }
            }
        }
        Ok(())
    }

    fn isolate(&mut self, host: usize) {
        self.old.iter().for_each(|old| self.site.network.cut(*old, host));
    }

    fn add_member(&mut self, at: usize, host: usize, is_learner: bool) -> Result<(), String> {
        let change = add_request(peer_url(host), is_learner, unix_ms(self.site.now));
        self.site.with_member(at, |running, out| running.change_members(&change, out))?;
        self.until("a member is added", |site| {
            site.cluster(at).is_some_and(|it| it.awaits(&[peer_url(host)]))
        })?;
        let existing = self.site.cluster(at).expect("it has just responded");
        self.site.hosts[host].join(existing);
        self.supervise(&[host])?;
        self.until("a member joins", |site| {
            site.member(host).is_some_and(|it| it.parts.duties.is_published())
        })?;
        // Every database then lists it, which a recovery without a WAL needs.
        self.pass(2)
    }

    /// Makes a cluster of a stopped member, and starts it. The operator overrides a refusal.
    fn recover(&mut self, host: usize, method: Method) -> Result<(), String> {
        match method {
            Method::Force | Method::ForceWithEtcd => self.site.hosts[host].config.force = lifecycle::Force::Once,
            _ => self.run_etcdutl(host, method)?,
        }
        let own_url = &self.site.hosts[host].config.peer_urls[0];
        let is_visible =
            |old: &usize| self.site.serves(*old) && self.site.are_connected(host, *old) && peer_url(*old) != *own_url;
        let must_refuse = self.old.iter().any(is_visible);
        if matches!(method, Method::Recover | Method::RecoverWithoutWal) && self.successor.is_some() {
            self.start_with_unreadable_lineage(host)?;
        }
        let start = self.site.start(host)?;
        if matches!(start, Start::Refused(_)) != must_refuse {
            return Err(format!("the first start is {start:?}; an old leader is visible: {must_refuse}"));
        }
        if must_refuse {
            let flag = "--force-new-cluster: the cluster still has a leader";
            let is_forced = matches!(method, Method::Force | Method::ForceWithEtcd);
            self.expect_refusal(
                start,
                if is_forced {
                    flag
                } else {
                    "restored, but the cluster still has a leader"
                },
            )?;
            self.retry_in_an_outage(host, method)?;
            self.site.hosts[host].config.force = lifecycle::Force::Twice;
            self.supervise(&[host])?;
        }
        if method == Method::ForceWithEtcd {
            self.remove_side_file(host, "predecessor")?;
        }
        self.until("the new cluster serves", |site| site.serves(host))
    }

    /// A supervisor repeats a refused start, when the old cluster cannot be seen.
    fn retry_in_an_outage(&mut self, host: usize, method: Method) -> Result<(), String> {
        let routes = std::mem::replace(&mut self.site.routes, vec![host; self.rounds_beside.len()]);
        let start = self.site.start(host)?;
        let members = self.site.cluster(host).map_or(0, |cluster| cluster.members.len());
        self.site.routes = routes;
        self.site.power_cut(host);
        match (method, &start) {
            (Method::Force | Method::ForceWithEtcd, Start::Running) if members != 1 => Ok(()),
            (Method::Recover | Method::RecoverWithoutWal | Method::Restore, _) => {
                self.expect_refusal(start, "an earlier start found")
            }
            _ => Err(format!("the retry of a refused start is {start:?}, with {members} members")),
        }
    }

    fn run_etcdutl(&mut self, host: usize, method: Method) -> Result<(), String> {
        let target = &mut self.site.hosts[host];
        let (disk, config) = (target.disk.dyn_disk(), &mut target.config);
        let output = PathBuf::from(format!("/recovered{}", target.incarnations));
        if method == Method::RecoverWithoutWal {
            disk.remove_dir_all(&config.wal_dir()).map_err(|error| error.to_string())?;
        }
        let done = if method == Method::Restore {
            let request = Restore {
                snapshot: config.db_path(),
                until: Until::Newest,
                name: config.name.clone(),
                data_dir: Some(output.clone()),
                wal_dir: None,
                initial_cluster: format!("{}={}", config.name, config.peer_urls[0]),
                initial_cluster_token: config.initial_cluster_token.clone(),
                initial_advertise_peer_urls: config.peer_urls[0].clone(),
                skip_hash_check: true,
                bump_revision: 0,
                mark_compacted: false,
            };
            restore(&disk, &request, etcdutl::log_nowhere).map(drop)
        } else {
            let request = Recover {
                data_dir: config.data_dir.clone(),
                compare: Vec::new(),
                output_dir: Some(output.clone()),
                bump_revision: 1_000,
            };
            let options = etcdutl::RecoverOptions {
                name: Some(config.name.clone()),
                ..etcdutl::RecoverOptions::default()
            };
            etcdutl::recover(&disk, &request, &options, etcdutl::log_nowhere).map(drop)
        };
        config.data_dir = output;
        done.map_err(|failure| format!("etcdutl fails: {failure:?}"))
    }

    fn remove_side_file(&self, host: usize, name: &str) -> Result<(), String> {
        let target = &self.site.hosts[host];
        let path = target.config.member_dir().join(name);
        let removed = target.disk.remove_file(&path).and_then(|()| target.disk.sync_name(&path));
        removed.map_err(|error| format!("m{host} has no file {name}: {error}"))
    }

    /// Ends with every link up, and every host started.
    fn return_with_faults(&mut self, host: usize, new: &[usize]) -> Result<(), String> {
        let all = [&self.old[..], new].concat();
        for _ in 0..8 {
            let (one, other) = (self.site.rng.pick(&all), self.site.rng.pick(&all));
            match self.site.rng.below(8) {
                0 => self.site.network.heal(),
                1 => self.site.network.cut(one, other),
                2 => self.isolate(host),
                3 => self.site.power_cut(one),
                4 => self.site.power_cut(host),
                5 => self.supervise(&[one])?,
                _ => self.supervise(&all)?,
            }
            self.pass(1)?;
        }
        self.site.network.heal();
        self.supervise(&all)?;
        self.until("the new cluster serves again", |site| site.serves(host))?;
        self.pass(3)
    }

    /// The procedure for a mistaken recovery.
    fn undo(&mut self, new: &[usize]) -> Result<(), String> {
        let old = self.old.clone();
        new.iter().for_each(|host| self.site.power_cut(*host));
        self.supervise(&old)?;
        old.iter().try_for_each(|host| self.remove_side_file(*host, "superseded"))?;
        self.successor = None;
        self.stopped.clear();
        self.reached.insert("a recovery was undone");
        self.supervise(&old)
    }

    fn check_serves(&mut self, host: usize, writes: &[Key]) -> Result<(), String> {
        self.until(&format!("m{host} serves at the end"), |site| site.serves(host))?;
        let store = &self.site.member(host).expect("it serves").parts.store;
        let is_lost = |key: &&Key| {
            let reply = read(store, &from_op(&action_op(**key, Action::Get), false), 0);
            !matches!(reply, Ok(Reply::Read(Response::ResponseRange(range), _)) if range.count == 1)
        };
        writes
            .iter()
            .find(is_lost)
            .map_or(Ok(()), |key| Err(format!("m{host} has lost the write of {key:?}")))
    }
}

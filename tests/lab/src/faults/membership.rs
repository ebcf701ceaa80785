//! Replaces one member: on the spare host, in each of the ways that the manual describes, or on its own host.

use anyhow::{Context, bail, ensure};
use sim::cluster::SimRng;
use testkit::member::Signal;

use super::data_loss::Endangered;
use super::injection::Injection;
use crate::hosts::journal::{Effect, Span};
use crate::hosts::site::{OpenSpan, Part, Site};
use crate::hosts::tools::unless_done;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    AutoJoin,
    AddAndPromote,
    Replace,
}

pub(crate) fn change_members(site: &Site, span: &OpenSpan, rng: &mut SimRng) -> anyhow::Result<()> {
    let roster = site.roster();
    let new = site
        .all_hosts()
        .into_iter()
        .find(|host| !roster.contains(host))
        .context("no spare host")?;
    let old = rng.pick(&Vec::from_iter(roster));
    let _claims = [site.claim(new, &[Part::Data])?, site.claim(old, &[Part::Data])?];
    let mut method = rng.pick(&[Method::AutoJoin, Method::AddAndPromote, Method::Replace]);
    // `etcdctl member replace` removes the old member first if that is down.
    let endangered = if method == Method::Replace {
        Endangered::try_add(site)
    } else {
        None
    };
    if method == Method::Replace && endangered.is_none() {
        method = Method::AddAndPromote;
    }
    span.describe(&format!("from m{old} to m{new} by {method:?}"));

    let joining = site.begin(Span::new(Effect::Joining, &[new]));
    site.change_roster(|roster| roster.extend([new]));
    let mut leaving = None;
    match method {
        Method::AutoJoin => site.host(new).is_enabled = true,
        Method::AddAndPromote => add_learner(site, new).and_then(|()| promote(site, new))?,
        Method::Replace => {
            leaving = Some(site.begin(Span::new(Effect::Leaving, &[old])));
            replace(site, old, new)?;
        }
    }
    site.retry(&format!("the promotion of m{new}"), || {
        let member = site.member_at(new)?.context("it is no member")?;
        ensure!(!member.is_learner, "it is a learner");
        Ok(())
    })?;
    drop(joining);

    let leaving = leaving.unwrap_or_else(|| site.begin(Span::new(Effect::Leaving, &[old])));
    remove(site, old)?;
    drop(leaving);
    if site.host(new).printed_cluster.take().is_some() {
        // Only a leader with `--auto-join` admits a member that has lost its data, which may be the one that is unhealthy.
        let _claim = site.claim(new, &[Part::Process])?;
        let _down = site.begin(Span::new(Effect::Down, &[new]));
        site.stop(new, Signal::TERM)?;
    }
    Ok(())
}

impl Injection<'_> {
    pub(crate) fn replace_in_place(&self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.target());
        let _span = self.begin(Span::new(Effect::NoData, &[host]));
        site.host(host).is_enabled = false;
        site.stop(host, Signal::KILL)?;
        unregister(site, host)?;
        site.host(host).erase()?;
        add_learner(site, host)?;
        self.hold();
        promote(site, host)
    }
}

/// Starts the new member with the settings that `etcdctl` prints, once the cluster lists it.
fn start_once_added(site: &Site, new: u8) -> anyhow::Result<()> {
    let hosts: Vec<u8> = site.members()?.into_iter().map(|(host, _)| host).collect();
    ensure!(hosts.contains(&new), "m{new} is no member yet");
    let mut host = site.host(new);
    host.printed_cluster = Some(site.profile().initial_cluster(hosts));
    host.is_enabled = true;
    Ok(())
}

fn add_learner(site: &Site, new: u8) -> anyhow::Result<()> {
    let add = format!("member add m{new} --learner --peer-urls={}", site.profile().peer_url(new));
    site.retry("member add", || {
        if site.member_at(new)?.is_none() {
            site.etcdctl(&add)?;
        }
        start_once_added(site, new)
    })
}

fn promote(site: &Site, new: u8) -> anyhow::Result<()> {
    site.retry("member promote", || {
        let member = site.member_at(new)?.context("the learner is gone")?;
        if member.is_learner {
            site.etcdctl(&format!("member promote {:x}", member.id))?;
        }
        Ok(())
    })
}

fn replace(site: &Site, old: u8, new: u8) -> anyhow::Result<()> {
    let command = format!("member replace m{old} --name=m{new} --peer-urls={}", site.profile().peer_url(new));
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| site.retry("the new member's settings", || start_once_added(site, new)));
        site.retry("member replace", || site.etcdctl(&command))?;
        starting.join().expect("no panic")
    })
}

fn unregister(site: &Site, old: u8) -> anyhow::Result<()> {
    site.retry("member remove", || {
        let Some(member) = site.member_at(old)? else { return Ok(()) };
        unless_done(site.etcdctl(&format!("member remove {:x}", member.id)), &["member not found"]).map(drop)
    })
}

fn remove(site: &Site, old: u8) -> anyhow::Result<()> {
    unregister(site, old)?;
    site.host(old).is_enabled = false;
    site.retry(&format!("the removed m{old} to exit"), || match site.host(old).pid() {
        Some(_) => bail!("it still runs"),
        None => Ok(()),
    })?;
    site.change_roster(|roster| roster.retain(|host| *host != old));
    Ok(site.host(old).erase()?)
}

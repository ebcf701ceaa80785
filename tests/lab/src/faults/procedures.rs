//! The manual's procedures, with its commands. Faults can fail a command, which is then repeated.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use api::pb::etcdserverpb as pb;
use client::Client;
use sim::cluster::SimRng;
use testkit::member::Signal;

use super::catalogue::Kind;
use super::data_loss::Endangered;
use super::membership::change_members;
use super::step::{Aim, Step};
use crate::checks::history::read_all_keys;
use crate::clients::history::History;
use crate::hosts::endpoints::Credentials;
use crate::hosts::host::{Release, backup_url, member_spec};
use crate::hosts::journal::{Effect, Span, Time};
use crate::hosts::pki::Port;
use crate::hosts::site::{OpenSpan, Part, Site, endpoints, lock};
use crate::hosts::tools::unless_done;

const ALREADY_DONE: [&str; 3] = ["already exists", "not found", "not granted"];

/// Does nothing if the operator is busy with another procedure until `window_end`, unless the step is required.
pub(crate) fn run(site: &Site, history: &History, step: Step, window_end: Time) -> anyhow::Result<()> {
    let mut rng = SimRng::new(step.seed);
    let is_exclusive = matches!(
        step.kind,
        Kind::RotateCa | Kind::ChangeMembers | Kind::SwapForEtcd | Kind::SwapForPrevious
    );
    let _operator = is_exclusive.then(|| lock(&site.operator));
    if site.now() > window_end && !step.is_required {
        return Ok(());
    }
    let span = site.begin(Span {
        kind: Some(step.kind),
        ..Span::new(Effect::None, &[])
    });
    let any_member = |rng: &mut SimRng| rng.pick(&Vec::from_iter(site.roster()));
    match step.kind {
        Kind::Compact => compact(site, history, history.last_revision() - rng.pick(&[0, 10, 1000, 20_000])),
        Kind::Defragment => {
            site.retry("a defragmentation", || site.etcdctl_at([any_member(&mut rng)], "defrag").map(drop))
        }
        Kind::MoveLeader => site.retry("a leadership transfer", || {
            let leader = site.leader().context("no leader")?;
            let followers = Vec::from_iter(site.roster().into_iter().filter(|host| *host != leader));
            move_leader(
                site,
                if let Aim::Host(host) = step.aim {
                    host
                } else {
                    rng.pick(&followers)
                },
            )
        }),
        Kind::ChangeUsers => change_users(site, step.seed),
        Kind::Restore => rehearse_restore(site, history),
        Kind::RotateCertificates => lock(&site.pki).renew_all(rng.pick(&[Port::Client, Port::Peer])),
        Kind::RotateCa => rotate_ca(site, rng.pick(&[Port::Client, Port::Peer])),
        Kind::ChangeMembers => change_members(site, &span, &mut rng),
        Kind::SwapForEtcd | Kind::SwapForPrevious => {
            let release = if step.kind == Kind::SwapForEtcd {
                Release::Etcd
            } else {
                Release::Previous
            };
            // A required swap can begin after the window's end.
            let latest = window_end.max(site.now() + Duration::from_secs(10));
            let back_at = latest.min(site.now() + Duration::from_secs(rng.between(10, 60)));
            swap(site, any_member(&mut rng), release, back_at, &span)
        }
        fault => unreachable!("{fault:?} is no procedure"),
    }
}

pub(crate) fn compact(site: &Site, history: &History, revision: i64) -> anyhow::Result<()> {
    if revision <= history.compacted() {
        return Ok(());
    }
    history.allow_compaction(revision);
    site.retry("a compaction", || {
        unless_done(site.etcdctl(&format!("compaction {revision}")), &["has been compacted"]).map(drop)
    })
}

pub(crate) fn move_leader(site: &Site, to: u8) -> anyhow::Result<()> {
    let member = site.member_at(to)?.context("the successor is no member")?;
    site.etcdctl(&format!("move-leader {:x}", member.id)).map(drop)
}

/// A new user must be able to write within its prefix only, and not at all after the revocation of its role.
fn change_users(site: &Site, seed: u64) -> anyhow::Result<()> {
    let name = format!("user{seed:x}");
    let administer = |command: String| site.retry(&command, || unless_done(site.etcdctl(&command), &ALREADY_DONE));
    let mut attempts = 0;
    let mut may_put = |key: &str| {
        site.retry("a put with a password", || {
            attempts += 1;
            match site.etcdctl(&format!("--user={name}:secret put {key} {name}-{attempts}")) {
                Ok(_) => Ok(true),
                Err(error) if error.to_string().contains("permission denied") => Ok(false),
                Err(error) => Err(error),
            }
        })
    };
    administer(format!("role add {name}"))?;
    administer(format!("role grant-permission {name} readwrite users/ --prefix"))?;
    administer(format!("user add {name}:secret"))?;
    administer(format!("user grant-role {name} {name}"))?;
    // A member checks permissions before it proposes, so one that lags may still deny the put, as in etcd.
    site.retry("a granted permission to apply", || {
        ensure!(may_put("users/last")?, "the put is denied");
        Ok(())
    })?;
    ensure!(!may_put("forbidden")?, "{name} has written outside its prefix");
    administer(format!("user revoke-role {name} {name}"))?;
    ensure!(!may_put("users/last")?, "{name} has written after the revocation of its role");
    administer(format!("user delete {name}"))?;
    administer(format!("role delete {name}")).map(drop)
}

/// Restores the backup beside the cluster, at the newest revision that a watcher has seen, and compares all keys.
pub(crate) fn rehearse_restore(site: &Site, history: &History) -> anyhow::Result<()> {
    let host = site.rehearsal_host();
    let _claim = site.claim(host, &[Part::Process])?;
    let dir = tempfile::tempdir_in(&site.dir)?;
    let data = dir.path().join("data");
    let revision = history.last_revision();
    site.retry("a restore of the backup", || {
        // The uploader runs twice a second.
        site.sleep(Duration::from_secs(1));
        site.etcdutl(&[
            "snapshot",
            "restore",
            &backup_url(&site.dir),
            &format!("--to-revision={revision}"),
            "--bump-revision=0",
            &format!("--data-dir={}", data.display()),
            &format!("--name=m{host}"),
            &format!("--initial-advertise-peer-urls={}", site.profile().peer_url(host)),
            &format!("--initial-cluster={}", site.profile().initial_cluster([host])),
        ])
    })?;
    let mut member = member_spec(&site.dir, site.profile(), host, &site.trial.paths.bin, &data).spawn();
    let restored = site.retry("the restored member", || {
        if member.is_running() {
            read_all_keys(site, host, revision).map(Some)
        } else {
            Ok(None)
        }
    })?;
    let Some(restored) = restored else {
        bail!("the restored member has exited:\n{}", member.log_text());
    };
    history.check_keys(revision, restored).context("the restored backup")
}

fn rotate_ca(site: &Site, port: Port) -> anyhow::Result<()> {
    let old_root = lock(&site.pki).set_root_aside()?;
    lock(&site.pki).add_issuer(port)?;
    site.sleep(Duration::from_secs(2));
    lock(&site.pki).renew_all(port)?;
    let status = pb::StatusRequest {};
    for host in site.roster() {
        let client = client_of(host, lock(&site.pki).root_trusting_only_the_issuer());
        site.retry(&format!("m{host} to use its new certificate"), || {
            site.block_on(client.status(&status)).map_err(|error| anyhow!("{}", error.message))
        })?;
    }
    lock(&site.pki).distrust_old_issuer(port)?;
    leader_last(site).into_iter().try_for_each(|host| restart(site, host, || Ok(())))?;
    site.await_health()?;
    for host in site.roster() {
        let client = client_of(host, lock(&site.pki).credentials(old_root)?);
        let is_accepted = site.block_on(client.status(&status)).is_ok();
        ensure!(
            !is_accepted || port == Port::Peer,
            "m{host} accepts a certificate from the former CA"
        );
    }
    Ok(())
}

fn client_of(host: u8, credentials: Credentials) -> Client {
    endpoints(host, Some(&credentials)).client(usize::from(host) - 1, Duration::from_secs(2))
}

fn leader_last(site: &Site) -> Vec<u8> {
    let mut hosts = Vec::from_iter(site.roster());
    hosts.sort_by_key(|host| Some(*host) == site.leader());
    hosts
}

/// One step of a rolling restart.
pub(crate) fn restart(site: &Site, host: u8, while_stopped: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    site.await_health()?;
    let _claim = site.claim(host, &[Part::Process])?;
    let _down = site.begin(Span::new(Effect::Down, &[host]));
    site.stop(host, Signal::TERM)?;
    while_stopped()
}

pub(crate) fn install(site: &Site, host: u8, release: Release) -> anyhow::Result<()> {
    site.host(host).release = release;
    Ok(())
}

/// Upgrades a cluster that was formed on the previous release. `old` has each host's span on that release.
pub(crate) fn upgrade(site: &Site, mut old: Vec<(u8, OpenSpan)>) -> anyhow::Result<()> {
    // The manual says to finish an upgrade before relying on repairs.
    let _no_data_loss: Vec<Endangered> = std::iter::from_fn(|| Endangered::try_add(site)).collect();
    let _operator = lock(&site.operator);
    site.sleep(Duration::from_secs(5));
    for host in leader_last(site) {
        restart(site, host, || install(site, host, Release::Current))?;
        old.retain(|(other, _)| *other != host);
    }
    Ok(())
}

fn swap(site: &Site, host: u8, release: Release, back_at: Time, span: &OpenSpan) -> anyhow::Result<()> {
    // etcd would serve the data of a damaged member.
    let _data = site.claim(host, &[Part::Data])?;
    let mut other_release = None;
    restart(site, host, || {
        let data = format!("--data-dir={}", site.host(host).data().display());
        let report = site.etcdutl(&["recover", "--dry-run", "--ignore-backup", &data]);
        let report = report.unwrap_or_else(|error| error.to_string());
        let is_wal_intact = |line: &str| line.split_whitespace().take(2).eq(["WAL", "intact,"]);
        if !report.lines().any(is_wal_intact) {
            // A scrub passes over earlier damage to entries that a restart does not need, but etcd reads them.
            ensure!(report.contains("WAL"), "{report}");
            span.cancel(&format!("left m{host} alone: {report}"));
            return Ok(());
        }
        other_release = Some(site.begin(Span::new(Effect::OtherRelease, &[host])));
        install(site, host, release)
    })?;
    site.sleep(back_at.saturating_sub(site.now()));
    // The member must work on that release, not only start.
    site.retry("the swapped member", || {
        site.call(host, async |client| client.auth_status(&pb::AuthStatusRequest {}).await)
    })?;
    let _claim = site.claim(host, &[Part::Process])?;
    let _down = site.begin(Span::new(Effect::Down, &[host]));
    site.stop(host, Signal::TERM)?;
    install(site, host, Release::Current)
}

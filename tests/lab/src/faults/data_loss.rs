//! Injects the faults that destroy a member's data, and follows the member until it has healed.
//!
//! The schedule stays within what the manual promises. At most a minority lacks data at a time, and no fault causes
//! [damage that remains undetected](../../../../docs/operating/repair.md#what-remains-undetected).

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use testkit::member::Signal;
use testkit::volume::BLOCK_BYTES;

use super::catalogue::Kind;
use super::files::{Scrubs, allow_next_repair, corrupt, flip_bit, used_bytes, wal_segments};
use super::injection::Injection;
use super::procedures::move_leader;
use crate::hosts::host::Release;
use crate::hosts::journal::{Effect, Event, Span, Time};
use crate::hosts::site::{Claim, Part, Site, lock};
use crate::hosts::tools::LASTING_KEYS;

/// Damage this close to the end of the WAL could pass for a torn write.
const WAL_TAIL_BYTES: u64 = 1 << 20;

/// Counts one member in [`Site::endangered`] until it is dropped.
pub(crate) struct Endangered<'a>(&'a Site);

impl Endangered<'_> {
    pub(crate) fn try_add(site: &Site) -> Option<Endangered<'_>> {
        let mut count = lock(&site.endangered);
        if *count == site.scenario().size() / 2 {
            return None;
        }
        *count += 1;
        Some(Endangered(site))
    }
}

impl Drop for Endangered<'_> {
    fn drop(&mut self) {
        *lock(&self.0.endangered) -= 1;
    }
}

impl Injection<'_> {
    pub(crate) fn destroy_data(mut self) -> anyhow::Result<()> {
        let site = self.site;
        let Some(_endangered) = Endangered::try_add(site) else {
            return Ok(());
        };
        let effect = match self.step.kind {
            Kind::CorruptDatabase | Kind::UnreadableDatabase => Effect::DatabaseDamage,
            Kind::CorruptWal | Kind::UnreadableWal => Effect::WalDamage,
            Kind::CorruptChecksums => Effect::ChecksumDamage,
            _ => Effect::NoData,
        };
        let can_heal = |host| {
            let is_current = site.host(host).release == Release::Current;
            let may_miss_damage = effect == Effect::DatabaseDamage && site.host(host).was_full;
            is_current && !may_miss_damage && site.revision_at(host).is_ok()
        };
        let parts = [Part::Process, Part::Data, Part::Checksums, Part::Space];
        let Some((host, mut claim)) = self.claim_target(&parts, can_heal) else {
            return Ok(());
        };
        let span = self.begin(Span::new(effect, &[host]));
        let since = site.now();
        let detail = match self.step.kind {
            Kind::LostDisk => self.lose_disk(host).map(|()| Some(String::new())),
            Kind::LateVolume => self.mount_late(host, &mut claim).map(|()| Some(String::new())),
            Kind::UnreadableDatabase | Kind::UnreadableWal => self.break_sector(host, effect, &mut claim),
            _ => self.corrupt_file(host, effect),
        };
        match detail? {
            Some(detail) => span.describe(&detail),
            None => span.cancel("found no place to damage"),
        }
        claim.release(Part::Process);
        claim.release(Part::Space);
        if effect != Effect::DatabaseDamage {
            claim.release(Part::Checksums);
        }
        await_healing(site, host, since, &mut claim)
    }

    /// Chooses a file and an offset. Returns `None` if the member has only just started a WAL segment.
    fn choose_place(&mut self, data: &Path, effect: Effect) -> anyhow::Result<Option<(PathBuf, u64)>> {
        let (path, spared) = match effect {
            Effect::DatabaseDamage => (data.join("member/snap/db"), 0),
            Effect::ChecksumDamage => (data.join("member/checksums"), 0),
            _ => (wal_segments(data)?.pop().context("no WAL segment")?, WAL_TAIL_BYTES),
        };
        if !path.exists() {
            return Ok(None);
        }
        if effect == Effect::DatabaseDamage && self.rng.one_in(2) {
            // Much of the file is free, so a random offset often changes nothing.
            let key = format!("lasting/{}", self.rng.below(LASTING_KEYS as u64));
            let found = std::fs::read(&path)?.windows(key.len()).position(|bytes| bytes == key.as_bytes());
            return Ok(found.map(|at| (path, at as u64)));
        }
        let end = used_bytes(&path)?.checked_sub(spared + 1);
        Ok(end.map(|end| (path, self.rng.between(0, end))))
    }

    /// Keeps the member from shrinking or replacing its files while `damage` runs.
    fn while_frozen<T>(&mut self, host: u8, damage: impl FnOnce(&mut Self, &Path) -> T) -> T {
        let site = self.site;
        let _frozen = site.begin(Span::new(Effect::Frozen, &[host]));
        site.host(host).signal(Signal::STOP);
        // Threads stop only when they return from their system calls.
        site.sleep(Duration::from_millis(50));
        let data = site.host(host).data();
        let result = damage(self, &data);
        site.host(host).signal(Signal::CONT);
        result
    }

    fn corrupt_file(&mut self, host: u8, effect: Effect) -> anyhow::Result<Option<String>> {
        let is_killed = self.rng.one_in(2);
        if is_killed {
            let _down = self.site.begin(Span::new(Effect::Down, &[host]));
            self.site.stop(host, Signal::KILL)?;
        }
        self.while_frozen(host, |this, data| {
            let Some((path, at)) = this.choose_place(data, effect)? else {
                return Ok(None);
            };
            let what = match effect {
                Effect::WalDamage if this.rng.one_in(4) => {
                    std::fs::remove_dir_all(data.join("member/wal")).map(|()| "deleted the WAL")?
                }
                Effect::WalDamage => flip_bit(&path, at, &mut this.rng)?,
                _ => corrupt(&path, at, &mut this.rng)?,
            };
            // Otherwise a power loss would undo the damage, or a part of it.
            sync(data)?;
            Ok(Some(format!("{what} at {at}; killed: {is_killed}")))
        })
    }

    fn break_sector(&mut self, host: u8, effect: Effect, claim: &mut Claim) -> anyhow::Result<Option<String>> {
        let detail = self.while_frozen(host, |this, data| -> anyhow::Result<Option<String>> {
            let Some((path, at)) = this.choose_place(data, effect)? else {
                return Ok(None);
            };
            let is_broken = this.site.host(host).volume().break_sector(&path, at / BLOCK_BYTES)?;
            Ok(is_broken.then(|| format!("at {at}")))
        })?;
        claim.release(Part::Process);
        if detail.is_some() {
            self.hold();
            self.site.host(host).volume().remap_sector()?;
        }
        Ok(detail)
    }

    fn lose_disk(&self, host: u8) -> anyhow::Result<()> {
        self.site.stop(host, Signal::KILL)?;
        self.site.host(host).erase()?;
        self.hold();
        Ok(())
    }

    fn mount_late(&self, host: u8, claim: &mut Claim) -> anyhow::Result<()> {
        self.site.stop(host, Signal::KILL)?;
        self.site.host(host).volume().unmount()?;
        claim.release(Part::Process);
        self.hold();
        let _process = self.site.claim(host, &[Part::Process])?;
        self.site.stop(host, Signal::KILL)?;
        let host = self.site.host(host);
        host.erase()?;
        host.volume().mount()?;
        Ok(())
    }
}

fn sync(data: &Path) -> anyhow::Result<()> {
    let sync = || testkit::sandbox::command("sync", &["--file-system", &data.display().to_string()]);
    // The first call also reports any earlier write to a broken sector.
    sync().or_else(|_| sync())
}

fn await_healing(site: &Site, host: u8, since: Time, claim: &mut Claim) -> anyhow::Result<()> {
    let mut scrubs = Scrubs::default();
    let mut helped_at = since;
    site.retry(&format!("m{host} to heal"), || {
        let seen = |from: Time, is_wanted: &dyn Fn(&Event) -> bool| {
            site.journal()
                .observed_since(from)
                .any(|seen| seen.host == host && is_wanted(&seen.event))
        };
        if seen(since, &|event| matches!(event, Event::FetchesCopy { .. })) {
            claim.release(Part::Checksums);
        }
        if let Some(help) = help_as_the_manual_says(site, host, helped_at)? {
            site.observe(host, Event::Helped(help));
            helped_at = site.now();
        }
        ensure!(scrubs.is_intact(site, host), "it is no voter that has passed a scrub");
        Ok(())
    })?;
    // Two repairs in a day would need an operator.
    let host = site.host(host);
    allow_next_repair(&host.data()).context("removing the damaged files")?;
    sync(&host.data())
}

/// Takes the manual's step if the member has given one of the reasons for which it needs an operator.
fn help_as_the_manual_says(site: &Site, host: u8, since: Time) -> anyhow::Result<Option<&'static str>> {
    let journal = site.journal();
    let events: Vec<Event> = journal
        .observed_since(since)
        .filter(|seen| seen.host == host)
        .map(|seen| seen.event.clone())
        .collect();
    drop(journal);
    if events.contains(&Event::Removed) {
        let _process = site.claim(host, &[Part::Process])?;
        site.stop(host, Signal::KILL)?;
        site.host(host).erase()?;
        return Ok(Some("erased the data of its removed ID"));
    }
    let waits_because = |phrase| {
        events
            .iter()
            .any(|event| matches!(event, Event::Waits(reason) if reason.contains(phrase)))
    };
    if waits_because("its WAL is missing") && !site.host(host).data().join("member/wal").exists() {
        let _process = site.claim(host, &[Part::Process])?;
        site.stop(host, Signal::KILL)?;
        return Ok(Some("restarted it without its WAL, so that it is replaced"));
    }
    if waits_because("times in the last hour") {
        let others = site
            .roster()
            .into_iter()
            .filter(|other| *other != host && Some(*other) != site.leader());
        move_leader(site, others.min().context("no other member")?)?;
        return Ok(Some("moved the leader, which had replaced it too often"));
    }
    Ok(None)
}

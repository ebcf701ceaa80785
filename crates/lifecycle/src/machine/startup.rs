//! Carries out [`super::Action::Start`] on a member's files: every check between the flags and a member that can run.

use std::io::ErrorKind;
use std::time::Duration;

use world::DynDisk;

use super::salvage::corruption_to_salvage;
use super::{Entry, Event};
use crate::bootstrap::assessment::rollback_warning;
use crate::bootstrap::default_member::check_not_default_member;
use crate::bootstrap::repair::quarantine_of;
use crate::bootstrap::unsynced::open_keeping_cache;
use crate::bootstrap::{CleanStop, Config, Note, OpenError, Opened, derive_ids, is_empty, refuse};
use crate::owner::Owner;
use crate::remedy::shell_path;
use crate::repair::Quarantine;
use crate::succession::{Founder, LineageFiles};
use crate::ticket::Invitation;

/// The result of a start that has not failed.
pub enum Startup<T = Box<Ready>> {
    Ready(T),
    /// The lifecycle must act on this first.
    Detour(Event),
}

/// A member that may run.
pub struct Ready {
    pub member: Opened,
    pub quarantine: Option<Quarantine>,
    pub founder: Option<Founder>,
    /// For [`Event::Started`].
    pub invitation: Option<Invitation>,
    /// Quorate was the last to write, and has left no record of a clean stop.
    pub is_unclean: bool,
}

/// Opens or creates the member of `config`, and adds what the driver should log to `notes`. The times are those of
/// [`crate::open`].
///
/// # Errors
/// As [`crate::open`], but never [`OpenError::Undecided`].
pub fn start(
    disk: &DynDisk,
    config: &Config,
    entry: &Entry,
    (now, unix_ms): (Duration, u64),
    notes: &mut Vec<Note>,
) -> Result<Startup, OpenError> {
    let plan = config.recovery_plan();
    // Its directory gets this member's owner before the plan is written.
    let is_pending = match disk.exists(&plan) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => false,
        result => result.map_err(config.disk_error())?,
    };
    if is_pending {
        return refuse(format!(
            "etcdutl was interrupted while it replaced this member's files ({}). Repeat that command, and start again",
            shell_path(&plan)
        ));
    }
    let ticket = config.ticket_file(disk).read().map_err(config.disk_error())?;
    let mut config = config.with_ticket(ticket.as_ref());
    if *entry == Entry::Stored && is_empty(disk, &config)? {
        // No response could make up for an invalid list.
        if !config.initial_cluster.is_empty() && config.awaits_peers() {
            derive_ids(&config)?;
        }
        return Ok(Startup::Detour(Event::Empty(ticket)));
    }
    entry.clone().configure(&mut config);
    let had_record = CleanStop::new(disk, &config.snap_dir(), &config.wal_dir()).exists();
    let (mut member, has_kept_cache) = match open_keeping_cache(disk, &config, now, unix_ms) {
        Err(OpenError::Undecided(standing)) => return Ok(Startup::Detour(Event::Undecided(standing))),
        result => result?,
    };
    notes.extend(has_kept_cache.then_some(Note::KeptCache));
    notes.append(&mut member.notes);
    notes.extend(rollback_warning(disk, &config, &member)?.map(Note::RolledBack));
    if config.is_shadow {
        member.cluster.run_as_shadow();
    }
    let files = config.repair_files(disk);
    if let Some(detail) = corruption_to_salvage(entry, &member, &files) {
        return Ok(Startup::Detour(Event::Corrupt(detail)));
    }
    let quarantine = quarantine_of(&member, &files).map_err(config.disk_error())?;
    check_not_default_member(&config, &member)?;
    config.admit_older_servers(disk).map_err(config.disk_error())?;
    Ok(Startup::Ready(Box::new(Ready {
        is_unclean: member.backend.rebuilt_checksums().is_none() && member.initial_peers.is_empty() && !had_record,
        founder: founder(disk, &config, &member),
        invitation: config.invitation.filter(|it| it.cluster() == member.cluster_id),
        member,
        quarantine,
    })))
}

/// `None` unless this member has founded its cluster alone, which gives a cluster ID that derives from its own. A force
/// keeps the IDs but leaves a lineage, and a restore that keeps them leaves no birth.
fn founder(disk: &DynDisk, config: &Config, member: &Opened) -> Option<Founder> {
    let is_founded = member.cluster_id == member::derive_cluster_id(&[member.member_id])
        && member.birth.is_some()
        && matches!(LineageFiles::new(disk, &config.member_dir()).lineage(), Ok(None));
    (config.awaits_peers() && is_founded).then(|| Founder {
        owner: Owner {
            member: member.member_id,
            cluster: member.cluster_id,
            birth: member.birth,
        },
        name: config.name.clone(),
        peer_urls: config.peer_urls.clone(),
    })
}

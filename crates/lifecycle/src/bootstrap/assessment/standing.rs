//! Reads what [`crate::decide`] needs to know about a member's files.

use member::{Member, State};
use world::DynDisk;

use crate::bootstrap::database::Database;
use crate::bootstrap::force::{self, Kept};
use crate::bootstrap::restore::FIRST_TERM;
use crate::bootstrap::wal_scan::WalScan;
use crate::bootstrap::{Config, OpenError, owner_of, replay};
use crate::decide::{REVISION_BUMP, Standing};
use crate::owner::Owner;
use crate::succession::LineageFiles;

fn needed_among(state: &State, owner: Owner) -> Option<usize> {
    let voters = state.conf_state().voters;
    (voters.len() <= 2 && voters.contains(&owner.member.0)).then_some(voters.len())
}

pub(in crate::bootstrap) fn read(
    disk: &DynDisk,
    config: &Config,
    scan: &WalScan,
    database: &Database,
) -> Result<Standing, OpenError> {
    let log = scan.scanned.content()?;
    let owner = owner_of(log.metadata)?.with_database(&database.backend);
    let Kept { entries, state } = force::kept(config, owner.member, log.entries, database)?;
    let (start_term, start_index) = (scan.snapshot.term(), scan.snapshot.index());
    let last = log.entries[..entries]
        .last()
        .map_or((start_term, start_index), |entry| (entry.term(), entry.index()));
    let others: Vec<Member> = state.members.values().filter(|it| it.id() != owner.member).cloned().collect();
    let files = LineageFiles::new(disk, &config.member_dir());
    // A member without an election has not run as one of any cluster, so its files have replaced those of a verdict.
    let (verdict, recovery) = if log.entries.last().map_or(start_term, |entry| entry.term()) > FIRST_TERM.0 {
        (files.verdict(owner, &others).map_err(config.disk_error())?, None)
    } else {
        (None, files.recovery(owner, &config.peer_urls).map_err(config.disk_error())?)
    };
    // Either membership may have been in force.
    let committed = replay::committed(log.entries, &log.hard_state);
    let settled = replay::membership(config, committed, database.backend.consistent_index().0, database)?;
    let needed_among = needed_among(&settled, owner).and(needed_among(&state, owner));
    // A successor has already issued the revisions after the first bump.
    let bumps = if verdict.is_some() { 2 } else { 1 };
    Ok(Standing {
        owner,
        force: config.force,
        bump: if config.force_bumps_revision { bumps * REVISION_BUMP } else { 0 },
        election: config.election(),
        member_dir: config.member_dir(),
        last,
        others,
        is_alone: force::changes(&state, owner.member).is_empty(),
        // A successor has later writes.
        needed_among: if verdict.is_some() { None } else { needed_among },
        recovery,
        verdict,
    })
}

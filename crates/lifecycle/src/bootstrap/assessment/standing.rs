//! What a member's own files say about its right to start. [`crate::decide`] weighs it against the peers' responses.

use member::{Member, State};
use world::DynDisk;

use super::EntryId;
use crate::bootstrap::database::Database;
use crate::bootstrap::force::{self, Force, Kept};
use crate::bootstrap::lineage::{LineageFiles, Rivals};
use crate::bootstrap::restore::FIRST_TERM;
use crate::bootstrap::wal_scan::WalScan;
use crate::bootstrap::{Config, OpenError, Owner, replay};
use crate::succession::Verdict;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    pub(crate) owner: Owner,
    pub(crate) force: Force,
    /// The last entry that a force would keep.
    pub(crate) last: EntryId,
    /// The other members as of that entry.
    pub(crate) others: Vec<Member>,
    /// It is the only member, and a voter, so a force has nothing to do.
    pub(crate) is_alone: bool,
    /// How many voters there are, if no quorum can do without this member. It then has every committed write.
    pub(crate) needed_among: Option<usize>,
    /// For the result of `etcdutl recover`, until it has elected itself.
    pub(crate) recovery: Option<Recovery>,
    pub(crate) verdict: Option<Verdict>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    Of(Rivals),
    /// An earlier start has found a leader among the rivals.
    Refused,
    /// Why the rivals are unknown.
    Unreadable(String),
}

fn needed_among(state: &State, owner: Owner) -> Option<usize> {
    let voters = state.conf_state().voters;
    (voters.len() <= 2 && voters.contains(&owner.member.0)).then_some(voters.len())
}

impl Standing {
    pub(in crate::bootstrap) fn read(
        disk: &DynDisk,
        config: &Config,
        scan: &WalScan,
        database: &Database,
    ) -> Result<Standing, OpenError> {
        let log = scan.scanned.content()?;
        let owner = Owner::decode(log.metadata)?.with_database(&database.backend);
        let Kept { entries, state } = force::kept(config, owner.member, log.entries, database)?;
        let start = EntryId {
            term: scan.snapshot.term(),
            index: scan.snapshot.index(),
        };
        let last = log.entries[..entries].last().map_or(start, EntryId::of);
        let others: Vec<Member> = state.members.values().filter(|it| it.id() != owner.member).cloned().collect();
        let files = LineageFiles::new(disk, &config.member_dir());
        // A member without an election has not run as one of any cluster, so its files have replaced those of a verdict.
        let (verdict, recovery) = if log.entries.last().map_or(start.term, |entry| entry.term()) > FIRST_TERM.0 {
            (files.verdict(owner, &others).map_err(config.disk_error())?, None)
        } else {
            (None, files.recovery(owner).map_err(config.disk_error())?)
        };
        // Either membership may have been in force.
        let committed = replay::committed(log.entries, &log.hard_state);
        let settled = replay::membership(config, committed, database.backend.consistent_index().0, database)?;
        let needed_among = needed_among(&settled, owner).and(needed_among(&state, owner));
        Ok(Standing {
            owner,
            force: config.force,
            last,
            others,
            is_alone: force::changes(&state, owner.member).is_empty(),
            // A successor has later writes.
            needed_among: if verdict.is_some() { None } else { needed_among },
            recovery,
            verdict,
        })
    }
}

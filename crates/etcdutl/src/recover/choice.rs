//! Selects the most up-to-date surviving data, and determines whether acknowledged writes may be lost.
//!
//! A write is acknowledged once a quorum of voters has it in their WALs. So a surviving WAL has it, unless the lost
//! voters are a quorum by themselves. Of two Raft logs, the one that would win an election has every acknowledged write
//! of the other.

use api::MemberId;
use member::cluster::{Member, State};

use super::survivor::{EntryId, Survivor, members};

/// The database and the WAL from which to recover, and the state of the voters.
pub struct Choice<'f> {
    /// The directory whose database is used.
    pub database: &'f Survivor,
    /// The directory whose WAL is replayed onto that database; `None` if only the database is used.
    pub log: Option<&'f Survivor>,
    /// The last entry that the recovered database will have applied.
    pub last_entry: EntryId,
    /// The membership as of that entry.
    pub state: State,
    /// The voters whose directories are intact.
    pub intact: Vec<MemberId>,
    /// The voters whose WALs are missing, were created again, or not usable to their ends.
    pub lost: Vec<Member>,
}

fn membership(survivor: &Survivor) -> Option<&State> {
    survivor.database.as_ref().ok().map(|database| &database.members)
}

/// The directories that belong to the same cluster as the first one whose WAL names a cluster ID.
pub fn same_cluster(found: &[Survivor]) -> Vec<&Survivor> {
    let cluster = found.iter().find_map(|found| found.identity).map(|(cluster, _)| cluster);
    let is_ours = |found: &&Survivor| found.identity.is_none_or(|(its_cluster, _)| Some(its_cluster) == cluster);
    let ours: Vec<&Survivor> = found.iter().filter(is_ours).collect();
    // Without a WAL there is no cluster ID, so a database is matched by its member IDs.
    let shares_member = |state: &State| {
        let mut identified = ours
            .iter()
            .filter(|found| found.identity.is_some())
            .filter_map(|found| membership(found));
        identified.clone().next().is_none()
            || identified.any(|other| other.members.keys().any(|id| state.members.contains_key(id)))
    };
    let belongs = |found: &&Survivor| found.identity.is_some() || membership(found).is_some_and(&shares_member);
    ours.iter().copied().filter(belongs).collect()
}

impl<'f> Choice<'f> {
    /// `None` if no database is intact.
    pub fn select(found: &[&'f Survivor]) -> Option<Choice<'f>> {
        let mut best: Option<(EntryId, bool, &Survivor, Option<&Survivor>)> = None;
        for with_database in found {
            let Ok(database) = &with_database.database else { continue };
            let logs = found.iter().filter_map(|found| {
                let log = found.log.as_ref().ok()?;
                let fits = log.start_index <= database.last.index && database.last.index <= log.last.index;
                fits.then_some((log.last, std::ptr::eq(*found, *with_database), Some(*found)))
            });
            for (last_entry, is_own, log) in logs.chain([(database.last, true, None)]) {
                // On a tie, prefer a database with its own WAL to a mix of two members, and otherwise the first.
                if best.is_none_or(|(best_entry, own, ..)| (last_entry, is_own) > (best_entry, own)) {
                    best = Some((last_entry, is_own, with_database, log));
                }
            }
        }
        let (last_entry, _, database, log) = best?;
        let state = members(database.database.as_ref().ok()?, log.and_then(|log| log.log.as_ref().ok()));
        let voter = |id: &MemberId| state.members.get(&id.0).is_some_and(|member| !member.is_learner);
        let voters_where = |predicate: fn(&Survivor, EntryId) -> bool| {
            let mut ids: Vec<MemberId> = found
                .iter()
                .filter(|found| predicate(found, last_entry) && !found.was_emptied(&state))
                .filter_map(|found| found.member())
                .collect();
            ids.retain(voter);
            ids.sort_unstable();
            ids.dedup();
            ids
        };
        let intact = voters_where(|found, _| found.is_intact());
        let with_usable_wal =
            voters_where(|found, last_entry| found.log.as_ref().is_ok_and(|log| log.last <= last_entry));
        let lost = state
            .members
            .values()
            .filter(|member| !member.is_learner && !with_usable_wal.contains(&member.id()));
        Some(Choice {
            lost: lost.cloned().collect(),
            database,
            log,
            last_entry,
            intact,
            state,
        })
    }

    pub fn voters(&self) -> usize {
        self.state.members.values().filter(|member| !member.is_learner).count()
    }

    pub fn quorum(&self) -> usize {
        self.voters() / 2 + 1
    }

    /// Whether the intact members can resume as the original cluster.
    pub fn has_quorum(&self) -> bool {
        self.intact.len() >= self.quorum()
    }

    /// Whether the lost voters are a quorum, and so may have committed writes that no survivor has.
    pub fn may_have_lost_writes(&self) -> bool {
        self.lost.len() >= self.quorum()
    }
}

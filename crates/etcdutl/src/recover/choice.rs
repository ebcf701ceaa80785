//! Selects the most up-to-date surviving data, and determines whether acknowledged writes may be lost.
//!
//! A write is acknowledged once a quorum of voters has it in their WALs. So a surviving WAL has it, unless the lost
//! voters are a quorum by themselves. Of two Raft logs, the one that would win an election has every acknowledged write
//! of the other.

use api::MemberId;
use member::cluster::{Member, State};

use super::found::{Found, Place, members};

/// The database and the WAL from which to recover, and the state of the voters.
pub struct Choice<'f> {
    /// The directory whose database is used.
    pub database: &'f Found,
    /// The directory whose WAL is replayed onto that database; `None` if only the database is used.
    pub log: Option<&'f Found>,
    /// The last entry that the recovered database will have applied.
    pub reach: Place,
    /// The membership as of that entry.
    pub state: State,
    /// The voters whose directories are intact.
    pub whole: Vec<MemberId>,
    /// The voters whose WALs are missing, or not usable to their ends.
    pub lost: Vec<Member>,
}

fn known(found: &Found) -> Option<&State> {
    found.database.as_ref().ok().map(|database| &database.members)
}

/// The directories that belong to the same cluster as the first one whose WAL names a cluster ID.
pub fn of_one_cluster(found: &[Found]) -> Vec<&Found> {
    let cluster = found.iter().find_map(|found| found.identity).map(|(cluster, _)| cluster);
    let is_ours = |found: &&Found| found.identity.is_none_or(|(its, _)| Some(its) == cluster);
    let ours: Vec<&Found> = found.iter().filter(is_ours).collect();
    // Without a WAL there is no cluster ID, so a database is matched by its member IDs.
    let knows = |state: &State| {
        let mut named = ours
            .iter()
            .filter(|found| found.identity.is_some())
            .filter_map(|found| known(found));
        named.clone().next().is_none()
            || named.any(|other| other.members.keys().any(|id| state.members.contains_key(id)))
    };
    let belongs = |found: &&Found| found.identity.is_some() || known(found).is_some_and(&knows);
    ours.iter().copied().filter(belongs).collect()
}

impl<'f> Choice<'f> {
    /// `None` if no database is intact.
    pub fn make(found: &[&'f Found]) -> Option<Choice<'f>> {
        let mut best: Option<(Place, bool, &Found, Option<&Found>)> = None;
        for with_database in found {
            let Ok(database) = &with_database.database else { continue };
            let logs = found.iter().filter_map(|found| {
                let log = found.log.as_ref().ok()?;
                let fits = log.begins <= database.last.index && database.last.index <= log.last.index;
                fits.then_some((log.last, std::ptr::eq(*found, *with_database), Some(*found)))
            });
            for (reach, is_own, log) in logs.chain([(database.last, true, None)]) {
                // On a tie, prefer a database with its own WAL to a mix of two members, and otherwise the first.
                if best.is_none_or(|(place, own, ..)| (reach, is_own) > (place, own)) {
                    best = Some((reach, is_own, with_database, log));
                }
            }
        }
        let (reach, _, database, log) = best?;
        let state = members(database.database.as_ref().ok()?, log.and_then(|log| log.log.as_ref().ok()));
        let voter = |id: &MemberId| state.members.get(&id.0).is_some_and(|member| !member.is_learner);
        let of = |wanted: fn(&Found, Place) -> bool| {
            let mut ids: Vec<MemberId> = found
                .iter()
                .filter(|found| wanted(found, reach))
                .filter_map(|found| found.member())
                .collect();
            ids.retain(voter);
            ids.sort_unstable();
            ids.dedup();
            ids
        };
        let whole = of(|found, _| found.is_whole());
        let heard = of(|found, reach| found.log.as_ref().is_ok_and(|log| log.last <= reach));
        let lost = state
            .members
            .values()
            .filter(|member| !member.is_learner && !heard.contains(&member.id()));
        Some(Choice {
            lost: lost.cloned().collect(),
            database,
            log,
            reach,
            whole,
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
        self.whole.len() >= self.quorum()
    }

    /// Whether the lost voters are a quorum, and so may have committed writes that no survivor has.
    pub fn may_lack(&self) -> bool {
        self.lost.len() >= self.quorum()
    }
}

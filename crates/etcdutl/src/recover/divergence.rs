//! Whether data directories with one cluster ID hold one history. Members that restart on empty disks begin a second
//! one under the same IDs, and starting them all would let the empty one win.

use super::choice::Choice;
use super::survivor::{Survivor, WalSummary};

/// Returns the evidence, if any, that these directories hold different histories.
pub fn find(found: &[&Survivor], choice: &Choice<'_>) -> Option<String> {
    let logs: Vec<(&Survivor, &WalSummary)> =
        found.iter().filter_map(|found| Some((*found, found.log.as_ref().ok()?))).collect();
    for (first, second) in logs.iter().flat_map(|first| logs.iter().map(move |second| (first, second))) {
        if let Some(index) = conflict(first.1, second.1) {
            let (first, second) = (first.0.dir.display(), second.0.dir.display());
            return Some(format!("{first} and {second} have different entries at Raft index {index}"));
        }
    }
    // A committed entry is in the WAL of a quorum. So no quorum can lack it.
    let (furthest, log) = logs.iter().max_by_key(|(_, log)| log.committed)?;
    let is_voter = |id: &api::MemberId| choice.state.members.get(&id.0).is_some_and(|member| !member.is_learner);
    let lacks = |id: &api::MemberId| {
        logs.iter()
            .filter(|(found, _)| found.member() == Some(*id))
            .all(|(_, own)| own.last.index < log.committed)
    };
    let mut lacking: Vec<_> = logs
        .iter()
        .filter_map(|(found, _)| found.member())
        .filter(is_voter)
        .filter(lacks)
        .collect();
    lacking.sort_unstable();
    lacking.dedup();
    (lacking.len() >= choice.quorum()).then(|| {
        let (dir, index) = (furthest.dir.display(), log.committed);
        format!("{dir} has committed Raft index {index}, which a quorum of the other directories lacks")
    })
}

/// An index at which Raft does not allow these two logs to differ, but they do.
fn conflict(first: &WalSummary, second: &WalSummary) -> Option<u64> {
    (first.start_index.max(second.start_index) + 1..=first.last.index.min(second.last.index)).find(|index| {
        let entry = |log: &WalSummary| log.digests.get((index - log.start_index - 1) as usize).copied();
        let differs = entry(first).zip(entry(second)).filter(|(first, second)| first != second);
        // A term has one leader, and a later leader has every committed entry.
        differs.is_some_and(|((first_term, _), (second_term, _))| {
            first_term == second_term || (*index <= first.committed && second_term > first_term)
        })
    })
}

//! Rebuilds a configuration from a stored `ConfState`.

use api::pb::raftpb::{ConfChangeSingle, ConfChangeType, ConfState};

use super::changer::Changed;
use super::{ChangeError, Changer, single};
use crate::progress::Tracker;

/// Builds the configuration that `state` describes. `tracker` supplies only the in-flight limits.
///
/// # Errors
/// No sequence of valid changes produces `state`.
pub(crate) fn restore(tracker: &Tracker, last_index: u64, state: &ConfState) -> Result<Changed, ChangeError> {
    let mut tracker = tracker.emptied();
    let (outgoing, incoming) = to_changes(state);
    // Build the outgoing half first, as a simple configuration. `enter_joint` then makes it the outgoing half.
    let simple_changes = if outgoing.is_empty() { &incoming } else { &outgoing };
    for change in simple_changes {
        (tracker.config, tracker.progress) = Changer {
            tracker: &tracker,
            last_index,
        }
        .simple(std::slice::from_ref(change))?;
    }
    if !outgoing.is_empty() {
        let changer = Changer {
            tracker: &tracker,
            last_index,
        };
        (tracker.config, tracker.progress) = changer.enter_joint(state.auto_leave.unwrap_or_default(), &incoming)?;
    }
    Ok((tracker.config, tracker.progress))
}

/// Returns the changes that build the outgoing half from an empty configuration, and those that turn it into `state`.
///
/// For voters (1 2 3), learners (5), outgoing (1 2 4 6) and learners_next (4): add 1 2 4 6; then remove 1 2 4 6, add 1
/// 2 3, and add learners 5 and 4. Whether 5 was a learner before the joint configuration is unknown and irrelevant.
fn to_changes(state: &ConfState) -> (Vec<ConfChangeSingle>, Vec<ConfChangeSingle>) {
    let each = |kind: ConfChangeType, ids: &[u64]| ids.iter().map(|&id| single(kind, id)).collect::<Vec<_>>();
    let outgoing = each(ConfChangeType::ConfChangeAddNode, &state.voters_outgoing);
    let incoming = [
        each(ConfChangeType::ConfChangeRemoveNode, &state.voters_outgoing),
        each(ConfChangeType::ConfChangeAddNode, &state.voters),
        each(ConfChangeType::ConfChangeAddLearnerNode, &state.learners),
        // These still vote in the outgoing half, so the changer puts them in `learners_next`.
        each(ConfChangeType::ConfChangeAddLearnerNode, &state.learners_next),
    ];
    (outgoing, incoming.concat())
}

/// Whether both describe the same configuration. Order is ignored, and an absent `auto_leave` is false.
pub(crate) fn equivalent(one: &ConfState, other: &ConfState) -> bool {
    let sorted = |state: &ConfState| {
        let mut lists =
            [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next].map(Clone::clone);
        lists.iter_mut().for_each(|list| list.sort_unstable());
        (lists, state.auto_leave.unwrap_or_default())
    };
    sorted(one) == sorted(other)
}

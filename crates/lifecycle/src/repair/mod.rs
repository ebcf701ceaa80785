//! What a member does about damage to its own files.
//! `docs/internals/lifecycle.md#invariants-for-damaged-files` has the invariants.
//!
//! A member that finds damage enters [`Quarantine`]. [`plan`] decides whether it may repair itself, from the state of
//! the other voters. [`crate::machine`] has the steps.

mod files;

use std::time::Duration;

use api::MemberId;
use member::Member;

pub use files::RepairFiles;

/// Damage this soon after a repair points to the hardware.
pub const REPEAT_WINDOW: Duration = Duration::from_secs(24 * 3600);

/// What shows that a member is damaged. A later variant outranks an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// A majority agrees on another hash. The majority can be wrong, and no read can be verified.
    Hash,
    /// A checksum, a broken page or a missing file.
    Database,
    Wal,
}

impl Evidence {
    pub const ALL: [Evidence; 3] = [Evidence::Hash, Evidence::Database, Evidence::Wal];

    /// The name in logs, metrics and the quarantine file.
    pub fn name(self) -> &'static str {
        match self {
            Evidence::Hash => "hash",
            Evidence::Database => "database",
            Evidence::Wal => "wal",
        }
    }
}

/// Why a member is quarantined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    pub evidence: Evidence,
    pub detail: String,
    /// No read can be verified: the hashes differ, or the checksums were computed from damaged data.
    pub is_distrusted: bool,
}

impl Quarantine {
    pub fn new(evidence: Evidence, detail: impl ToString) -> Quarantine {
        Quarantine {
            evidence,
            detail: detail.to_string(),
            is_distrusted: evidence == Evidence::Hash,
        }
    }

    /// Adds a later finding: the stronger evidence counts, and distrust stays.
    pub fn with(self, later: Quarantine) -> Quarantine {
        let is_distrusted = self.is_distrusted || later.is_distrusted;
        let stronger = if later.evidence > self.evidence { later } else { self };
        Quarantine { is_distrusted, ..stronger }
    }

    /// Whether it ends once the database matches its checksums. That refutes neither a hash, nor damage from which the
    /// checksums were computed.
    pub fn is_refutable(&self) -> bool {
        self.evidence == Evidence::Database && !self.is_distrusted
    }

    /// Whether the member cannot send a snapshot. A snapshot does not need the WAL.
    pub fn prevents_snapshots(&self) -> bool {
        self.evidence == Evidence::Database || self.is_distrusted
    }

    /// What must survive a restart. That checks the WAL itself, and a later snapshot may make its damage obsolete.
    pub fn lasting(&self) -> Option<Quarantine> {
        match self.evidence {
            Evidence::Wal => self.is_distrusted.then(|| Quarantine::new(Evidence::Hash, &self.detail)),
            _ => Some(self.clone()),
        }
    }
}

/// Another voter, as a probe finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// It does not respond, has no quorum, or is quarantined.
    Absent,
    /// It completes a linearizable read.
    Working,
    /// It also offers a verified copy of its database.
    Donor,
}

/// What [`plan`] decides from.
#[derive(Clone, Debug)]
pub(crate) struct Situation<'a> {
    pub local: MemberId,
    pub evidence: Evidence,
    /// The feature gate `SelfRepair`, or `--auto-join` for a WAL.
    pub is_allowed: bool,
    /// From the last repair to the discovery of this damage.
    pub since_last_repair: Option<Duration>,
    /// The membership, with each other voter's state. Empty if no member has responded.
    pub members: &'a [(Member, PeerState)],
}

/// Why a member does not repair itself now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("only the other members' hashes show a difference, and they can be the wrong ones")]
    NoLocalEvidence,
    #[error("the feature gate SelfRepair is off")]
    GateIsOff,
    #[error("a member with a damaged WAL needs a new ID, and --auto-join is not set")]
    NeedsNewId,
    #[error("it was damaged again within 24 hours of a repair, so its disk or memory is probably faulty")]
    Repeated,
    #[error("the other members cannot form a quorum")]
    TooFewMembers,
    #[error("no member of its cluster responds and lists it")]
    NotListed,
    #[error("too few of the other members work")]
    NoQuorum,
    #[error("no working member offers a copy; etcd and earlier releases do not")]
    NoDonor,
}

impl Obstacle {
    /// Whether it may end without an operator.
    pub(crate) fn is_temporary(self) -> bool {
        matches!(self, Obstacle::NotListed | Obstacle::NoQuorum)
    }
}

/// The member to take a copy from. All members choose the same one, which serves one at a time.
///
/// # Errors
/// The member must stay as it is.
pub(crate) fn plan(situation: &Situation<'_>) -> Result<MemberId, Obstacle> {
    let is_listed = situation.members.iter().any(|(member, _)| member.id() == situation.local);
    let voters = situation.members.iter().filter(|(member, _)| !member.is_learner);
    let quorum = voters.clone().count() / 2 + 1;
    let others = voters.filter(|(member, _)| member.id() != situation.local);
    match situation.evidence {
        Evidence::Hash => return Err(Obstacle::NoLocalEvidence),
        // No flag helps then.
        _ if is_listed && others.clone().count() < quorum => return Err(Obstacle::TooFewMembers),
        Evidence::Database if !situation.is_allowed => return Err(Obstacle::GateIsOff),
        Evidence::Wal if !situation.is_allowed => return Err(Obstacle::NeedsNewId),
        _ if is_repeat(situation.since_last_repair) => return Err(Obstacle::Repeated),
        _ if !is_listed => return Err(Obstacle::NotListed),
        _ => {}
    }
    let working = others.filter(|(_, state)| *state != PeerState::Absent);
    if working.clone().count() < quorum {
        return Err(Obstacle::NoQuorum);
    }
    let donors = working.filter(|(_, state)| *state == PeerState::Donor || situation.evidence == Evidence::Wal);
    donors.map(|(member, _)| member.id()).min().ok_or(Obstacle::NoDonor)
}

/// Whether damage that was found this long after a repair needs an operator.
pub(crate) fn is_repeat(since_last_repair: Option<Duration>) -> bool {
    since_last_repair.is_some_and(|since| since < REPEAT_WINDOW)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 1 is damaged. `D` is a donor, `w` a working voter, `a` an absent one, and `l` a learner that could donate.
    fn plan_for(text: &str, change: impl FnOnce(&mut Situation<'_>)) -> Result<u64, Obstacle> {
        let member = |(kind, id): (char, u64)| {
            let state = match kind {
                'D' | 'l' => PeerState::Donor,
                'w' => PeerState::Working,
                _ => PeerState::Absent,
            };
            let is_learner = kind == 'l';
            (
                Member {
                    id,
                    is_learner,
                    ..Member::default()
                },
                state,
            )
        };
        let members: Vec<_> = text.chars().zip(1..).map(member).collect();
        let mut situation = Situation {
            local: MemberId(1),
            evidence: Evidence::Database,
            is_allowed: true,
            since_last_repair: None,
            members: &members,
        };
        change(&mut situation);
        plan(&situation).map(|donor| donor.0)
    }

    #[test]
    fn a_repair_needs_a_working_quorum_without_this_member() {
        for (members, expected) in [
            ("aDD", Ok(2)),
            ("awD", Ok(3)),
            ("lD", Ok(2)),
            ("aaDDD", Ok(3)),
            ("DaD", Err(Obstacle::NoQuorum)),
            ("aaDl", Err(Obstacle::NoQuorum)),
            ("aaDD", Err(Obstacle::NoQuorum)),
            ("aww", Err(Obstacle::NoDonor)),
            ("aD", Err(Obstacle::TooFewMembers)),
            ("a", Err(Obstacle::TooFewMembers)),
            ("", Err(Obstacle::NotListed)),
        ] {
            assert_eq!(plan_for(members, |_| {}), expected, "{members}");
        }
    }

    #[test]
    fn distrust_outlasts_stronger_evidence() {
        let found = |evidence| Quarantine::new(evidence, "");
        for (first, later, evidence, lasting) in [
            (Evidence::Hash, Evidence::Database, Evidence::Database, Evidence::Database),
            (Evidence::Database, Evidence::Hash, Evidence::Database, Evidence::Database),
            (Evidence::Wal, Evidence::Hash, Evidence::Wal, Evidence::Hash),
        ] {
            let both = found(first).with(found(later));
            assert_eq!((both.evidence, both.is_distrusted), (evidence, true));
            assert_eq!(both.lasting().map(|it| (it.evidence, it.is_distrusted)), Some((lasting, true)));
        }
        assert_eq!(found(Evidence::Wal).lasting(), None);
    }

    #[test]
    fn a_hash_or_a_repeat_needs_an_operator() {
        assert_eq!(plan_for("aDD", |it| it.evidence = Evidence::Hash), Err(Obstacle::NoLocalEvidence));
        assert_eq!(plan_for("aDD", |it| it.is_allowed = false), Err(Obstacle::GateIsOff));
        assert_eq!(plan_for("a", |it| it.is_allowed = false), Err(Obstacle::TooFewMembers));
        assert_eq!(
            plan_for("aDD", |it| it.since_last_repair = Some(REPEAT_WINDOW / 2)),
            Err(Obstacle::Repeated)
        );
        assert_eq!(plan_for("aDD", |it| it.since_last_repair = Some(REPEAT_WINDOW)), Ok(2));
    }
}

//! What a member does with a call, by its state and the call's method.
//!
//! [`Rules::of`] has no default arm, so a new method does not compile until it has a row.

use api::Method;

use super::{Health, Phase, State};

/// What a method needs from the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// It concerns this very member.
    Nothing,
    Quorum,
    /// A quorum, unless the request asks for a serializable result.
    QuorumOrStale,
}

/// Whether a learner serves a method. It may lag far behind, so this follows etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnLearner {
    Served,
    IfSerializable,
    Refused,
}

/// What a client can do when a call ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// It must not assume that the call had no effect, or cannot continue it.
    None,
    /// It repeats the read.
    Repeat,
    /// Its library reopens the stream at another member, and continues.
    Resume,
    /// It would lose what it has received, so the call also continues while the member drains.
    MustFinish,
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    pub needs: Needs,
    pub recovery: Recovery,
    /// The response depends on the stored keys.
    uses_keys: bool,
    on_learner: OnLearner,
}

impl Rules {
    pub const fn of(method: Method) -> Rules {
        use Method as M;
        const CLUSTER: Rules = Rules {
            needs: Needs::Quorum,
            recovery: Recovery::None,
            uses_keys: false,
            on_learner: OnLearner::Refused,
        };
        const KEYS: Rules = Rules {
            uses_keys: true,
            ..CLUSTER
        };
        const VOTER: Rules = Rules {
            needs: Needs::Nothing,
            ..CLUSTER
        };
        const LOCAL: Rules = Rules {
            on_learner: OnLearner::Served,
            ..VOTER
        };
        match method {
            M::Range => Rules {
                needs: Needs::QuorumOrStale,
                recovery: Recovery::Repeat,
                on_learner: OnLearner::IfSerializable,
                ..KEYS
            },
            M::RangeStream => Rules {
                needs: Needs::QuorumOrStale,
                recovery: Recovery::MustFinish,
                ..KEYS
            },
            M::Txn => Rules {
                needs: Needs::QuorumOrStale,
                ..KEYS
            },
            M::Watch => Rules {
                recovery: Recovery::Resume,
                ..KEYS
            },
            M::LeaseKeepAlive => Rules {
                recovery: Recovery::Resume,
                ..CLUSTER
            },
            M::MemberList => Rules {
                needs: Needs::QuorumOrStale,
                ..CLUSTER
            },
            M::Put | M::DeleteRange | M::Lock | M::Campaign | M::Proclaim | M::Leader | M::Observe => KEYS,
            M::Compact | M::Unlock | M::Resign | M::Alarm | M::Downgrade => CLUSTER,
            M::LeaseGrant | M::LeaseRevoke | M::LeaseTimeToLive | M::LeaseLeases => CLUSTER,
            M::MemberAdd | M::MemberPromote | M::MemberRemove | M::MemberUpdate => CLUSTER,
            M::Authenticate | M::UserAdd | M::UserChangePassword | M::Auth(_) => CLUSTER,
            M::Hash | M::HashKv | M::Defragment | M::MoveLeader => VOTER,
            M::Status | M::Snapshot | M::BackupStatus | M::BackupSnapshot => LOCAL,
            M::Report | M::Traffic | M::Space | M::Quotas | M::Metrics => LOCAL,
            M::HealthCheck | M::HealthList | M::HealthWatch => VOTER,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    Serve,
    /// The connection waits before its first byte is read, as in etcd's backlog.
    Hold,
    /// The client should use another member. [`member::Redirector`] serves it if it cannot.
    Redirect,
    Refuse(Refusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Learner,
    Distrusted,
}

/// Whether every call gets [`Treatment::Hold`], so that the client port need not read it.
pub(crate) fn holds_clients(phase: Phase) -> bool {
    !matches!(phase, Phase::Serving | Phase::Draining)
}

/// The part of [`treatment`] that every call passes. It needs the request only at a learner.
pub fn refusal(
    health: Health,
    is_learner: bool,
    method: Method,
    is_serializable: impl Fn() -> bool,
) -> Option<Refusal> {
    let rules = Rules::of(method);
    let is_served_by_learner = || match rules.on_learner {
        OnLearner::Served => true,
        OnLearner::IfSerializable => is_serializable(),
        OnLearner::Refused => false,
    };
    if is_learner && !is_served_by_learner() {
        Some(Refusal::Learner)
    } else if health == Health::Distrusted && rules.uses_keys {
        Some(Refusal::Distrusted)
    } else {
        None
    }
}

/// `is_serializable` decodes the request, so it runs only if the result depends on it.
pub fn treatment(state: State, is_learner: bool, method: Method, is_serializable: impl Fn() -> bool) -> Treatment {
    let needs_quorum = || match Rules::of(method).needs {
        Needs::Nothing => false,
        Needs::Quorum => true,
        Needs::QuorumOrStale => !is_serializable(),
    };
    let is_working = state.phase == Phase::Serving && state.health == Health::Fit;
    if holds_clients(state.phase) {
        Treatment::Hold
    } else if let Some(refusal) = refusal(state.health, is_learner, method, &is_serializable) {
        Treatment::Refuse(refusal)
    } else if !is_working && needs_quorum() {
        Treatment::Redirect
    } else {
        Treatment::Serve
    }
}

//! The state of a member, and its legal transitions.

use member::Verdict;

use crate::repair::Quarantine;

/// Where a process is in its life. Only [`super::Lifecycle`] changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// It opens its data directory.
    #[default]
    Starting,
    /// It has no usable data, and waits to form or join a cluster.
    Joining,
    /// Its member is stopped, while it replaces the database.
    Repairing,
    /// It is a new initial member, and stays out of Raft until its peers confirm that its ID has not run before.
    Confirming,
    /// It takes part in Raft, but has not caught up with a quorum since it started.
    CatchingUp,
    Serving,
    /// It sends its clients away, and stops its member.
    Draining,
    /// A recovered cluster has replaced its own. It serves nothing, and waits in case that is undone.
    Superseded,
}

impl Phase {
    /// In the order of their discriminants.
    pub const ALL: [Phase; 8] = [
        Phase::Starting,
        Phase::Joining,
        Phase::Repairing,
        Phase::Confirming,
        Phase::CatchingUp,
        Phase::Serving,
        Phase::Draining,
        Phase::Superseded,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Phase::Starting => "starting",
            Phase::Joining => "joining",
            Phase::Repairing => "repairing",
            Phase::Confirming => "confirming",
            Phase::CatchingUp => "catching-up",
            Phase::Serving => "serving",
            Phase::Draining => "draining",
            Phase::Superseded => "superseded",
        }
    }

    /// Whether the data directory is open, and the member's threads run.
    pub fn has_member(self) -> bool {
        !matches!(self, Phase::Starting | Phase::Joining | Phase::Repairing | Phase::Superseded)
    }

    pub(super) fn leads_to(self, next: Phase) -> bool {
        use Phase::{CatchingUp, Confirming, Draining, Joining, Repairing, Serving, Starting, Superseded};
        match self {
            Starting => matches!(next, Joining | Repairing | Confirming | CatchingUp | Superseded),
            Joining | Repairing | Superseded => next == Starting,
            Confirming => matches!(next, CatchingUp | Draining),
            CatchingUp => matches!(next, Serving | Draining),
            Serving => next == Draining,
            Draining => matches!(next, Starting | Repairing | Superseded),
        }
    }
}

/// How well a running member works. A later variant outranks an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    #[default]
    Fit,
    /// It is stalled or far slower than the others (`member::fitness`).
    Unfit,
    /// It is a shadow that has failed to store a snapshot, and ignores its peers until it is restarted. The leader sends
    /// no further snapshot to a member that does not respond, whereas an exit would bring one with each restart.
    Silent,
    /// Its files are damaged. It verifies each read.
    Quarantined,
    /// It is quarantined, and can verify no read.
    Distrusted,
}

impl Health {
    /// In the order of their discriminants.
    pub const ALL: [Health; 5] = [Health::Fit, Health::Unfit, Health::Silent, Health::Quarantined, Health::Distrusted];

    pub fn of(verdict: Verdict, quarantine: Option<&Quarantine>, is_silent: bool) -> Health {
        match quarantine {
            Some(quarantine) if quarantine.is_distrusted => Health::Distrusted,
            Some(_) => Health::Quarantined,
            None if is_silent => Health::Silent,
            None if verdict == Verdict::Fit => Health::Fit,
            None => Health::Unfit,
        }
    }
}

/// What the request path, the health endpoints, the metrics, the peers and the doctor know about a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub phase: Phase,
    pub health: Health,
}

impl State {
    /// The name in status messages and metrics.
    pub fn name(self) -> &'static str {
        match (self.phase, self.health) {
            // A shadow that needs a snapshot has usually not caught up.
            (Phase::CatchingUp | Phase::Serving, Health::Silent) => "silent",
            (Phase::Serving, Health::Unfit) => "unfit",
            (Phase::Serving, Health::Quarantined) => "quarantined",
            (Phase::Serving, Health::Distrusted) => "distrusted",
            (phase, _) => phase.name(),
        }
    }

    pub fn is_quarantined(self) -> bool {
        self.health >= Health::Quarantined
    }

    /// One state for each name.
    pub fn named() -> impl Iterator<Item = State> {
        Phase::ALL.into_iter().flat_map(|phase| {
            let healths = if phase == Phase::Serving {
                &Health::ALL[..]
            } else {
                &Health::ALL[..1]
            };
            healths.iter().map(move |&health| State { phase, health })
        })
    }
}

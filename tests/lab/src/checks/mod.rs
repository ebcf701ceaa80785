//! The checks that a scenario can name. A crash or an exit without a cause fails every scenario.

pub(crate) mod comparison;
pub(crate) mod diagnosis;
pub(crate) mod harm;
pub(crate) mod history;
mod leadership;
pub(crate) mod liveness;
pub(crate) mod resources;
pub(crate) mod restraint;

use serde::{Deserialize, Serialize};

use crate::hosts::journal::{Event, Time};
use crate::hosts::site::Site;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Check {
    /// Under recorded load, responses are linearizable, watches complete, leases punctual, and all members equal.
    History,
    /// With `history`: writes resume while an intact majority exists.
    Liveness,
    /// With a random schedule: memory, threads, descriptors and disk use return to their level after each window.
    Resources,
    /// Under a load like that of Kubernetes, lists and watches are right, and no lease is lost.
    KubernetesWorkload,
    /// Each automatic action has an injected cause.
    Restraint,
    /// From this many seconds after a fault, no call fails, and no watch hangs that requires a leader.
    UndisturbedAfter(u64),
    /// No stream ends or has an unexpected response, and no lease is lost.
    StreamsSurvive,
    /// The schedule also runs on etcd, and no count of harm is worse than there.
    NoWorseThanEtcd,
    /// The leader of the first fault leads until the end.
    NoElection,
    /// The member of the first fault no longer leads when that ends.
    TargetYields,
    /// Automatic transfers of leadership lie a minute apart.
    RareTransfers,
    /// One of these hosts leads in the end.
    LastLeader(Vec<u8>),
    /// This host is not elected once a member has been killed.
    NeverElected(u8),
    /// While the last step lasts, the doctor's first finding is this ID and member. `TARGET` is the first step's member,
    /// and `*` any. Without `--endpoints` among the flags, the doctor is given one other member.
    Diagnosis {
        first: String,
        #[serde(default)]
        flags: String,
    },
}

impl Check {
    pub(crate) fn judges_clients(&self) -> bool {
        matches!(self, Check::UndisturbedAfter(_) | Check::StreamsSurvive | Check::NoWorseThanEtcd)
    }
}

/// The violations that the journal of a finished trial shows.
pub(crate) fn of_journal(site: &Site) -> Vec<String> {
    let checks = &site.scenario().checks;
    let mut violations: Vec<String> = checks
        .iter()
        .filter_map(|check| leadership::check(check, &site.journal()))
        .collect();
    if checks.contains(&Check::Restraint) {
        violations.extend(restraint::check(&site.journal(), Time::ZERO, site.now()));
    } else {
        violations.extend(unexplained_exits(site, Time::ZERO));
    }
    violations
}

pub(crate) fn unexplained_exits(site: &Site, from: Time) -> Vec<String> {
    let mut journal = site.journal().clone();
    journal
        .observations
        .retain(|seen| matches!(seen.event, Event::Crashed(_) | Event::Exited { .. }));
    restraint::check(&journal, from, site.now())
}

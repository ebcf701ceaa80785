//! A whole cluster in one thread, from one seed: the real machines of 1, 3 or 5 members on simulated disks, clocks and
//! links.
//!
//! Whatever can happen between a client and its answer is an event with a time; the run takes one after the other. Two
//! runs of one seed are the same run, so a failure is found again by its number.
//!
//! | file | what |
//! | --- | --- |
//! | `options`, `policies`, `parts` | what a run is like, drawn from the seed; what can be left out of it |
//! | `run`, `agenda` | the events, and who gets them |
//! | `host`, `life` | a machine; one life of the member on it, with actors where the server has threads |
//! | `network`, `traffic`, `peers` | what goes between members |
//! | `faults`, `disks` | what goes wrong, and when; what rests on a disk |
//! | `operator`, `members`, `restoring`, `housekeeping` | what those who run the cluster do to it |
//! | `planted` | faults of the driver's own, which have to be found |
//! | `clients`, `users`, `watchers`, `requests`, `asking` | who asks, and in what words |
//! | `laws`, `observe` | what must hold of the members at every moment |
//! | `judge` | what must hold in the end |
//! | `trace`, `story` | the log hash, and the last events; how a failure is told |

mod agenda;
mod asking;
mod chance;
mod clients;
mod disks;
mod faults;
mod host;
mod housekeeping;
mod judge;
mod laws;
mod life;
mod members;
mod network;
mod observe;
mod operator;
mod options;
mod parts;
mod peers;
mod planted;
mod policies;
mod replay;
mod requests;
mod restoring;
mod run;
mod story;
mod trace;
mod traffic;
mod users;
mod watchers;

use std::collections::BTreeMap;

pub use chance::Chance;
pub use options::{Operations, Options, Settings};
pub use parts::{PARTS, shrink};
pub use planted::Planted;
pub use policies::Policies;
pub use users::User;
use world::recovery::Way;

/// Virtual time since the start of a run, in microseconds.
pub type Micros = u64;

const SECOND: Micros = 1_000_000;

fn nanos(at: Micros) -> crate::checkers::Nanos {
    at * 1_000
}

/// What a run without a failure did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Equal for two runs of one seed.
    pub log_hash: u64,
    pub events: u64,
    pub answered: u64,
    pub unanswered: u64,
    pub watched: u64,
    pub entries: u64,
    pub terms: u64,
    /// Lives of members beyond their first.
    pub restarts: u64,
    /// Members that were added and that ran, and members that were removed.
    pub joined: u64,
    pub removed: u64,
    /// Members that stopped because others had lost what they had committed.
    pub contradicted: u64,
    /// Virtual time.
    pub took: Micros,
    /// How often paths were taken that are seldom taken.
    pub reached: BTreeMap<&'static str, u64>,
    /// How often members recovered in which way.
    pub recoveries: BTreeMap<Way, u64>,
    /// How often each thing was done to the cluster, or (true) to a member of it.
    pub happened: BTreeMap<(bool, &'static str), u64>,
}

impl Report {
    fn of(cluster: &run::Cluster) -> Report {
        let history = &cluster.clients.history;
        Report {
            log_hash: cluster.trace.hash(),
            events: cluster.trace.lines(),
            answered: cluster.clients.answered,
            unanswered: history.iter().filter(|operation| operation.done.is_none()).count() as u64,
            watched: cluster.watchers.iter().map(|watcher| watcher.follower.events).sum(),
            entries: cluster.laws.last(),
            terms: cluster.laws.terms() as u64,
            restarts: cluster.hosts.iter().map(|host| host.lives.saturating_sub(1)).sum(),
            joined: cluster.joined,
            removed: cluster.removed,
            contradicted: cluster.contradicted,
            took: cluster.now,
            reached: cluster.reached.clone(),
            recoveries: world::recovery::take_counts(),
            happened: cluster.trace.happened.clone(),
        }
    }
}

/// A run that broke a law.
pub struct Failure {
    pub what: String,
    pub options: Options,
    pub log_hash: u64,
    /// When it showed.
    at: Micros,
    trace: String,
}

/// Runs a seed to its end.
///
/// # Errors
/// The first law that was broken; a panic of a member counts as one.
pub fn run(seed: u64, settings: &Settings) -> Result<Report, Box<Failure>> {
    run::run(Options::of(seed, settings))
}

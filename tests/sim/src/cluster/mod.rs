//! Deterministic simulation of a cluster in one thread: the product's state machines for 1 to 7 members, on simulated
//! disks, clocks and links.
//!
//! Everything between a client's request and its response is an event with a virtual time, and a run handles events in
//! that order. The seed determines the entire run, so it is enough to reproduce a failure.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `options`, `policies`, `parts` | a run's parameters, drawn from the seed; the parts that can be disabled |
//! | `run`, `events`, `rng` | the event loop, its queue, and the source of randomness |
//! | `host`, `incarnation` | a host; the member process on it, with actors in place of threads |
//! | `network`, `transport`, `peers` | links; Raft messages and snapshots; other peer traffic |
//! | `faults`, `disks`, `damage` | fault injection; corruption that startup must refuse; damage that a member heals |
//! | `lifecycle` | the driver of `lifecycle::machine`: formation, repairs and joins |
//! | `operator`, `membership`, `restore`, `housekeeping` | the operator's actions |
//! | `succession` | separate runs, in which old members return after a recovery |
//! | `injected` | bugs in the driver that the checks must catch |
//! | `clients`, `generator`, `watchers`, `requests`, `calls` | the workload, and its delivery to members |
//! | `invariants`, `observe`, `replay` | the checks after each step and each start |
//! | `final_checks` | the checks at the end of a run |
//! | `trace`, `display` | the log hash and recent events; the text of a failure |

mod calls;
mod clients;
mod damage;
mod disks;
mod display;
mod events;
mod exits;
mod faults;
mod final_checks;
mod generator;
mod gray;
mod host;
mod housekeeping;
mod incarnation;
mod injected;
mod invariants;
mod lifecycle;
mod membership;
mod network;
mod observe;
mod operator;
mod options;
mod parts;
mod peers;
mod policies;
mod replay;
mod requests;
mod restore;
mod rng;
mod run;
pub mod succession;
mod trace;
mod transport;
mod watchers;

use std::collections::BTreeMap;

pub use generator::RequestGenerator;
pub use injected::InjectedBug;
pub use options::{Operations, Options, Settings};
pub use parts::{PARTS, shrink};
pub use policies::Policies;
pub use rng::SimRng;
use world::RecoveryPath;

/// Virtual time since the start of a run, in microseconds.
pub type Micros = u64;

const SECOND: Micros = 1_000_000;

fn nanos(at: Micros) -> crate::checkers::Nanos {
    at * 1_000
}

/// The statistics of a run that passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Equal for two runs of one seed.
    pub log_hash: u64,
    pub events: u64,
    /// Client calls that completed.
    pub answered: u64,
    /// Register operations whose outcome is unknown.
    pub unanswered: u64,
    /// Events that watchers received.
    pub watched: u64,
    pub entries: u64,
    pub terms: u64,
    /// Starts of members, other than the first on each host.
    pub restarts: u64,
    /// Members that were added and started.
    pub joined: u64,
    pub removed: u64,
    /// Members that exited after a disk rollback, because their committed entries contradicted the leader's.
    pub contradicted: u64,
    /// The run's duration in virtual time.
    pub took: Micros,
    /// How often each rare code path was reached.
    pub reached: BTreeMap<&'static str, u64>,
    /// How often each recovery path was taken.
    pub recoveries: BTreeMap<RecoveryPath, u64>,
    /// How often each fault or operation occurred. The flag is true if it affected one member, not the cluster.
    pub happened: BTreeMap<(bool, &'static str), u64>,
}

impl Report {
    fn of(cluster: &run::Cluster) -> Report {
        let history = &cluster.clients.history;
        Report {
            log_hash: cluster.trace.hash(),
            events: cluster.trace.lines(),
            answered: cluster.clients.completed_count,
            unanswered: history.iter().filter(|operation| operation.done.is_none()).count() as u64,
            watched: cluster.watchers.iter().map(|watcher| watcher.checker.events).sum(),
            entries: cluster.invariants.last_index(),
            terms: cluster.invariants.terms() as u64,
            restarts: cluster.hosts.iter().map(|host| host.incarnations.saturating_sub(1)).sum(),
            joined: cluster.joined,
            removed: cluster.removed,
            contradicted: cluster.contradicted,
            took: cluster.now,
            reached: cluster.reached.clone(),
            recoveries: world::take_recovery_counts(),
            happened: cluster.trace.happened.clone(),
        }
    }
}

/// A run that violated an invariant.
pub struct Failure {
    /// The description of the violation.
    pub what: String,
    pub options: Options,
    pub log_hash: u64,
    /// The virtual time at which it was detected.
    at: Micros,
    trace: String,
}

/// Runs a seed to its end.
///
/// # Errors
/// The first violated invariant. A member's panic counts as one.
pub fn run(seed: u64, settings: &Settings) -> Result<Report, Box<Failure>> {
    run::run(Options::of(seed, settings))
}

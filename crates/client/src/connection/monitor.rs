//! Decides when to leave a member, without that member's cooperation.
//!
//! The client leaves only for a member that completes a linearizable read while its own fails a probe. So an election,
//! a general overload or a lost quorum moves no client, and serializable reads keep working. For their sake, a
//! member that stays completely silent is left for any other that responds.

use std::sync::Arc;
use std::time::Duration;

use dial::Endpoint;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::dialer::{DIAL_STAGGER, Dialer};
use super::link::{Link, Probe, Traffic};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum pause between two probes.
const PROBE_PAUSE: Duration = Duration::from_millis(250);
const USUAL_PROBE_TIME: Duration = Duration::from_millis(100);
const MIN_TOLERANCE: Duration = Duration::from_millis(500);
const MAX_TOLERANCE: Duration = Duration::from_secs(4);
/// After this long at one member, the tolerance is at its minimum again.
const SETTLED: Duration = Duration::from_secs(30);
/// In a long outage, the search opens one connection at this interval.
const MAX_DIAL_PAUSE: Duration = Duration::from_secs(2);
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a probe may fail before the search for another member begins. It grows with each move, so that a load which
/// slows every member in turn does not circle among them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tolerance {
    recent_moves: u32,
}

impl Tolerance {
    fn after(self, stay: Duration) -> Duration {
        let doublings = if stay < SETTLED { self.recent_moves } else { 0 };
        MAX_TOLERANCE.min(MIN_TOLERANCE.saturating_mul(2u32.saturating_pow(doublings)))
    }

    pub(crate) fn after_move(self, stay: Duration) -> Tolerance {
        let earlier = if stay < SETTLED { self.recent_moves } else { 0 };
        Tolerance {
            recent_moves: earlier.saturating_add(1),
        }
    }
}

/// Returns the connection to use instead of `link`, and the cause.
pub(super) async fn find_replacement(link: &Link, dialer: &Arc<Dialer>, tolerance: Tolerance) -> (Link, String) {
    let started = Instant::now();
    loop {
        sleep(PROBE_PAUSE).await;
        let probe = match timeout(PROBE_INTERVAL - PROBE_PAUSE, link.suspicion.notified()).await {
            Ok(()) => Probe::Quorum,
            Err(_) => Probe::Leader,
        };
        let mut cause = "it does not respond in time".to_owned();
        let passes = async {
            while let Err(error) = link.probe(probe).await {
                cause = error.message.into_owned();
                sleep(PROBE_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = passes => {}
            found = replacement(link, dialer, tolerance.after(started.elapsed())) => return (found, cause),
        }
    }
}

/// Runs for as long as a probe of `link` has not passed.
async fn replacement(link: &Link, dialer: &Arc<Dialer>, mut tolerance: Duration) -> Link {
    sleep(USUAL_PROBE_TIME).await;
    // A move would start a large response again. A congested network also has longer pauses.
    while link.traffic(tolerance).await == Traffic::Congested {
        tolerance = MAX_TOLERANCE;
    }
    let any_other = async {
        loop {
            link.silent_for(MAX_TOLERANCE).await;
            if let Ok(found) = dialer.connect(Some(link)).await {
                return found;
            }
        }
    };
    let found = tokio::select! {
        found = search(link, dialer) => found,
        found = any_other => found,
    };
    // After an election, all members recover at about the same time.
    sleep(PROBE_PAUSE).await;
    found
}

/// Each attempt has a new connection, because a load balancer may lead the next one to another member. Attempts
/// overlap, so that one at a silent member delays no other.
async fn search(current: &Link, dialer: &Arc<Dialer>) -> Link {
    let (mut attempts, mut untried) = (JoinSet::new(), Vec::new().into_iter());
    let (started, mut next) = (Instant::now(), Instant::now());
    loop {
        tokio::select! {
            Some(result) = attempts.join_next() => if let Ok(Ok(Some(link))) = result {
                return link;
            },
            () = sleep_until(next) => {
                if untried.len() == 0 {
                    untried = dialer.endpoints_after(Some(current)).into_iter();
                }
                if let Some(endpoint) = untried.next() {
                    attempts.spawn(timeout(CANDIDATE_TIMEOUT, once_serving(dialer.clone(), endpoint)));
                }
                next = Instant::now() + (started.elapsed() / 4).clamp(DIAL_STAGGER, MAX_DIAL_PAUSE);
            }
        }
    }
}

async fn once_serving(dialer: Arc<Dialer>, endpoint: Endpoint) -> Option<Link> {
    let link = dialer.dial(&endpoint).await.ok()?;
    while link.probe(Probe::Leader).await.is_err() || link.probe(Probe::Quorum).await.is_err() {
        sleep(PROBE_PAUSE).await;
    }
    Some(link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tolerance_grows_with_quick_moves_and_ends_with_a_long_stay() {
        let moves = std::iter::successors(Some(Tolerance::default()), |it| Some(it.after_move(Duration::ZERO)));
        let moves: Vec<Tolerance> = moves.take(40).collect();
        let millis = [0, 1, 2, 3, 39].map(|count| moves[count].after(Duration::ZERO).as_millis());
        assert_eq!(millis, [500, 1000, 2000, 4000, 4000]);
        assert_eq!(moves[39].after(SETTLED), MIN_TOLERANCE);
        assert_eq!(moves[39].after_move(SETTLED).recent_moves, 1);
    }
}

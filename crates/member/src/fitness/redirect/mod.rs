//! Sends the clients of a stalled member elsewhere, and keeps serving those that have no other endpoint.
//!
//! grpc-go retries a refused call once, on another connection if it has one. So the member refuses a call, sends GOAWAY,
//! and delays the handshake of the connection that follows. If the same call returns on that connection, the client has
//! no alternative, and *stays*. Otherwise each further connection is held for longer, and then open only for a moment: a
//! client that was waiting reveals itself in that window.
//!
//! Invariants:
//!
//! - No call is refused until the stall has outlasted the request timeout ([`delay`]), unless it fails here in any case.
//! - A call that works without a quorum is never refused, nor is one that the client may not retry.
//! - The first refusal of a client comes just before its call would time out, so a client that only looks like grpc-go
//!   loses almost nothing. Later ones come sooner only after the client has waited for a handshake.
//! - A call that returns is served, because the client would report a second refusal as an error.
//! - Only a connection that immediately follows a GOAWAY is held for more than [`CHECK_HOLD`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{Cause, STALL_ELECTIONS, Verdict};

/// The handshake's delay after a refusal: long enough for the retry to pick another connection, if there is one.
const CHECK_HOLD: Duration = Duration::from_millis(100);
/// How long the connection is then open, for the refused call to return.
const CHECK_WINDOW: Duration = Duration::from_millis(100);
/// The successive delays for a client that does not wait for this member. grpc-go would back off after 20 s.
const PARK_HOLDS: [Duration; 4] = [
    Duration::from_millis(400),
    Duration::from_millis(1600),
    Duration::from_millis(6400),
    Duration::from_secs(15),
];
/// Only these first delays are used until the client has passed a check.
const SHORT_PARK_HOLDS: usize = 2;
const PARK_WINDOW: Duration = Duration::from_millis(25);
/// How long after a GOAWAY the client's next connection is expected.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// grpc-go reconnects at once. Behind a load balancer, a later connection may be another client's.
const PROMPT_RECONNECT: Duration = Duration::from_millis(100);
/// How long a refused call is recognized.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// A retry has the deadline of its first attempt, give or take the difference in transit time.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(50);
/// A client that stays is checked again after this time, which doubles up to [`MAX_STAY_TIMEOUT`].
/// Its other endpoints may be back, or the call that returned may have been another client's.
const MIN_STAY_TIMEOUT: Duration = Duration::from_millis(300);
const MAX_STAY_TIMEOUT: Duration = Duration::from_secs(10);
/// While this many refused calls are remembered, no further call is refused. It also bounds the remembered clients.
const MAX_REFUSALS: usize = 65_536;
/// grpc-go keeps up to 256 KiB of a call for its retry.
pub const MAX_RETRIED_BYTES: usize = 250 << 10;
/// The time that a late refusal leaves for the retry, but at most a tenth of the call's time.
const RETRY_RESERVE: Duration = Duration::from_millis(300);
/// A client that cannot be held reconnects at once, so a GOAWAY for each of its calls would pile up connections.
const GOAWAY_INTERVAL: Duration = Duration::from_secs(1);

impl Verdict {
    /// For how long this verdict must stand before clients and health checks may notice it; `None` if they never do. etcd only
    /// delays calls during a shorter stall.
    pub fn redirect_delay(self, request_timeout: Duration, election: Duration) -> Option<Duration> {
        match self {
            Verdict::Stalled(Cause::Damaged) => Some(Duration::ZERO),
            Verdict::Stalled(_) => Some(request_timeout.saturating_sub(STALL_ELECTIONS * election)),
            Verdict::Fit | Verdict::Degraded(_) => None,
        }
    }
}

/// A client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// A hash of the client's address and certificate, which its next connection has too.
    pub client: u64,
    pub id: u64,
}

/// How often a client repeats a refused call without reporting an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retries {
    /// Also for a client of which that is unknown.
    Never,
    Once,
    /// A read or a stream, which can start and be refused later, or any call of Quorate's own client.
    Many,
    /// As `Many`, but it authenticates first. That needs a quorum, and a failure ends the stream for good.
    AfterLogin,
}

/// A call that needs a quorum, or a stream that could run elsewhere.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// A hash of the method and the request.
    pub digest: u64,
    pub arrived: Duration,
    pub deadline: Option<Duration>,
    /// The client is grpc-go, which reconnects at once and avoids a connection until its handshake completes.
    pub can_be_held: bool,
    pub retries: Retries,
}

impl Call {
    /// The time until the client or the member would give up on it.
    fn budget(&self, request_timeout: Duration) -> Duration {
        let own = self.deadline.map(|deadline| deadline.saturating_sub(self.arrived));
        own.map_or(request_timeout, |own| own.min(request_timeout))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Serve,
    /// Serve the call, and send GOAWAY.
    ServeAndDrain,
    /// Ask again by this time. The decision may change before.
    WaitUntil(Duration),
    /// Send GOAWAY, and refuse the call or end the stream.
    Refuse,
}

/// The treatment of a new connection: delay its handshake by `delay`, and [`Redirector::expire`] it after `window` more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    pub delay: Duration,
    pub window: Duration,
}

/// What is known about a connection. The client's next connection inherits it.
#[derive(Clone, Copy, Debug, Default)]
struct Visit {
    /// `None` if the connection is older than the verdict.
    opened_at: Option<Duration>,
    /// The first of the connections that followed each other, if this is a later one.
    first: Option<u64>,
    /// How many long holds the client has had.
    parks: usize,
    /// The last hold was a [`CHECK_HOLD`].
    is_check: bool,
    /// A refused call of this client did not return.
    has_alternative: bool,
    window_ends: Option<Duration>,
    stays_since: Option<Duration>,
    stay_timeout: Duration,
    /// The earliest deadline of the refused calls; [`Duration::MAX`] if none has one.
    refused: Option<Duration>,
    /// After a long hold, it carried a call that could not be refused, and that may have waited all that time.
    has_served: bool,
    drained_at: Option<Duration>,
}

impl Visit {
    fn stays(&self, now: Duration) -> bool {
        self.stays_since.is_some_and(|since| now < since + self.stay_timeout)
    }

    /// Valid once the connection has had its GOAWAY.
    fn has_passed_check(&self) -> bool {
        self.stays_since.is_none() && (self.has_alternative || self.is_check)
    }

    /// The client did not pass its last check, so its next connection must be checked again.
    fn end_stay(&mut self) {
        self.is_check &= self.stays_since.take().is_none();
    }
}

/// A connection that has had its GOAWAY.
#[derive(Debug)]
struct Drained {
    at: Duration,
    visit: Visit,
}

/// A call and its retry have the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CallKey {
    client: u64,
    digest: u64,
}

impl CallKey {
    fn of(connection: Connection, call: Call) -> CallKey {
        CallKey {
            client: connection.client,
            digest: call.digest,
        }
    }
}

/// A refused call, whose retry may return to this member.
#[derive(Debug)]
struct Refusal {
    /// The earliest time at which the retry's connection can have opened.
    since: Duration,
    deadline: Option<Duration>,
}

/// When to forget the oldest refusal with this key.
#[derive(Debug)]
struct RefusalExpiry {
    at: Duration,
    key: CallKey,
}

#[derive(Debug, Default)]
pub struct Redirector {
    request_timeout: Duration,
    verdict: Verdict,
    are_others_fit: bool,
    visits: BTreeMap<Connection, Visit>,
    /// The connections whose successor is expected. They may have closed.
    expected: BTreeMap<Connection, Drained>,
    /// By client and digest, oldest first.
    refusals: BTreeMap<CallKey, VecDeque<Refusal>>,
    refusal_order: VecDeque<RefusalExpiry>,
    /// The clients that were sent away since this member became unfit.
    redirected: BTreeSet<u64>,
    /// The open connections whose client has done without this member for a check and a long hold.
    abandoned: BTreeSet<Connection>,
    /// The clients that cannot be held and have had a GOAWAY in the current [`GOAWAY_INTERVAL`], and when that ends.
    dismissed: BTreeSet<u64>,
    dismissed_until: Duration,
}

impl Redirector {
    pub fn new(request_timeout: Duration) -> Redirector {
        Redirector {
            request_timeout,
            ..Redirector::default()
        }
    }

    pub fn set_verdict(&mut self, verdict: Verdict) {
        if !verdict.is_stalled() {
            *self = Redirector::new(self.request_timeout);
        }
        self.verdict = verdict;
    }

    /// Whether a quorum of the other members reports that it is fit, and none that it is not.
    pub fn set_others_fit(&mut self, are_others_fit: bool) {
        self.are_others_fit = are_others_fit;
    }

    /// A connection is about to begin its HTTP/2 handshake.
    pub fn connect(&mut self, now: Duration, connection: Connection) -> Option<Hold> {
        let previous = self.take_previous(now, connection.client);
        let visit = self.visits.entry(connection).or_default();
        visit.opened_at = Some(now);
        let Some((previous, drained)) = previous else {
            // A client that was sent away may connect again later, as a new short-lived process. During a short hold,
            // it finishes with the other members, and meets no second unfit one.
            return self.redirected.contains(&connection.client).then_some(Hold {
                delay: CHECK_HOLD,
                window: Duration::ZERO,
            });
        };
        let last = drained.visit;
        visit.stays_since = last.stays_since;
        visit.stay_timeout = last.stay_timeout;
        let id = *visit.first.insert(last.first.unwrap_or(previous.id));
        let is_prompt = now <= drained.at + PROMPT_RECONNECT;
        if last.stays_since.is_some() || last.has_served && last.refused.is_none() {
            return None;
        }
        if is_prompt {
            visit.parks = if last.has_served { 0 } else { last.parks };
            visit.has_alternative = last.has_passed_check();
        }
        // A refusal leads to a check, in whose window a busy client has another call refused. It would stay in checks
        // forever, so a prompt reconnection after a check gets a long hold.
        visit.is_check = !is_prompt || last.refused.is_some() && !last.is_check;
        let hold = if visit.is_check {
            Hold {
                delay: CHECK_HOLD.min(last.refused.unwrap_or(Duration::MAX).saturating_sub(now) / 4),
                window: CHECK_WINDOW,
            }
        } else {
            let holds = if visit.has_alternative {
                PARK_HOLDS.len()
            } else {
                SHORT_PARK_HOLDS
            };
            visit.parks = holds.min(visit.parks + 1);
            visit.stay_timeout = Duration::ZERO;
            Hold {
                delay: PARK_HOLDS[visit.parks - 1],
                window: PARK_WINDOW,
            }
        };
        visit.window_ends = Some(now + hold.delay + hold.window);
        let first = Connection { id, ..connection };
        if visit.has_alternative && !visit.is_check && visit.parks > 1 && self.visits.contains_key(&first) {
            self.abandoned.insert(first);
        }
        Some(hold)
    }

    /// Removes the connection that a new one of this client most likely follows.
    fn take_previous(&mut self, now: Duration, client: u64) -> Option<(Connection, Drained)> {
        self.expected.retain(|_, drained| now < drained.at + RECONNECT_TIMEOUT);
        let own = Connection { client, id: 0 }..=Connection { client, id: u64::MAX };
        // Processes with the same address and certificate count as one client, and the new connection may be any
        // one's. If one has not passed its check, it may have no alternative, so all go back to the shortest hold.
        if self
            .expected
            .range(own.clone())
            .any(|(_, drained)| !drained.visit.has_passed_check())
        {
            for (_, drained) in self.expected.range_mut(own.clone()) {
                drained.visit.parks = 0;
            }
        }
        let (&previous, _) = self.expected.range(own).max_by_key(|(_, drained)| drained.at)?;
        self.expected.remove_entry(&previous)
    }

    /// Notes whether a new call is the retry of a refused one.
    pub fn recognize(&mut self, now: Duration, connection: Connection, call: Call) {
        self.forget_refusals(now);
        let is_same = |deadline: Option<Duration>| match (deadline, call.deadline) {
            (Some(first), Some(second)) => first.abs_diff(second) <= DEADLINE_TOLERANCE,
            (first, second) => first == second,
        };
        if self.equal_refusals(connection, call).any(is_same) {
            self.update(connection, |visit| {
                if !visit.stays(now) {
                    visit.stay_timeout = (2 * visit.stay_timeout).clamp(MIN_STAY_TIMEOUT, MAX_STAY_TIMEOUT);
                }
                visit.stays_since = Some(now);
                visit.has_alternative = false;
                visit.parks = 0;
            });
        }
    }

    /// Decides on a call that was told to wait, or that runs and can be repeated: a read or a stream.
    pub fn reconsider(&mut self, now: Duration, connection: Connection, call: Call) -> Decision {
        let is_own_client = call.retries == Retries::Many && !call.can_be_held;
        if self.verdict == Verdict::Stalled(Cause::Damaged) {
            // The client retries only once, and might reach a member that refuses the call too. A quarantined member
            // may still complete the call, so it serves it unless the others are known to be fit.
            if call.retries == Retries::Once && call.can_be_held && !self.are_others_fit {
                return Decision::Serve;
            }
            return self.decide(now, connection, call, now);
        }
        let budget = call.budget(self.request_timeout);
        let last_moment = call.arrived + budget - RETRY_RESERVE.min(budget / 10);
        self.decide(now, connection, call, if is_own_client { now } else { last_moment })
    }

    /// As [`Redirector::reconsider`], for a call that would now fail here, as it does in etcd.
    pub fn reconsider_failing(&mut self, now: Duration, connection: Connection, call: Call) -> Decision {
        self.decide(now, connection, call, now)
    }

    /// `latest` is when to refuse the call of a client that has shown nothing yet.
    fn decide(&mut self, now: Duration, connection: Connection, call: Call, latest: Duration) -> Decision {
        if !call.can_be_held {
            self.release(connection);
        }
        self.forget_refusals(now);
        let visit = self.visits.get(&connection).copied().unwrap_or_default();
        if call.retries == Retries::AfterLogin && !(self.are_others_fit && self.abandoned.contains(&connection)) {
            return Decision::Serve;
        }
        if !self.verdict.is_stalled() || visit.stays(now) || self.refusal_order.len() >= MAX_REFUSALS {
            self.serve(connection);
            return Decision::Serve;
        }
        if call.retries == Retries::Never {
            return self.dismiss(now, connection, call, visit);
        }
        // If a client retries only once and reaches another stalled member, the second refusal becomes an error.
        let has_safe_retry = call.retries != Retries::Once || self.are_others_fit || visit.has_alternative;
        let due = match visit.window_ends {
            // A client that has waited for this connection sends its calls in any order. The refused call may still
            // return after this one, so the decision waits.
            Some(end) if has_safe_retry || latest <= now => {
                end.min(call.arrived + (call.budget(self.request_timeout) / 2).min(CHECK_WINDOW))
            }
            // This connection has had a refusal, so the client is reconnecting. If this call were refused later, its
            // retry could find that next connection open, and return to this member.
            _ if call.can_be_held && visit.refused.is_some() => now,
            _ if now < latest && call.retries == Retries::Many => return Decision::Serve,
            _ => latest,
        };
        if now < due {
            return Decision::WaitUntil(due);
        }
        self.refuse(now, connection, call);
        Decision::Refuse
    }

    /// Serves a call that cannot be refused. After a GOAWAY, a load balancer may pick another member for the next one.
    fn dismiss(&mut self, now: Duration, connection: Connection, call: Call, visit: Visit) -> Decision {
        if call.can_be_held {
            if visit.window_ends.is_some_and(|end| now < end) {
                return Decision::Serve;
            }
            self.update(connection, Visit::end_stay);
            self.drain(now, connection);
            return Decision::ServeAndDrain;
        }
        if now >= self.dismissed_until {
            self.dismissed.clear();
            self.dismissed_until = now + GOAWAY_INTERVAL;
        }
        if self.dismissed.insert(connection.client) {
            Decision::ServeAndDrain
        } else {
            Decision::Serve
        }
    }

    /// A call is served in any case, such as one that needs no quorum.
    pub fn serve(&mut self, connection: Connection) {
        if self
            .visits
            .get(&connection)
            .is_some_and(|visit| visit.window_ends.is_some() && !visit.is_check)
        {
            self.update(connection, |visit| visit.has_served = true);
        }
    }

    /// The connection is not grpc-go's, so a hold that it got was meant for another client.
    pub fn release(&mut self, connection: Connection) {
        if let Some(visit) = self.visits.get_mut(&connection) {
            visit.window_ends = None;
            visit.has_alternative = false;
        }
    }

    /// The window of a held connection has ended. Returns whether to send GOAWAY.
    pub fn expire(&mut self, now: Duration, connection: Connection) -> bool {
        let visit = self.visits.get(&connection);
        let is_drained = visit.is_some_and(|visit| visit.window_ends.is_some() && visit.stays_since.is_none());
        if is_drained {
            self.drain(now, connection);
        }
        is_drained
    }

    pub fn close(&mut self, connection: Connection) {
        self.visits.remove(&connection);
        self.abandoned.remove(&connection);
    }

    fn refuse(&mut self, now: Duration, connection: Connection, call: Call) {
        let key = CallKey::of(connection, call);
        let drained_at = self.visits.get(&connection).and_then(|visit| visit.drained_at);
        // The retry of a call that has waited may use a connection that was opened meanwhile.
        let since = drained_at.map_or(now, |at| at.max(call.arrived));
        self.refusals.entry(key).or_default().push_back(Refusal {
            since,
            deadline: call.deadline,
        });
        self.refusal_order.push_back(RefusalExpiry {
            at: now + RETRY_TIMEOUT,
            key,
        });
        let deadline = call.deadline.unwrap_or(Duration::MAX);
        self.update(connection, |visit| {
            visit.end_stay();
            visit.refused = Some(visit.refused.map_or(deadline, |earlier| earlier.min(deadline)));
        });
        if call.can_be_held {
            self.drain(now, connection);
        }
    }

    fn drain(&mut self, now: Duration, connection: Connection) {
        let visit = self.visits.entry(connection).or_default();
        if visit.drained_at.is_none() {
            visit.drained_at = Some(now);
            self.expected.insert(connection, Drained { at: now, visit: *visit });
        }
        if self.redirected.len() < MAX_REFUSALS {
            self.redirected.insert(connection.client);
        }
    }

    /// A distant client keeps sending calls until the GOAWAY reaches it. Its next connection must inherit what those
    /// calls show, so this also changes the copy in `expected`.
    fn update(&mut self, connection: Connection, change: impl FnOnce(&mut Visit)) {
        let visit = self.visits.entry(connection).or_default();
        change(visit);
        if let Some(drained) = self.expected.get_mut(&connection) {
            drained.visit = *visit;
        }
    }

    /// The deadlines of the refused calls that this one may repeat. Older connections may carry equal calls.
    fn equal_refusals(&self, connection: Connection, call: Call) -> impl Iterator<Item = Option<Duration>> {
        let opened_at = self.visits.get(&connection).and_then(|visit| visit.opened_at);
        let refusals = self.refusals.get(&CallKey::of(connection, call)).into_iter().flatten();
        refusals
            .filter(move |refusal| Some(refusal.since) <= opened_at)
            .map(|refusal| refusal.deadline)
    }

    fn forget_refusals(&mut self, now: Duration) {
        while let Some(RefusalExpiry { key, .. }) = self.refusal_order.pop_front_if(|expiry| now >= expiry.at) {
            let refused = self.refusals.entry(key).or_default();
            refused.pop_front();
            if refused.is_empty() {
                self.refusals.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests;

//! Sends the clients of an unfit member elsewhere, and keeps serving those that have no other endpoint.
//!
//! A gRPC client retries a refused call once, on another connection if it has one. So the member refuses a call, sends
//! GOAWAY, and delays the handshake of the connection that follows. If the same call returns on that connection, the
//! client has no alternative, and *stays*. Otherwise each further connection is held for longer, and then open only for
//! a moment: a client that was waiting reveals itself in that window.
//!
//! Invariants:
//!
//! - No call is refused twice, because the client would report the second refusal as an error.
//! - Each GOAWAY holds at most one connection: the next from that address and certificate, if it comes at once.
//! - A call that works without a quorum is never refused.
//! - A degraded member refuses only calls that the client certainly retries.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Verdict;

/// The handshake's delay after a refusal: long enough for the retry to pick another connection, if there is one.
const CHECK_HOLD: Duration = Duration::from_millis(100);
/// How long the connection is then open, for the refused call to return.
const CHECK_WINDOW: Duration = Duration::from_millis(100);
/// The successive delays for a client that has shown an alternative. grpc-go would back off after 20 s.
const PARK_HOLDS: [Duration; 4] = [
    Duration::from_millis(400),
    Duration::from_millis(1600),
    Duration::from_millis(6400),
    Duration::from_secs(15),
];
/// A degraded member uses only the first of those delays. Behind a proxy, a delay can hit another client, whose calls
/// would have succeeded.
const DEGRADED_PARK_HOLDS: usize = 2;
const PARK_WINDOW: Duration = Duration::from_millis(25);
/// grpc-go reconnects immediately after a GOAWAY. A later connection is taken to be another client's.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a refused call is recognized.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// A retry has the deadline of its first attempt, give or take the difference in transit time.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(50);
/// At a stalled member, a client that stays is checked again after this time: its other endpoints may be back.
const STAY_TIMEOUT: Duration = Duration::from_secs(10);
/// While this many refused calls are remembered, no further call is refused.
const MAX_REFUSALS: usize = 65_536;
/// grpc-go keeps up to 256 KiB of a call for its retry.
pub const MAX_RETRIED_BYTES: usize = 250 << 10;

/// A client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// A hash of the client's address and certificate, which its next connection has too.
    pub client: u64,
    pub id: u64,
}

/// A call that needs a quorum, or a stream that could run elsewhere.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// A hash of the method and the request.
    pub digest: u64,
    pub deadline: Option<Duration>,
    /// The client is grpc-go, which reconnects at once and avoids a connection until its handshake completes.
    pub can_be_held: bool,
    /// The client repeats the call after a refusal, without an error.
    pub is_retried: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Serve,
    /// Ask again at this time, or when another call of the connection is served.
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
    /// How many long holds the client has had.
    parks: usize,
    /// The last hold was a [`CHECK_HOLD`].
    is_check: bool,
    window_ends: Option<Duration>,
    stays_since: Option<Duration>,
    /// The earliest deadline of the refused calls; [`Duration::MAX`] if none has one.
    refused: Option<Duration>,
    /// After a long hold, it carried a call that could not be refused, and that may have waited all that time.
    has_served: bool,
    is_draining: bool,
}

#[derive(Debug, Default)]
pub struct Redirector {
    verdict: Verdict,
    visits: BTreeMap<Connection, Visit>,
    /// The connections whose successor is expected, each with the time of its GOAWAY. They may have closed.
    expected: BTreeMap<Connection, (Duration, Visit)>,
    /// The times and deadlines of the refused calls, by client and digest, oldest first.
    refusals: BTreeMap<(u64, u64), VecDeque<(Duration, Option<Duration>)>>,
    refusal_order: VecDeque<(Duration, (u64, u64))>,
}

impl Redirector {
    pub fn set_verdict(&mut self, verdict: Verdict) {
        if verdict == Verdict::Fit {
            *self = Redirector::default();
        }
        self.verdict = verdict;
    }

    /// A connection is about to begin its HTTP/2 handshake.
    pub fn connect(&mut self, now: Duration, connection: Connection) -> Option<Hold> {
        let visit = self.visits.entry(connection).or_default();
        visit.opened_at = Some(now);
        self.expected.retain(|_, (at, _)| now < *at + RECONNECT_TIMEOUT);
        let of_client = Connection { id: 0, ..connection }..=Connection {
            id: u64::MAX,
            ..connection
        };
        let previous = *self.expected.range(of_client).min_by_key(|(_, (at, _))| *at)?.0;
        let (_, last) = self.expected.remove(&previous)?;
        (visit.parks, visit.stays_since) = (last.parks, last.stays_since);
        let hold = match last.refused {
            _ if last.stays_since.is_some() => None,
            // Two checks in a row would keep a busy client in checks forever.
            Some(deadline) if !last.is_check => {
                visit.is_check = true;
                Some((CHECK_HOLD.min(deadline.saturating_sub(now) / 4), CHECK_WINDOW))
            }
            _ if last.has_served => None,
            _ => {
                visit.parks += 1;
                let holds = if self.verdict.is_stalled() {
                    PARK_HOLDS.len()
                } else {
                    DEGRADED_PARK_HOLDS
                };
                Some((PARK_HOLDS[last.parks.min(holds - 1)], PARK_WINDOW))
            }
        };
        visit.window_ends = hold.map(|(delay, window)| now + delay + window);
        hold.map(|(delay, window)| Hold { delay, window })
    }

    /// Decides on a new call. Nothing of it may have been proposed.
    pub fn call(&mut self, now: Duration, connection: Connection, call: Call) -> Decision {
        if self.is_retry(now, connection, call) {
            self.update(connection, |visit| visit.stays_since = Some(now));
        }
        self.reconsider(now, connection, call)
    }

    /// Decides on a call that was told to wait, or that runs and can be repeated: a read or a stream.
    pub fn reconsider(&mut self, now: Duration, connection: Connection, call: Call) -> Decision {
        if !call.can_be_held {
            self.release(connection);
        }
        let is_stalled = self.verdict.is_stalled();
        let visit = self.visits.get(&connection).copied().unwrap_or_default();
        let stays = visit.stays_since.is_some_and(|since| !is_stalled || now < since + STAY_TIMEOUT);
        self.forget_refusals(now);
        let is_refusable = is_stalled || self.verdict != Verdict::Fit && call.is_retried && call.can_be_held;
        if !is_refusable || stays || self.refusal_order.len() >= MAX_REFUSALS {
            self.serve(connection);
            return Decision::Serve;
        }
        // A waiting client sends its calls in any order, so one that is new says nothing yet.
        if let Some(end) = visit.window_ends.filter(|end| now < *end) {
            let halfway = call.deadline.map_or(end, |deadline| now + deadline.saturating_sub(now) / 2);
            if halfway >= end {
                return Decision::WaitUntil(end);
            }
        }
        let key = (connection.client, call.digest);
        self.refusals.entry(key).or_default().push_back((now, call.deadline));
        self.refusal_order.push_back((now, key));
        let deadline = call.deadline.unwrap_or(Duration::MAX);
        self.update(connection, |visit| {
            visit.stays_since = None;
            visit.refused = Some(visit.refused.map_or(deadline, |earlier| earlier.min(deadline)));
        });
        if call.can_be_held {
            self.drain(now, connection);
        }
        Decision::Refuse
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
        }
    }

    /// The window of a held connection has ended. Returns whether to send GOAWAY.
    pub fn expire(&mut self, now: Duration, connection: Connection) -> bool {
        let is_drained = self
            .visits
            .get(&connection)
            .is_some_and(|visit| visit.window_ends.is_some() && visit.stays_since.is_none());
        if is_drained {
            self.drain(now, connection);
        }
        is_drained
    }

    pub fn close(&mut self, connection: Connection) {
        self.visits.remove(&connection);
    }

    fn drain(&mut self, now: Duration, connection: Connection) {
        let visit = self.visits.entry(connection).or_default();
        if !std::mem::replace(&mut visit.is_draining, true) {
            self.expected.insert(connection, (now, *visit));
        }
    }

    /// Calls that a distant client sent before the GOAWAY reached it still arrive before its next connection.
    fn update(&mut self, connection: Connection, change: impl FnOnce(&mut Visit)) {
        let visit = self.visits.entry(connection).or_default();
        change(visit);
        if let Some((_, expected)) = self.expected.get_mut(&connection) {
            *expected = *visit;
        }
    }

    fn is_retry(&mut self, now: Duration, connection: Connection, call: Call) -> bool {
        self.forget_refusals(now);
        // A retry uses a connection that was opened after the refusal. Other connections may carry equal calls.
        let Some(opened_at) = self.visits.get(&connection).and_then(|visit| visit.opened_at) else {
            return false;
        };
        let is_same = |(refused_at, deadline): &(Duration, Option<Duration>)| match (*deadline, call.deadline) {
            _ if *refused_at > opened_at => false,
            (Some(first), Some(second)) => first.abs_diff(second) <= DEADLINE_TOLERANCE,
            (first, second) => first == second,
        };
        self.refusals
            .get(&(connection.client, call.digest))
            .is_some_and(|refused| refused.iter().any(is_same))
    }

    fn forget_refusals(&mut self, now: Duration) {
        while let Some((_, key)) = self.refusal_order.pop_front_if(|(at, _)| now >= *at + RETRY_TIMEOUT) {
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

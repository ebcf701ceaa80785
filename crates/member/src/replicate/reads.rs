//! Batches linearizable reads into read index requests.
//!
//! A request serves only the reads that arrived before it was sent. Reads that arrive while requests are in flight
//! share the next one. Between distant members, that request is sent after a fraction of the round trip; between nearby
//! members, only after the response, because larger batches are cheaper. If a request gets no response, because its
//! message was lost or its leader failed, a later response covers it, or it is retried under a new ID.
//!
//! A member can be wrong about being the leader, or about being a member. No such case returns stale data:
//!
//! - A deposed leader that does not know its successor, after a pause, a partition or a transfer: each request needs a
//!   quorum, and every quorum has a member in the later term. A follower that completes the quorum itself drops the
//!   response instead.
//! - A removed member: it rejects all reads. Until it learns of its removal, any leader that still responds returns the
//!   current commit index. A removed leader counts itself in no quorum: if one voter is left, it needs that voter's
//!   confirmation.
//! - The only member: it skips the read index once it has applied an entry of its own term, and every entry that
//!   another member may have received. That ends with the entry that adds a member, even a learner.
//! - A leader whose disk was rolled back, and its followers: its read index is below the commit index that the reading
//!   member knows, or refers to entries that differ from that member's. Neither is accepted.
//! - A member with entries that the others have lost, also after a forced new cluster: the same applies, until the
//!   leader's first append reveals the conflict and the member exits.
//! - Two leaders of one term: a member that has heard from one rejects the other's messages.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::ReadContext;
use crate::limits::{READ_PIPELINE_MIN_GAP, READ_PIPELINE_MIN_ROUND_TRIP, READS_PER_ROUND_TRIP};

/// Leaves room for round trips that take longer than the minimum.
const MAX_IN_FLIGHT: usize = 2 * READS_PER_ROUND_TRIP as usize;
/// The round trip estimate grows by at most 1/`ROUND_TRIP_INERTIA` per response, so that queueing hardly raises it.
const ROUND_TRIP_INERTIA: u32 = 256;

#[derive(Debug)]
struct ReadIndexRequest {
    id: u64,
    contexts: Vec<ReadContext>,
    /// This member's commit index when it sent the request. A valid read index is at least this.
    committed: u64,
    /// On a leader, what followers may have committed early by then. The reads wait for that too.
    announced: u64,
    sent_at: Duration,
}

/// Reads that have their read index, and wait until the entries up to it are passed to the applier.
#[derive(Debug)]
struct IndexedReads {
    index: u64,
    /// The term of the leader that responded. It had committed an entry of its term by then, so the entries up to
    /// `index` include one of that term.
    term: u64,
    contexts: Vec<ReadContext>,
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Vec<ReadContext>,
    /// Oldest first.
    in_flight: VecDeque<ReadIndexRequest>,
    /// The estimated round trip, close to the minimum of the recent ones.
    round_trip: Option<Duration>,
    timer: Duration,
    /// How many ticks reads have waited without any response.
    ticks: u32,
    indexed: VecDeque<IndexedReads>,
    /// Contexts that only need leadership confirmed.
    skipping_apply: BTreeSet<u64>,
}

impl Reads {
    pub(crate) fn push(&mut self, context: ReadContext) {
        if self.in_flight.is_empty() && self.waiting.is_empty() {
            self.ticks = 0;
        }
        self.waiting.push(context);
    }

    /// Releases this read as soon as leadership is confirmed.
    pub(crate) fn skip_apply(&mut self, context: ReadContext) {
        self.skipping_apply.insert(context.0);
    }

    /// Undoes [`Reads::skip_apply`] for all reads.
    pub(crate) fn require_apply(&mut self) {
        self.skipping_apply.clear();
    }

    /// When the next request may be made, unless a response comes first.
    fn due_at(&self) -> Option<Duration> {
        if self.waiting.is_empty() || self.in_flight.len() >= MAX_IN_FLIGHT {
            return None;
        }
        let Some(last) = self.in_flight.back() else {
            return Some(Duration::ZERO);
        };
        let round_trip = self.round_trip.filter(|time| *time >= READ_PIPELINE_MIN_ROUND_TRIP)?;
        Some(last.sent_at + (round_trip / READS_PER_ROUND_TRIP).max(READ_PIPELINE_MIN_GAP))
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.due_at().is_some_and(|at| at <= now)
    }

    /// The delay until the next request is due, for the caller to set a timer. Each due time is returned only once.
    pub(crate) fn take_wake_delay(&mut self, now: Duration) -> Option<Duration> {
        self.timer = self.due_at().filter(|at| *at != self.timer)?;
        self.timer.checked_sub(now)
    }

    /// Starts a request for all waiting reads. `committed` is this member's commit index. Returns the request's context
    /// for Raft: its ID, big-endian.
    pub(crate) fn start_request(&mut self, id: u64, committed: u64, now: Duration) -> Bytes {
        if self.in_flight.is_empty() {
            self.ticks = 0;
        }
        self.in_flight.push_back(ReadIndexRequest {
            id,
            contexts: std::mem::take(&mut self.waiting),
            committed,
            announced: 0,
            sent_at: now,
        });
        Bytes::copy_from_slice(&id.to_be_bytes())
    }

    /// Makes the newest request's reads wait at least for this index.
    pub(crate) fn cover(&mut self, announced: u64) {
        if let Some(request) = self.in_flight.back_mut() {
            request.announced = announced;
        }
    }

    pub(crate) fn is_in_flight(&self, context: &[u8]) -> bool {
        self.in_flight.iter().any(|request| request.id.to_be_bytes() == context)
    }

    /// Takes the read index from the leader of `term`, for this request and all earlier ones. Ignores a response to an
    /// abandoned request, and one from a leader that has lost committed entries. Returns the reads that need not wait
    /// for the apply.
    pub(crate) fn handle_response(&mut self, context: &[u8], index: u64, term: u64, now: Duration) -> Vec<ReadContext> {
        let is_match = |request: &ReadIndexRequest| request.id.to_be_bytes() == context && request.committed <= index;
        let Some(position) = self.in_flight.iter().position(is_match) else {
            return Vec::new();
        };
        let index = index.max(self.in_flight[position].announced);
        let took = now.saturating_sub(self.in_flight[position].sent_at);
        let ceiling = |estimate| estimate + estimate / ROUND_TRIP_INERTIA + Duration::from_micros(1);
        self.round_trip = Some(self.round_trip.map_or(took, |estimate| took.min(ceiling(estimate))));
        self.ticks = 0;
        let mut contexts: Vec<_> = self.in_flight.drain(..=position).flat_map(|request| request.contexts).collect();
        let confirmed = contexts.extract_if(.., |context| self.skipping_apply.remove(&context.0)).collect();
        if !contexts.is_empty() {
            self.indexed.push_back(IndexedReads { index, term, contexts });
        }
        confirmed
    }

    /// Takes the reads whose read index the applier has received. `index` and `term` are those of the last entry passed
    /// to the applier. The term check ensures that those entries are the responding leader's. An entry of a later term
    /// follows all that this leader ever committed, and an index that it had only announced may be gone by then.
    pub(crate) fn take_ready(&mut self, index: u64, term: u64) -> impl Iterator<Item = (u64, Vec<ReadContext>)> {
        let is_reached = move |reads: &mut IndexedReads| (reads.term, reads.index) <= (term, index);
        let release = move |reads: IndexedReads| (reads.index.min(index), reads.contexts);
        std::iter::from_fn(move || self.indexed.pop_front_if(is_reached).map(release))
    }

    /// Removes and returns all pending reads, for the caller to reject.
    pub(crate) fn take_all(&mut self) -> Vec<ReadContext> {
        let indexed = self.indexed.drain(..).flat_map(|indexed| indexed.contexts);
        let requested = self.in_flight.drain(..).flat_map(|requested| requested.contexts);
        indexed.chain(requested).chain(self.waiting.drain(..)).collect()
    }

    /// Abandons the requests in flight, and queues their reads for the next one.
    pub(crate) fn requeue(&mut self) {
        // Keep the order of arrival.
        self.waiting
            .splice(..0, self.in_flight.drain(..).flat_map(|request| request.contexts));
        self.round_trip = None;
    }

    /// Counts a tick while reads wait. Every `limit` ticks, abandons the requests in flight and returns `Some`, with
    /// the oldest request's ID if there was one.
    pub(crate) fn tick(&mut self, limit: u32) -> Option<Option<u64>> {
        if self.in_flight.is_empty() && self.waiting.is_empty() {
            return None;
        }
        self.ticks += 1;
        if self.ticks < limit {
            return None;
        }
        self.ticks = 0;
        let late = self.in_flight.front().map(|request| request.id);
        self.requeue();
        Some(late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn a_response_to_an_abandoned_request_is_ignored() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        let first = reads.start_request(7, 0, NOW);
        reads.push(ReadContext(2));
        reads.requeue();
        assert!(reads.is_due(NOW));
        let second = reads.start_request(8, 0, NOW);
        reads.handle_response(&first, 10, 1, NOW);
        assert_eq!(reads.take_ready(10, 1).next(), None);
        reads.handle_response(&second, 11, 1, NOW);
        reads.handle_response(&second, 11, 1, NOW);
        assert_eq!(reads.take_ready(10, 1).next(), None, "the read index is not reached");
        assert_eq!(
            reads.take_ready(11, 1).collect::<Vec<_>>(),
            [(11, vec![ReadContext(1), ReadContext(2)])],
            "once"
        );
    }

    #[test]
    fn a_read_index_from_a_rolled_back_leader_releases_no_read() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        let context = reads.start_request(7, 20, NOW);
        reads.handle_response(&context, 19, 3, NOW);
        assert_eq!(reads.take_ready(30, 3).next(), None, "20 was committed before");
        reads.handle_response(&context, 21, 3, NOW);
        assert_eq!(reads.take_ready(30, 2).next(), None, "entry 21 here differs from the leader's");
        assert_eq!(reads.take_ready(31, 3).count(), 1);
    }

    #[test]
    fn take_all_returns_reads_in_every_state() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        let context = reads.start_request(7, 0, NOW);
        reads.handle_response(&context, 5, 1, NOW);
        reads.push(ReadContext(2));
        reads.start_request(8, 0, NOW);
        reads.push(ReadContext(3));
        assert_eq!(reads.take_all(), [ReadContext(1), ReadContext(2), ReadContext(3)]);
        assert!(!reads.is_due(NOW) && reads.take_ready(9, 9).next().is_none());
    }

    #[test]
    fn a_request_without_a_response_is_retried() {
        let mut reads = Reads::default();
        reads.push(ReadContext(1));
        reads.start_request(7, 0, NOW);
        assert_eq!(reads.tick(2), None);
        assert!(!reads.is_due(NOW));
        assert_eq!(reads.tick(2), Some(Some(7)));
        assert!(reads.is_due(NOW));
        // There is no leader to send a request to.
        assert_eq!([reads.tick(2), reads.tick(2)], [None, Some(None)]);
        reads.take_all();
        assert_eq!([reads.tick(1), reads.tick(1)], [None, None]);
    }

    /// Reads whose first request took this many microseconds, and whose second one was sent at 100 ms.
    fn with_round_trip(micros: u64) -> (Reads, Bytes) {
        let mut reads = Reads::default();
        reads.push(ReadContext(0));
        let context = reads.start_request(1, 0, NOW);
        reads.handle_response(&context, 1, 1, Duration::from_micros(micros));
        assert_eq!(reads.take_ready(1, 1).count(), 1);
        reads.push(ReadContext(1));
        let context = reads.start_request(2, 0, Duration::from_millis(100));
        reads.push(ReadContext(2));
        (reads, context)
    }

    #[test]
    fn requests_overlap_only_between_distant_members() {
        let ms = Duration::from_millis;
        let (mut close, _) = with_round_trip(300);
        assert!(!close.is_due(ms(200)) && close.take_wake_delay(ms(100)).is_none());

        let (mut distant, first) = with_round_trip(48_000);
        assert_eq!(
            [distant.take_wake_delay(ms(101)), distant.take_wake_delay(ms(102))],
            [Some(ms(2)), None]
        );
        assert!(!distant.is_due(ms(102)) && distant.is_due(ms(103)));
        distant.start_request(3, 0, ms(103));
        distant.handle_response(&first, 5, 1, ms(148));
        let released: Vec<_> = distant.take_ready(9, 1).collect();
        assert_eq!(released, [(5, vec![ReadContext(1)])], "the second read came after that request");
    }

    #[test]
    fn a_later_response_covers_a_lost_one() {
        let (mut reads, _) = with_round_trip(48_000);
        let second = reads.start_request(3, 0, Duration::from_millis(103));
        reads.handle_response(&second, 5, 1, Duration::from_millis(151));
        assert_eq!(reads.take_ready(9, 1).next(), Some((5, vec![ReadContext(1), ReadContext(2)])));
        assert_eq!(reads.tick(1), None);
    }

    #[test]
    fn requests_to_a_silent_leader_are_bounded() {
        let (mut reads, _) = with_round_trip(48_000);
        for id in 3..100 {
            let now = Duration::from_secs(id);
            reads.push(ReadContext(id));
            if reads.is_due(now) {
                reads.start_request(id, 0, now);
            }
        }
        assert_eq!(reads.in_flight.len(), MAX_IN_FLIGHT);
        assert_eq!(reads.tick(1), Some(Some(2)));
        assert_eq!(reads.take_all(), (1..100).map(ReadContext).collect::<Vec<_>>());
    }
}

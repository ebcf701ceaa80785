//! Catch-up for lagging watchers (etcd's "unsynced" ones). They read the events that they missed from the watch
//! history, or from the database if the watch history no longer has them.
//!
//! The lagging watchers of a stream catch up together in a *pass*: one scan serves all of them, and a watcher costs
//! nothing for events outside its range. A new one joins a pass that has not yet gone beyond its next revision, or
//! starts another pass.
//!
//! Each step reads a bounded amount, and queues the matching events for each watcher. It runs in the stream's `poll`
//! when the queue is empty, so it needs no buffer of its own. It does not hold the hub's locks while it reads the
//! database.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::event::SharedEvent;
use super::hub::{Filters, Lists, Place, State, WatchHub, Watcher};
use super::queue::{self, Queue};
use super::router::{Router, Target};
use super::{History, HistoryError, WatchAnswer};

/// The maximum number of passes per stream. They run round-robin. A watcher that needs another one waits until one
/// ends.
const MOST_PASSES: usize = 4;
/// Revisions per read of the watch history.
const MOST_REVISIONS: usize = 1000;
/// Bytes of events per read of the watch history, rounded up to a whole transaction. It is also the minimum target for
/// the matching events of a step.
const MOST_BYTES: usize = 64 << 10;
/// A step's target grows with its watchers. Otherwise each of many watchers would get a nearly empty response.
const BYTES_EACH: usize = 4 << 10;
const MOST_READS: usize = 32;
/// Watchers handled before other threads get the hub's lock.
const MOST_AT_ONCE: usize = 1000;

/// Identifies one catch-up of a watcher. It becomes stale if the watcher is cancelled, catches up, or falls behind
/// again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joined {
    pub watcher: u32,
    pub time: u64,
}

/// A watcher in a pass.
#[derive(Debug)]
struct Member {
    joined: Joined,
    target: Target,
    next: i64,
    filters: Filters,
}

#[derive(Debug, Default)]
struct Pass {
    /// Every member has received its events before this revision.
    at: i64,
    /// May include watchers that have been cancelled since.
    members: Vec<Member>,
    /// How many members, from the front, have returned to the hub's router.
    released: usize,
    /// Maps keys to indexes into `members`.
    router: Router,
}

/// The lagging watchers of a stream.
#[derive(Debug, Default)]
pub(super) struct Behind {
    /// Watchers that fell behind since the last step.
    pub joined: Vec<Joined>,
    /// How many were cancelled while catching up.
    pub left: usize,
    passes: VecDeque<Pass>,
    waiting: Vec<Member>,
}

/// The events that a step has read, each with a group of the pass's router. An event appears once per matching group.
#[derive(Default)]
struct Batch {
    matched: Vec<(u32, Arc<SharedEvent>)>,
    /// The size of `matched`, in bytes.
    size: usize,
    /// The last revision that has been read.
    upto: i64,
    /// The store's revision at the last read.
    head: i64,
}

impl WatchHub {
    /// Runs one catch-up step for a stream.
    pub(super) fn catch_up(&self, stream: u32, history: &dyn History) -> Result<(), HistoryError> {
        let mut behind = std::mem::take(&mut self.state.lock().streams.at_mut(stream).behind);
        self.admit(&mut behind);
        if let Some(mut pass) = behind.passes.pop_front() {
            self.step(&mut pass, history)?;
            if pass.released < pass.members.len() {
                behind.passes.push_back(pass);
            }
        }
        let mut state = self.state.lock();
        let stream = &mut state.streams.at_mut(stream).behind;
        behind.joined.append(&mut stream.joined);
        behind.left += stream.left;
        *stream = behind;
        Ok(())
    }

    /// Assigns newly lagging watchers to passes. Rebuilds the passes if more than half of their members were cancelled.
    fn admit(&self, behind: &mut Behind) {
        let joined = std::mem::take(&mut behind.joined);
        let mut members = Vec::with_capacity(joined.len());
        let mut state = self.state.lock();
        for (at, joined) in joined.into_iter().enumerate() {
            members.extend(state.member(joined));
            breathe(&mut state, at);
        }
        if behind.left > behind.passes.iter().map(|pass| pass.members.len()).sum::<usize>() / 2 {
            behind.left = 0;
            for (at, member) in behind.passes.drain(..).flat_map(Pass::into_members).enumerate() {
                if state.is_behind(member.joined) {
                    members.push(member);
                }
                breathe(&mut state, at);
            }
        }
        drop(state);
        behind.begin(members);
    }

    fn step(&self, pass: &mut Pass, history: &dyn History) -> Result<(), HistoryError> {
        if self.is_overtaken(pass) {
            return Ok(());
        }
        let enough = (pass.members.len() * BYTES_EACH).clamp(MOST_BYTES, queue::MOST_BYTES);
        let mut batch = Batch::default();
        for _ in 0..MOST_READS {
            let from = pass.at.max(batch.upto + 1);
            self.read(from, pass, history, &mut batch)?;
            if batch.size >= enough || batch.upto >= batch.head {
                break;
            }
        }
        // A compaction is announced before it deletes anything, so the batch is complete unless one has passed the
        // start of it.
        if self.is_overtaken(pass) {
            return Ok(());
        }
        self.hand_out(pass, &mut batch);
        pass.at = batch.upto + 1;
        self.release(pass);
        Ok(())
    }

    /// If a compaction has passed this pass's position, cancels the watchers that need compacted events, restarts the
    /// pass at the compact revision, and returns true.
    fn is_overtaken(&self, pass: &mut Pass) -> bool {
        let compact_revision = self.compact_revision();
        if pass.at >= compact_revision {
            return false;
        }
        let members = std::mem::take(&mut pass.members);
        let (stay, gone): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| member.next >= compact_revision);
        let mut state = self.state.lock();
        for (at, member) in gone.into_iter().enumerate() {
            breathe(&mut state, at);
            let Some(watcher) = state.behind(member.joined) else { continue };
            // The stream is being polled, so it needs no wakeup.
            watcher.queue.push(WatchAnswer {
                watch_id: watcher.id,
                canceled: true,
                compact_revision,
                ..WatchAnswer::default()
            });
            watcher.place = Place::Compacted;
            self.one_less_behind(&watcher.queue);
            let stream = watcher.stream;
            state.streams.at_mut(stream).compacted += 1;
        }
        *pass = Pass::new(compact_revision, stay);
        true
    }

    /// Adds the matching events from revision `from` on to `batch`, with one read of the watch history or the database.
    fn read(&self, from: i64, pass: &Pass, history: &dyn History, batch: &mut Batch) -> Result<(), HistoryError> {
        let log = self.log.lock();
        let begin = log.begin();
        batch.head = log.head();
        if from <= begin {
            drop(log);
            let piece = self.past.read(from, begin, history)?;
            piece.matching(from, &pass.router, &mut |group, event| batch.add(group, event));
            batch.upto = piece.upto;
            return Ok(());
        }
        let txns = log.read(from, MOST_REVISIONS, MOST_BYTES);
        drop(log);
        for event in txns.iter().flat_map(|txn| &txn.events) {
            pass.router.groups_of(&event.event.key, &mut |group| batch.add(group, event));
        }
        // An empty read means that there are no events from `from` on.
        batch.upto = txns.last().map_or(batch.head, |txn| txn.revision);
        Ok(())
    }

    /// Queues the events of a batch for their watchers.
    fn hand_out(&self, pass: &Pass, batch: &mut Batch) {
        // The sort is stable, so each group's events stay in revision order.
        batch.matched.sort_by_key(|(group, _)| *group);
        let mut state = self.state.lock();
        let mut served = 0;
        for run in batch.matched.chunk_by(|a, b| a.0 == b.0) {
            let mut lists = Lists::default();
            let mut cut = None;
            for member in pass.router.members(run[0].0) {
                let member = &pass.members[*member as usize];
                let seen = run.partition_point(|(_, event)| event.revision < member.next);
                if cut != Some(seen) {
                    lists.begin(run[seen..].iter().map(|(_, event)| event));
                    cut = Some(seen);
                }
                if let (Some(list), Some(watcher)) = (lists.passing(member.filters), state.behind(member.joined)) {
                    watcher.idle = false;
                    self.counters.pending_events.fetch_add(list.len() as u64, Ordering::Relaxed);
                    watcher.queue.push_anyway(watcher.item(list, batch.head));
                }
                served += 1;
                breathe(&mut state, served);
            }
        }
    }

    /// Once the pass has caught up, returns its watchers to the hub's router, a bounded number per step.
    fn release(&self, pass: &mut Pass) {
        let mut state = self.state.lock();
        if pass.at <= state.routed {
            return;
        }
        for member in pass.members[pass.released..].iter().take(MOST_AT_ONCE) {
            pass.released += 1;
            let Some(watcher) = state.behind(member.joined) else { continue };
            watcher.next = member.next.max(pass.at);
            watcher.place = Place::Synced;
            self.one_less_behind(&watcher.queue);
            state.router.insert(&member.target, member.joined.watcher);
        }
    }

    /// Updates the counters when a watcher has caught up or was cancelled.
    pub(super) fn one_less_behind(&self, queue: &Queue) {
        queue.behind.fetch_sub(1, Ordering::SeqCst);
        self.counters.slow_watchers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Periodically lets other threads take the hub's lock during a loop over many watchers.
pub(super) fn breathe(state: &mut MutexGuard<'_, State>, done: usize) {
    if done % MOST_AT_ONCE == MOST_AT_ONCE - 1 {
        MutexGuard::bump(state);
    }
}

impl Batch {
    fn add(&mut self, group: u32, event: &Arc<SharedEvent>) {
        self.size += event.size();
        self.matched.push((group, event.clone()));
    }
}

impl State {
    /// Marks a watcher as lagging. It catches up from its `next` revision.
    pub(super) fn join(&mut self, number: u32) {
        self.joins += 1;
        let watcher = self.watchers.at_mut(number);
        watcher.place = Place::Behind(self.joins);
        let joined = Joined {
            watcher: number,
            time: self.joins,
        };
        self.streams.at_mut(watcher.stream).behind.joined.push(joined);
    }

    fn is_behind(&self, joined: Joined) -> bool {
        let watcher = self.watchers.get(joined.watcher);
        watcher.is_some_and(|watcher| watcher.place == Place::Behind(joined.time))
    }

    /// The watcher, unless the ticket is stale.
    fn behind(&mut self, joined: Joined) -> Option<&mut Watcher> {
        self.is_behind(joined).then(|| self.watchers.at_mut(joined.watcher))
    }

    fn member(&self, joined: Joined) -> Option<Member> {
        let watcher = self.is_behind(joined).then(|| self.watchers.at(joined.watcher))?;
        Some(Member {
            joined,
            target: watcher.target.clone(),
            next: watcher.next,
            filters: watcher.filters,
        })
    }
}

impl Behind {
    /// Assigns `members` to passes, and also the waiting watchers if another pass may start.
    fn begin(&mut self, mut members: Vec<Member>) {
        if self.passes.len() < MOST_PASSES {
            members.append(&mut self.waiting);
        }
        members.sort_by_key(|member| member.next);
        for member in members {
            // Prefer the pass that reaches the watcher's next revision first.
            let ahead = (0..self.passes.len()).filter(|pass| self.passes[*pass].at <= member.next);
            match ahead.max_by_key(|pass| self.passes[*pass].at) {
                Some(pass) => self.passes[pass].join(member),
                None if self.passes.len() < MOST_PASSES => self.passes.push_back(Pass::new(member.next, vec![member])),
                None => self.waiting.push(member),
            }
        }
    }
}

impl Pass {
    fn new(at: i64, members: Vec<Member>) -> Pass {
        let mut pass = Pass { at, ..Pass::default() };
        members.into_iter().for_each(|member| pass.join(member));
        pass
    }

    fn join(&mut self, member: Member) {
        let place = u32::try_from(self.members.len()).expect("no more members than watchers");
        self.router.insert(&member.target, place);
        self.members.push(member);
    }

    fn into_members(self) -> impl Iterator<Item = Member> {
        let at = self.at;
        self.members.into_iter().map(move |member| Member {
            next: member.next.max(at),
            ..member
        })
    }
}

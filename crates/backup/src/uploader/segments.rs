//! Uploads new entries, and decides which member does.
//!
//! The member of rank 0 always uploads. Any other takes over when an entry has been missing for its rank times the
//! takeover time and no new segment appears, and steps back when it sees another member's segments. After a large
//! segment it waits longer, because the next one is probably in flight over the same link.
//!
//! Under a backlog, the next segment is built during an upload, so the slower of the two sets the rate. It is sent only
//! once the history ends where it begins: uploads out of order would look like a gap to every reader.

use std::time::Duration;

use super::lineage::offset;
use super::maintenance::Chore;
use super::{
    Lane, Log, LogError, MAX_SEGMENT_BYTES, MAX_TAKEOVER_WAIT, Request, Severity, TargetRequest, Task, Uploader,
};
use crate::HistoryName;
use crate::object::Point;
use crate::segment::Segment;
use crate::target::Item;

/// A segment with more bytes of entries is not worth uploading again in a merge.
const SMALL_BYTES: usize = 512 << 10;

/// Under a backlog and with a fast store, a segment grows to 16 MiB.
pub(crate) const MAX_DOUBLINGS: u32 = 2;

/// A backlog takes about this many times a segment's size in memory: one is in flight with the store's copy, and the
/// next exists as entries, as a body and as an object.
const COPIES: u64 = 6;

/// In bytes per second. Members do not take over from an uploader that is at least this fast.
const MIN_UPLOAD_RATE: u64 = 256 << 10;

/// A member's rank: followers by ID, then the leader, which has the most work.
pub fn uploader_rank(own: u64, leader: u64, members: impl Iterator<Item = u64>) -> u32 {
    let order = |id: u64| (id == leader, id);
    u32::try_from(members.filter(|id| order(*id) < order(own)).count()).unwrap_or(u32::MAX)
}

pub(crate) fn doublings_within(memory: u64) -> u32 {
    let segments = memory / COPIES / MAX_SEGMENT_BYTES as u64;
    segments.checked_ilog2().unwrap_or(0).min(MAX_DOUBLINGS)
}

/// A segment in flight.
pub(crate) struct Upload {
    pub history: HistoryName,
    pub file: String,
    from: Point,
    pub end: Point,
    entry_bytes: usize,
    stored_bytes: usize,
    built: Duration,
    /// It was full before it reached the last wanted entry.
    has_backlog: bool,
}

/// Consecutive small segments that this member has uploaded. Only it has their marks, so only it merges them.
struct Run {
    from: u64,
    last: u64,
    count: usize,
    bytes: usize,
    began: Duration,
}

#[derive(Default)]
pub(crate) struct Progress {
    pub is_active: bool,
    /// When the last poll of the end of the history began, and the first index of its last segment.
    last_poll: Option<(Duration, u64)>,
    /// Another member's next segment may be in flight until then.
    expected: Duration,
    /// This member's last upload took long enough for another member's to appear.
    was_slow: bool,
    next_upload: Duration,
    /// How often the size of a segment is doubled, to spread the cost of a request over more entries.
    doublings: u32,
    /// The segment after the one in flight is yet to be built.
    is_next_due: bool,
    next: Option<(Upload, Request)>,
    run: Option<Run>,
    /// The end of the history when the WAL first failed to continue it, and the time.
    stuck: Option<(u64, Duration)>,
}

impl Progress {
    pub(crate) fn reset(&mut self) {
        *self = Progress::default();
    }

    fn max_bytes(&self) -> usize {
        MAX_SEGMENT_BYTES << self.doublings
    }

    /// An upload should take at most two `interval`s, or other members would take over.
    fn adapt_size(&mut self, entry_bytes: usize, took: Duration, interval: Duration, max_doublings: u32) {
        if took > 2 * interval {
            // The next segment would take as long.
            self.next.take_if(|_| self.doublings > 0);
            self.doublings = self.doublings.saturating_sub(1);
        } else if took < interval && entry_bytes >= self.max_bytes() {
            self.doublings = max_doublings.min(self.doublings + 1);
        } else if entry_bytes < MAX_SEGMENT_BYTES {
            self.doublings = 0;
        }
    }
}

impl Uploader {
    pub(super) fn plan_segments(&mut self, log: &mut dyn Log) -> Result<(), String> {
        let Some(tracked) = self.writable() else { return Ok(()) };
        if self.is_busy(Lane::Segments) {
            self.build_next(log);
            return Ok(());
        }
        let (history, Some(end)) = (tracked.history.name, tracked.end) else {
            return Ok(());
        };
        let last_first = tracked.history.last_segment().map(|segment| segment.first);
        let (polled_at, from) = self.segments.last_poll.unwrap_or((tracked.audited, last_first.unwrap_or(0)));
        let (now, timing) = (self.now, self.settings.timing);
        self.segments.is_active |= self.rank == 0;
        // Once another member has taken over, the run cannot grow, and waiting would only keep this member's WAL.
        let is_over = |run: &Run| now >= run.began + timing.merge || run.last < end.index;
        if self.segments.run.as_ref().is_some_and(is_over) {
            self.close_run(history);
        }
        // A history without its links would look unrelated to its parents.
        let is_unlinked = last_first.is_none() && (self.maintenance.is_due || self.has_links_to_write());
        if end.index >= self.timeline.applied() || is_unlinked {
            return Ok(());
        }
        let is_urgent = self.is_stopping || self.snapshots.is_requested();
        let must_poll = match self.segments.is_active {
            _ if self.is_stopping => false,
            true if self.segments.stuck.is_some() => now >= polled_at + timing.takeover,
            true => self.segments.was_slow || now >= polled_at + timing.recheck,
            false => self.is_overdue(end.index) && now >= polled_at + timing.upload * 2,
        };
        if must_poll {
            let after = offset(from);
            let request = TargetRequest::List {
                history,
                after: after.clone(),
            };
            self.start(Lane::Segments, Task::Poll { history, after }, Request::Target(request));
        } else if is_urgent || (self.segments.is_active && now >= self.segments.next_upload) {
            self.upload_after(log, history, end)?;
        }
        Ok(())
    }

    fn is_overdue(&self, end: u64) -> bool {
        let deadline = |observed| self.segments.expected.max(observed + self.takeover() * self.rank);
        self.timeline
            .observed_after(end)
            .is_some_and(|observed| self.now >= deadline(observed))
    }

    fn upload_after(&mut self, log: &mut dyn Log, history: HistoryName, end: Point) -> Result<(), String> {
        let continues = |(upload, _): &(Upload, Request)| (upload.history, upload.from) == (history, end);
        let next = self.segments.next.take().filter(continues);
        match next.map_or_else(|| self.build(log, history, end), Ok) {
            Ok((upload, request)) => {
                let pause = if upload.has_backlog {
                    Duration::ZERO
                } else {
                    self.settings.timing.upload
                };
                self.segments.next_upload = upload.built + pause;
                self.segments.is_next_due = upload.has_backlog && self.segments.is_active;
                self.segments.stuck = None;
                self.start(Lane::Segments, Task::Segment(upload), request);
            }
            Err(LogError::Gone { .. }) => self.wait_for_others(history, end.index),
            Err(LogError::NotYet) => {}
            Err(LogError::Io(error)) => return Err(error),
        }
        Ok(())
    }

    fn build_next(&mut self, log: &mut dyn Log) {
        if let Some((Task::Segment(upload), _)) = &self.in_flight[Lane::Segments as usize]
            // A short remainder would need a request of its own, without the writes that arrive meanwhile.
            && self.timeline.applied() - upload.end.index >= upload.end.index - upload.from.index
            && std::mem::take(&mut self.segments.is_next_due)
        {
            // After an error, `upload_after` reads again and handles it.
            self.segments.next = self.build(log, upload.history, upload.end).ok();
        }
    }

    fn build(&self, log: &mut dyn Log, history: HistoryName, from: Point) -> Result<(Upload, Request), LogError> {
        self.encode(log, history, from, self.timeline.applied(), self.segments.max_bytes())
    }

    /// This member's WAL cannot continue the history, but another member's may.
    fn wait_for_others(&mut self, history: HistoryName, end: u64) {
        let (_, since) = self.segments.stuck.filter(|(index, _)| *index == end).unwrap_or((end, self.now));
        self.segments.stuck = Some((end, since));
        self.segments.next_upload = self.now + self.settings.timing.takeover;
        if self.is_alone || self.now >= since + self.settings.timing.doubt {
            let message = "the WAL no longer holds the entries that the backup lacks: beginning a new history. The \
                           time between the two cannot be restored";
            self.log(Severity::Warning, message, &[("history", &history)]);
            self.histories.entry(history).and_modify(|tracked| tracked.is_exhausted = true);
        }
    }

    /// Builds the segment after `from`.
    pub(super) fn encode(
        &self,
        log: &mut dyn Log,
        history: HistoryName,
        from: Point,
        last: u64,
        max_bytes: usize,
    ) -> Result<(Upload, Request), LogError> {
        let entries = log.read(from.index + 1, last, max_bytes)?;
        // The running hash counts the indexes itself, so only a restore would notice a gap.
        assert!(
            entries.iter().zip(from.index + 1..).all(|(entry, index)| entry.index() == index),
            "a segment's entries are consecutive"
        );
        let entry_bytes = entries.iter().map(prost::Message::encoded_len).sum();
        let marks = self.timeline.marks(from.index, from.index + entries.len() as u64);
        let clock = self.histories[&history].clock(self.now);
        let (name, end, bytes) = Segment { marks, entries }.encode_on(self.compression_threads, from, clock);
        let file = self.stored(name);
        let upload = Upload {
            history,
            file: file.clone(),
            from,
            end,
            entry_bytes,
            stored_bytes: bytes.len(),
            built: self.now,
            has_backlog: end.index < last,
        };
        Ok((upload, Request::Target(TargetRequest::Put { history, file, bytes })))
    }

    pub(super) fn record_upload(&mut self, upload: &Upload) {
        self.segment_bytes += upload.stored_bytes as u64;
        if let Some(tracked) = self.histories.get_mut(&upload.history) {
            tracked.trust(upload.end);
            tracked.add(upload.file.clone(), self.now);
        }
    }

    pub(super) fn segment_uploaded(&mut self, upload: Upload, began: Duration) {
        self.record_upload(&upload);
        if self.current != Some(upload.history) {
            return;
        }
        self.recovered();
        self.segments.was_slow = self.rank > 0 && self.now >= began + self.settings.timing.upload * 2;
        let (took, interval) = (self.now.saturating_sub(began), self.settings.timing.upload);
        self.segments.adapt_size(upload.entry_bytes, took, interval, self.max_doublings);
        let is_small = upload.entry_bytes < SMALL_BYTES;
        let extends = |run: &Run| run.last == upload.from.index && run.bytes < MAX_SEGMENT_BYTES;
        if !is_small || !self.segments.run.as_ref().is_some_and(extends) {
            self.close_run(upload.history);
        }
        if is_small {
            let run = self.segments.run.get_or_insert(Run {
                from: upload.from.index,
                last: 0,
                count: 0,
                bytes: 0,
                began: self.now,
            });
            (run.last, run.count, run.bytes) = (upload.end.index, run.count + 1, run.bytes + upload.entry_bytes);
        }
    }

    fn close_run(&mut self, history: HistoryName) {
        if let Some(Run { from, last, .. }) = self.segments.run.take().filter(|run| run.count > 1) {
            self.chores.push_back((history, Chore::Merge { from, last }));
        }
    }

    pub(super) fn segment_in_flight(&self) -> Option<String> {
        match &self.in_flight[Lane::Segments as usize] {
            Some((Task::Segment(upload), _)) => Some(upload.file.clone()),
            _ => None,
        }
    }

    pub(super) fn polled(&mut self, history: HistoryName, after: &str, items: &[Item], began: Duration) {
        let Some(tracked) = self.histories.get_mut(&history).filter(|_| self.current == Some(history)) else {
            return;
        };
        tracked.absorb(after, items, began, self.now, None);
        let others_upload = std::mem::take(&mut tracked.others_upload);
        let (first, end) = tracked
            .history
            .last_segment()
            .map_or((0, 0), |segment| (segment.first, segment.last));
        let has_gap = tracked.history.restorable().is_some_and(|index| index < end);
        let last = tracked.history.last_segment().filter(|_| others_upload);
        let last = last.and_then(|segment| items.iter().find(|item| item.name == segment.file));
        let transfer = Duration::from_secs(last.map_or(0, |item| item.size / MIN_UPLOAD_RATE));
        let wait = transfer.max(3 * self.request_time).min(MAX_TAKEOVER_WAIT);
        if others_upload && wait > self.settings.timing.upload * 2 {
            self.segments.expected = self.now + wait * self.rank;
        }
        (self.segments.last_poll, self.segments.was_slow) = (Some((began, first)), false);
        let keeps_turn = !others_upload && (self.segments.is_active || self.is_overdue(end));
        self.segments.is_active = self.rank == 0 || keeps_turn;
        self.segments.next.take_if(|_| !self.segments.is_active);
        if others_upload {
            self.recovered();
        }
        if has_gap {
            self.audit_within(self.settings.timing.recheck);
        }
    }

    /// The first entry that an upload or a merge may still read.
    pub(super) fn needed_index(&self) -> u64 {
        let end = self.current.and_then(|name| self.histories.get(&name)?.end).map(|end| end.index);
        let remembered = self.state.verified.as_ref().map(|bookmark| bookmark.index);
        let run = self.segments.run.as_ref().map_or(u64::MAX, |run| run.from);
        end.or(remembered).map_or(0, |index| index.min(run) + 1)
    }
}

#[cfg(test)]
mod tests;

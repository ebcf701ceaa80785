//! Sends a returning member the entries that it has missed, instead of a snapshot, and keeps the WAL for it meanwhile.
//!
//! The Raft log ends shortly before the last disk snapshot, but the WAL reaches further back, also after a restart. So
//! Raft begins no snapshot on its own. For a follower that lacks compacted entries, the leader first reads their terms
//! from the WAL, and extends its Raft log back to them. It allows the snapshot if that fails, or would cost more.
//!
//! A member applies a backlog faster than it compacts it, so its database can grow by all that it has missed. Its
//! NOSPACE alarm would stop the whole cluster's writes. So if the quota lacks room for that, it gets a snapshot as
//! early as in etcd.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::MemberId;
use api::pb::raftpb::Entry;
use api::raft_logger::{Level, Logger};

use super::entries::Position;
use super::{Effect, Effects, Replicator, WalRead};
use crate::quota::Quota;

/// Entries of up to this multiple of the database's size are sent. It exceeds what the leader keeps for an absent
/// member, so that writes during the return do not waste the kept segments.
const MAX_GAP_FACTOR: u64 = 2;
/// An entry can take this many times its size in the database, where a page can be half empty.
const GROWTH_FACTOR: u64 = 2;
/// A follower with overwritten entries rejects one probe after another. Each scan then starts this many times further
/// before the probe.
const MARGIN_FACTOR: u64 = 16;
/// The term of the entries that a bootstrap or a restore writes. An elected leader has a higher one.
const BOOTSTRAP_TERM: u64 = 1;

const IS_EMPTY: &str = "it has no data";
const MAY_PREDATE_RESTORE: &str = "it has never followed this cluster, so its data may be from before a restore";
const NOT_IN_WAL: &str = "the WAL lacks the entries that it has missed";
const BEYOND_QUOTA: &str = "the entries that it has missed could take its database past the quota";
const TOO_LARGE: &str = "the entries that it has missed are much larger than the database";

pub(super) struct CatchUp {
    is_enabled: bool,
    keeps_wal: bool,
    quota: Option<Quota>,
    /// The last purge may have spared segments for a member.
    pub has_kept_wal: bool,
    attempts: BTreeMap<u64, Attempt>,
    scan: Option<Scan>,
    logger: Arc<dyn Logger>,
}

/// The last attempt to serve one follower.
#[derive(Default)]
struct Attempt {
    next: u64,
    margin: u64,
    has_failed: bool,
}

struct Scan {
    read: WalRead,
    /// The first entry that the follower lacks.
    next: u64,
    /// The first index of each term that has been read.
    terms: Vec<(u64, u64)>,
    /// `None` if the segments' sizes already show that the gap is small enough.
    bytes_left: Option<u64>,
}

impl CatchUp {
    pub(crate) fn disabled(logger: Arc<dyn Logger>) -> CatchUp {
        CatchUp {
            is_enabled: false,
            keeps_wal: false,
            quota: None,
            has_kept_wal: false,
            attempts: BTreeMap::new(),
            scan: None,
            logger,
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) fn awaits(&self, read: WalRead) -> bool {
        self.scan.as_ref().is_some_and(|scan| scan.read == read)
    }

    /// Entries that the Raft log includes could not be read. Another scan would only include them again.
    pub(crate) fn load_failed(&mut self, read: WalRead) {
        if self.is_enabled {
            self.fail(read.peer.0, read.from, NOT_IN_WAL);
        }
    }

    fn fail(&mut self, peer: u64, next: u64, reason: &str) {
        let attempt = self.attempts.entry(peer).or_default();
        (attempt.next, attempt.has_failed) = (next, true);
        self.logger
            .log(Level::Info, format_args!("{peer:x} needs a snapshot, because {reason}"));
    }
}

impl Scan {
    /// Returns whether the terms are known up to `compacted`, the position before the Raft log.
    fn add(&mut self, entries: &[Entry], compacted: Position) -> Result<bool, &'static str> {
        if entries.is_empty() {
            return Err(NOT_IN_WAL);
        }
        for entry in entries {
            if entry.index() != self.read.from || entry.index() > compacted.index {
                return Err(NOT_IN_WAL);
            }
            self.read.from += 1;
            // A restore puts its keys only into the database, so no entries can stand in for them.
            if entry.term() <= BOOTSTRAP_TERM {
                if self.read.from >= self.next {
                    return Err(IS_EMPTY);
                }
                continue;
            }
            if self.terms.last().is_none_or(|(_, term)| *term != entry.term()) {
                self.terms.push((entry.index(), entry.term()));
            }
            match &mut self.bytes_left {
                Some(left) if entry.index() >= self.next => {
                    *left = left.checked_sub(prost::Message::encoded_len(entry) as u64).ok_or(TOO_LARGE)?;
                }
                // Terms never decrease, so the remaining entries have this one too.
                None if entry.term() == compacted.term => return Ok(true),
                _ => {}
            }
            if entry.index() == compacted.index {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Replicator {
    /// Serves followers from the whole WAL. With `keeps_wal`, purges also spare what they lack. Call it before the first
    /// step. The driver must run a `WalSurveyor`.
    pub fn enable_wal_catch_up(&mut self, keeps_wal: bool) {
        (self.catch_up.is_enabled, self.catch_up.keeps_wal) = (true, keeps_wal);
        self.node.storage_mut().withholds_snapshot = true;
    }

    /// Followers are assumed to have this quota too. The driver must run a `WalSurveyor`.
    pub fn limit_catch_up(&mut self, quota: Quota) {
        self.catch_up.quota = Some(quota);
    }

    fn may_exceed_quota(&self, previous: u64) -> bool {
        let (extent, Some(quota)) = (self.progress.wal.extent.lock(), self.catch_up.quota) else {
            return false;
        };
        let is_far = previous.saturating_add(self.retention.catch_up_entries) < self.applied;
        is_far
            && extent
                .gap(previous)
                .is_some_and(|gap| !quota.fits(extent.database_bytes, GROWTH_FACTOR * gap.at_most))
    }

    /// Between disk snapshots, the Raft log alone can reach too far back.
    pub(super) fn tick_catch_up(&mut self) {
        let compacted = self.node.storage().compacted();
        if self
            .node
            .progress()
            .any(|(_, progress)| self.may_exceed_quota(progress.matched.max(compacted)))
        {
            self.shorten_log(self.applied);
        }
    }

    /// The first entry that an [`Effect::Purge`] must spare. The WAL is kept for a member until that has missed as much
    /// as the database holds, and only while the disk has room.
    pub fn wal_needed_from(&self) -> Option<u64> {
        if !self.catch_up.keeps_wal || self.is_wal_disk_short() {
            return None;
        }
        let extent = self.progress.wal.extent.lock();
        let is_affordable = |index: &u64| extent.gap(*index).is_some_and(|gap| gap.at_least <= extent.database_bytes);
        let peers = self.node.progress().filter(|(peer, _)| *peer != self.member.0);
        let needed = peers.filter_map(|(_, progress)| match progress.matched {
            // The member left before this leader's election, so its position is unknown.
            0 => extent.segments.iter().map(|(name, _)| name.index).find(is_affordable),
            matched => Some(matched).filter(is_affordable),
        });
        needed.min()
    }

    /// Begins a scan or a snapshot for each follower that waits for compacted entries.
    pub(super) fn serve_compacted(&mut self, effects: &mut Effects) {
        if !self.catch_up.is_enabled || self.backfill.is_some() {
            return;
        }
        let compacted = self.node.storage().compacted();
        let waiting: Vec<(u64, u64)> = self
            .node
            .progress()
            .filter(|(peer, progress)| *peer != self.member.0 && progress.next <= compacted)
            .filter(|(_, progress)| progress.recent_active && !progress.is_paused())
            .map(|(peer, progress)| (peer, progress.next))
            .collect();
        for (peer, next) in waiting {
            if !self
                .catch_up
                .attempts
                .get(&peer)
                .is_some_and(|last| last.has_failed && last.next == next)
            {
                let Err(reason) = self.begin_scan(peer, next, effects) else {
                    continue;
                };
                self.catch_up.fail(peer, next, reason);
            }
            self.node.storage_mut().withholds_snapshot = false;
            self.node.send_entries(peer);
            self.node.storage_mut().withholds_snapshot = true;
        }
    }

    /// While another scan runs, it only checks that this one is worth waiting for.
    fn begin_scan(&mut self, peer: u64, next: u64, effects: &mut Effects) -> Result<(), &'static str> {
        // An append also names the term of the entry before it.
        let previous = next - 1;
        if previous == 0 {
            return Err(IS_EMPTY);
        }
        if self.is_unproven(peer) {
            return Err(MAY_PREDATE_RESTORE);
        }
        if self.may_exceed_quota(previous) {
            return Err(BEYOND_QUOTA);
        }
        let extent = self.progress.wal.extent.lock();
        let gap = extent.gap(previous).ok_or(NOT_IN_WAL)?;
        let limit = extent.database_bytes.saturating_mul(MAX_GAP_FACTOR);
        if gap.at_least > limit {
            return Err(TOO_LARGE);
        }
        if self.catch_up.scan.is_some() {
            return Ok(());
        }
        let last = self.catch_up.attempts.entry(peer).or_default();
        let margin = if next < last.next {
            last.margin.max(1).saturating_mul(MARGIN_FACTOR)
        } else {
            0
        };
        *last = Attempt {
            next,
            margin,
            has_failed: false,
        };
        let (oldest, _) = extent.segments[0];
        let read = WalRead {
            peer: MemberId(peer),
            from: previous.saturating_sub(margin).max(oldest.index).clamp(1, previous),
            applied: self.node.storage().evicted(),
        };
        self.catch_up.scan = Some(Scan {
            read,
            next,
            terms: Vec::new(),
            bytes_left: (gap.at_most > limit).then_some(limit),
        });
        effects.push(Effect::ReadWal(read));
        Ok(())
    }

    pub(super) fn continue_scan(&mut self, entries: &[Entry], effects: &mut Effects) {
        let Some(mut scan) = self.catch_up.scan.take() else { return };
        let (peer, next) = (scan.read.peer, scan.next);
        if !self.node.progress().any(|(id, progress)| id == peer.0 && progress.next == next) {
            return;
        }
        let storage = self.node.storage_mut();
        let compacted = Position {
            index: storage.compacted(),
            term: storage.compacted_term(),
        };
        match scan.add(entries, compacted) {
            Ok(false) => {
                scan.read.applied = storage.evicted();
                effects.push(Effect::ReadWal(scan.read));
                self.catch_up.scan = Some(scan);
            }
            Ok(true) if storage.extend_back(&scan.terms) => {
                self.keep_log_for(peer);
                let logger = &self.catch_up.logger;
                logger.log(Level::Info, format_args!("{peer} catches up from the WAL at index {next}"));
            }
            Ok(true) => self.catch_up.fail(peer.0, next, NOT_IN_WAL),
            Err(reason) => self.catch_up.fail(peer.0, next, reason),
        }
    }
}

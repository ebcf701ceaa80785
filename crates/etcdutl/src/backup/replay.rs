//! Builds the database of a restore point: downloads a snapshot, and applies the entries after it as a member does.

use std::ops::ControlFlow;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use ::backup::{History, Mark, Point, Segment, SegmentObject, SnapshotObject};
use compat::zap::{Level, field};
use lifecycle::OfflineApplier;
use world::{DynDisk, OpenMode};

use super::download::{self, Unreadable};
use super::{Reached, Selection, Until, target_error, time};
use crate::Failure;
use crate::log::Logger;
use crate::progress::Progress;

/// How often a history is listed again without progress, because members merge and expire objects meanwhile.
const MAX_RELISTINGS: usize = 3;
/// Writeback starts after so many bytes, so that the disk works during the download.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// Called after each entry with the database and the entry's mark. `Break` ends the replay without committing.
pub(crate) type Visit<'v> = &'v mut dyn FnMut(&OfflineApplier, Option<&Mark>) -> Result<ControlFlow<()>, Failure>;

/// Replays the selected history into the database file at `path`.
pub(crate) struct Replay<'r> {
    pub selection: &'r Selection,
    pub disk: &'r DynDisk,
    pub path: &'r Path,
    pub logger: Logger,
}

/// A database file in `TMPDIR`. It is unlinked, so an interrupted command leaves no copy of the data.
pub(super) struct TemporaryFile {
    pub path: PathBuf,
    _open: std::fs::File,
}

impl TemporaryFile {
    pub(super) fn new() -> Result<TemporaryFile, Failure> {
        let file = tempfile::tempfile().map_err(|error| Failure::new(format!("a temporary file: {error}")))?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
        Ok(TemporaryFile { path, _open: file })
    }
}

/// The state of one pass over the segments.
struct Pass<'p, 'v> {
    database: OfflineApplier,
    /// The running hash at the last applied entry, and at the last committed one.
    point: Option<Point>,
    committed: &'p mut Option<Point>,
    end: u64,
    visit: Visit<'v>,
}

enum Stop {
    /// The visitor has ended the replay at this index.
    Visitor(u64),
    Unreadable(String, Unreadable),
    Failed(Failure),
}

/// Where a replay has ended.
pub(crate) struct ReplayEnd {
    pub index: u64,
    pub revision: i64,
    pub is_interrupted: bool,
    /// The error of the unreadable object that stopped the replay early, if any.
    pub obstacle: Option<String>,
}

impl Selection {
    /// Creates the database of the selected restore point at `path`.
    pub(crate) fn fetch(&self, disk: &DynDisk, path: &Path, logger: Logger) -> Result<Reached, Failure> {
        let replay = Replay {
            selection: self,
            disk,
            path,
            logger,
        };
        let snapshot = replay.download_newest()?;
        let (mut point, last) = (snapshot.point(), self.history.tip());
        let end = match self.until {
            Until::Index(index) => replay.run(&mut point, index, &mut |_, _| Ok(ControlFlow::Continue(())))?,
            Until::Revision(target_revision) => replay.run_to_revision(&mut point, target_revision)?,
            Until::Newest | Until::Time(_) => {
                replay.run(&mut point, last, &mut |_, _| Ok(ControlFlow::Continue(())))?
            }
        };
        let is_reached = match self.until {
            Until::Index(index) => end.index == index,
            Until::Revision(revision) => end.revision == revision,
            Until::Newest | Until::Time(_) => end.index >= last,
        };
        if !is_reached {
            return Err(self.not_reached(end));
        }
        // A backlog is uploaded in several segments, which all carry the time at which its end was observed.
        if let Some(dated) = self.dated_revision.filter(|dated| *dated != end.revision) {
            let text = format!("the backup lacks part of revision {dated}, the state at that time");
            let advice = format!("Restore revision {} with --to-index={}", end.revision, end.index);
            return Err(Failure::new(text).advise(advice));
        }
        let time = time::of_index(&self.target, &self.history, end.index).or_else(|_| {
            let history = History::list(&self.target, self.history.name)?;
            time::of_index(&self.target, &history, end.index)
        });
        let reached = Reached {
            history: self.history.name,
            index: end.index,
            revision: end.revision,
            time: match time {
                Ok(Some(time)) => time,
                // The snapshot has the entry, and was taken after it.
                Ok(None) | Err(_) if end.index == snapshot.index => snapshot.taken.millis(),
                Ok(None) => {
                    return Err(Failure::new(format!(
                        "Raft index {} has expired from the backup in the meantime",
                        end.index
                    )));
                }
                Err(unreadable) => return Err(unreadable.into()),
            },
        };
        logger(Level::Info, "rebuilt the database at the restore point", &reached.fields());
        Ok(reached)
    }

    /// Applies the history as far as it is readable: to the database at `path` if that exists, else to its newest
    /// snapshot. Returns false if every snapshot is corrupt. A wrong key or a failed request is an error.
    pub(crate) fn fetch_readable(&self, disk: &DynDisk, path: &Path, logger: Logger) -> Result<bool, Failure> {
        let replay = Replay {
            selection: self,
            disk,
            path,
            logger,
        };
        let mut point = if matches!(disk.exists(path), Ok(true)) {
            None
        } else {
            match replay.download_newest() {
                Err(Unreadable::Corrupt(_)) => return Ok(false),
                snapshot => snapshot?.point(),
            }
        };
        replay
            .run(&mut point, self.history.tip(), &mut |_, _| Ok(ControlFlow::Continue(())))
            .map(|_| true)
    }

    fn not_reached(&self, end: ReplayEnd) -> Failure {
        let (name, position) = (self.history.name, format!("revision {} (Raft index {})", end.revision, end.index));
        let gap = self.history.gaps().into_iter().find(|gap| gap.last > end.index);
        let missing =
            gap.map(|gap| format!("{}/{name}: the entries {} to {} are missing", self.target, gap.first, gap.last));
        match end.obstacle.or(missing) {
            Some(text) => Failure::new(text).advise(format!(
                "The last restore point before that is {position}: restore it with --to-index={}",
                end.index
            )),
            None => Failure::new(format!("{} is not in the backup: {name} has {position} instead", self.until)),
        }
    }
}

impl Replay<'_> {
    /// Downloads the newest usable snapshot before the restore point. An older one leads to the same state, only
    /// slower.
    fn download_newest(&self) -> Result<&SnapshotObject, Unreadable> {
        let Selection { history, until, .. } = self.selection;
        let is_before = |snapshot: &&SnapshotObject| match *until {
            Until::Revision(revision) => snapshot.revision <= revision,
            Until::Index(index) => snapshot.index <= index,
            Until::Newest | Until::Time(_) => true,
        };
        let mut problems = Vec::new();
        for snapshot in history.snapshots.iter().rev().filter(is_before) {
            match self.download(snapshot) {
                Ok(()) => return Ok(snapshot),
                Err(fatal @ Unreadable::Fatal(_)) => return Err(fatal),
                Err(Unreadable::Corrupt(text) | Unreadable::Missing(text)) => {
                    (self.logger)(Level::Warn, "a snapshot of the backup is unusable", &[field("problem", &text)]);
                    self.selection.bypassed.borrow_mut().push(text.clone());
                    problems.push(text);
                }
            }
        }
        Err(Unreadable::Corrupt(format!(
            "{} has no usable snapshot\n{}",
            history.name,
            problems.join("\n")
        )))
    }

    pub(crate) fn download(&self, snapshot: &SnapshotObject) -> Result<(), Unreadable> {
        let local = |error| Unreadable::Fatal(compat::errno::at_path("create", self.path, &error));
        let file = self.disk.open(self.path, OpenMode::CreateIfMissing(0o600)).map_err(local)?;
        file.set_len(0).map_err(local)?;
        let (mut at, mut syncing, mut progress) = (0, 0, Progress::default());
        download::snapshot(&self.selection.target, self.selection.history.name, snapshot, &mut |bytes| {
            let written = file.write_at(bytes, at);
            written.map_err(|error| std::io::Error::other(compat::errno::at_path("write", self.path, &error)))?;
            at += bytes.len() as u64;
            if at - syncing >= WRITEBACK_BYTES {
                file.begin_sync(syncing, at - syncing);
                syncing = at;
            }
            progress.show(|| format!("downloading the snapshot: {}", compat::sizes::text(at)));
            Ok(())
        })?;
        file.sync_data()
            .map_err(|error| Unreadable::Fatal(compat::errno::at_path("sync", self.path, &error)))
    }

    /// Only applying an entry shows whether it creates a revision, so the first pass goes one entry too far.
    fn run_to_revision(&self, point: &mut Option<Point>, target_revision: i64) -> Result<ReplayEnd, Failure> {
        let mut is_beyond = |database: &OfflineApplier, _: Option<&Mark>| {
            Ok(if database.revision() > target_revision {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        };
        match self.run(point, self.selection.history.tip(), &mut is_beyond)? {
            end if end.is_interrupted => self.run(point, end.index - 1, &mut |_, _| Ok(ControlFlow::Continue(()))),
            end => Ok(end),
        }
    }

    /// Applies the entries through `end`, or as far as the segments reach. `point` tracks the running hash of the
    /// file's last commit.
    pub(crate) fn run(&self, point: &mut Option<Point>, end: u64, visit: Visit<'_>) -> Result<ReplayEnd, Failure> {
        let Selection { target, history, .. } = self.selection;
        let mut pass = Pass {
            database: OfflineApplier::open_own(self.disk, self.path).map_err(|error| failed(&error))?,
            point: *point,
            committed: point,
            end,
            visit,
        };
        let (from, mut progress) = (pass.index(), Progress::default());
        let (mut listing, mut corrupt, mut obstacle, mut relistings) = (history.clone(), Vec::new(), None, 0);
        while pass.index() < end {
            let (start, mut path) = (pass.index(), listing.path(pass.index()));
            path.retain(|object| object.first <= end);
            let stop = download::segments(target, history.name, &path, |object, segment| {
                progress.show_percent("applying", pass.index() - from, end - from);
                match segment {
                    Ok(segment) => pass.apply(object, &segment).map_or_else(ControlFlow::Break, ControlFlow::Continue),
                    Err(unreadable) => ControlFlow::Break(Stop::Unreadable(object.file.clone(), unreadable)),
                }
            });
            relistings = if pass.index() > start { 0 } else { relistings };
            match stop.break_value() {
                Some(Stop::Failed(failure)) => return Err(failure),
                Some(Stop::Unreadable(_, Unreadable::Fatal(text))) => return Err(Failure::new(text)),
                Some(Stop::Visitor(index)) => return Ok(pass.ended(index, true, None)),
                // Overlapping segments may hold the same entries.
                Some(Stop::Unreadable(file, Unreadable::Corrupt(text))) => {
                    (self.logger)(Level::Warn, "a segment of the backup is unusable", &[field("problem", &text)]);
                    self.selection.bypassed.borrow_mut().push(text.clone());
                    corrupt.push(file);
                    obstacle = Some(text);
                }
                _ if pass.index() >= end || relistings == MAX_RELISTINGS => break,
                stop => {
                    if let Some(Stop::Unreadable(_, missing)) = stop {
                        obstacle = Some(missing.into_text());
                    }
                    relistings += 1;
                    listing = History::list(target, history.name).map_err(target_error)?;
                }
            }
            listing.remove(|file| corrupt.iter().any(|name| name == file));
        }
        pass.commit()?;
        Ok(pass.ended(pass.index(), false, obstacle.filter(|_| pass.index() < end)))
    }
}

fn failed(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("replaying the backup: {error}"))
}

impl Pass<'_, '_> {
    fn index(&self) -> u64 {
        self.database.applied().0.0
    }

    fn ended(&self, index: u64, is_interrupted: bool, obstacle: Option<String>) -> ReplayEnd {
        ReplayEnd {
            index,
            revision: self.database.revision(),
            is_interrupted,
            obstacle,
        }
    }

    fn commit(&mut self) -> Result<(), Failure> {
        self.database.commit().map_err(|error| failed(&error))?;
        *self.committed = self.point;
        Ok(())
    }

    fn apply(&mut self, object: &SegmentObject, segment: &Segment) -> Result<(), Stop> {
        let (known, new) = segment.entries.split_at((self.index() + 1 - object.first) as usize);
        let point = object.points().map(|[from, _]| known.iter().fold(from, Point::after));
        if point.zip(self.point).is_some_and(|(theirs, ours)| theirs != ours) {
            let text = format!("{} does not continue the entries before it: another cluster wrote it", object.file);
            return Err(Stop::Unreadable(object.file.clone(), Unreadable::Corrupt(text)));
        }
        self.point = point;
        for entry in new.iter().take((self.end - self.index()) as usize) {
            self.database.apply(entry).map_err(|error| Stop::Failed(failed(&error)))?;
            self.point = self.point.map(|point| point.after(entry));
            let index = self.index();
            let mark = segment.marks.get(segment.marks.partition_point(|mark| mark.index < index));
            if (self.visit)(&self.database, mark).map_err(Stop::Failed)?.is_break() {
                return Err(Stop::Visitor(index));
            }
            if self.database.should_commit() {
                self.commit().map_err(Stop::Failed)?;
            }
        }
        Ok(())
    }
}

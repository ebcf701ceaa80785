//! The past of a cluster's keys, as its backup has it: their changes, their state at a revision, and the times.
//!
//! A Raft entry does not record its effects, so the backup is replayed into a temporary database.

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use ::backup::{MARK_RESOLUTION, Mark, Relation, SnapshotObject, Target};
use api::Revision;
use api::pb::etcdserverpb::RangeRequest;
use api::pb::mvccpb::KeyValue;
use backend::{Bucket, RevisionKey};
use bytes::Bytes;
use compat::zap::{Level, display};
use lifecycle::OfflineApplier;
use mvcc::kv::Kv;
use world::DynDisk;

use super::replay::{Replay, TemporaryFile};
use super::{Catalog, Selection, Until, download};
use crate::log::Logger;
use crate::{Failure, Keys};

/// The histories that have led to the latest restore point, oldest first.
pub struct Archive {
    catalog: Catalog,
    lineage: Vec<Selection>,
    /// A temporary database needs no fsync.
    disk: DynDisk,
    logger: Logger,
}

/// Which changes to visit.
#[derive(Clone, Copy)]
pub struct Query<'q> {
    pub selects: &'q dyn Fn(&[u8]) -> bool,
    /// The revisions after the first, through the second.
    pub after: i64,
    pub through: i64,
    /// Whether to visit also the last change of each key that a compaction has kept from before the period.
    pub includes_remnants: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub revision: i64,
    /// Milliseconds since 1970, if the backup has recorded it.
    pub time: Option<u64>,
    pub key: Bytes,
    /// `None` for a deletion.
    pub after: Option<KeyValue>,
    /// `None` for a creation, and if it is compacted.
    pub before: Option<KeyValue>,
}

/// No change after the revision `after` and through `through` is missing, apart from the gaps.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Period {
    pub after: i64,
    pub through: i64,
    pub gaps: Vec<Gap>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Gap {
    pub after: i64,
    pub through: i64,
    /// The cluster was restored or recovered there. What it has lost is not part of its past.
    pub is_restore: bool,
}

impl std::fmt::Display for Gap {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Gap { after, through, .. } = self;
        match self.is_restore {
            true => write!(
                out,
                "the cluster was restored or recovered after revision {after}; changes that it lost are omitted"
            ),
            false => write!(out, "changes after revision {after} and through {through} may be missing"),
        }
    }
}

/// The times of the revisions of one segment.
#[derive(Default)]
pub struct Dates {
    revisions: Option<RangeInclusive<i64>>,
    /// Each revision up to the first of a pair was applied by the second.
    marks: Vec<(i64, Option<u64>)>,
    has_warned: bool,
}

/// After a restart or an outage, a mark tells only that its entries are older.
fn exact_time(mark: &Mark) -> Option<u64> {
    mark.window.is_some_and(|window| window <= MARK_RESOLUTION).then_some(mark.time)
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(error.to_string())
}

impl Archive {
    /// The cluster may have all that is needed, so a store that is down must not take minutes to tell.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn target(url: &str, logger: Logger) -> Result<Target, Failure> {
        super::checked(Target::open(url), logger).map(Target::read_only)
    }

    /// `cluster` is the ID of a running cluster, and the name of its history if it has told that.
    ///
    /// # Errors
    /// The target cannot be listed, or has no such history.
    pub fn open(target: Target, cluster: Option<(u64, &str)>, logger: Logger) -> Result<Archive, Failure> {
        let catalog = Catalog::open(target)?;
        let last = match cluster {
            Some((id, current)) => catalog.select_cluster(id, current),
            None => catalog.select(Until::Newest),
        }?;
        if let Some(denial) = denial(&last) {
            return Err(failed(denial));
        }
        Ok(Archive {
            lineage: catalog.lineage(last),
            catalog,
            disk: Arc::new(world::OsDisk::without_sync()),
            logger,
        })
    }

    /// The name of the last history.
    pub fn history(&self) -> String {
        self.lineage[self.lineage.len() - 1].history.name.to_string()
    }

    /// The first and the last revision of each segment, by the names.
    fn segments(&self) -> impl Iterator<Item = (&Selection, &::backup::SegmentObject, RangeInclusive<i64>)> {
        self.lineage.iter().flat_map(|selection| {
            let (history, last) = (&selection.history, selection.last_index());
            let mut reached = history.snapshots.first().map_or((u64::MAX, 0), |it| (it.index, it.revision));
            history.segments.iter().filter_map(move |segment| {
                let (index, revision) = reached;
                if segment.last <= index || segment.first > last {
                    return None;
                }
                let end = segment.summary()?.revision;
                reached = (segment.last, end);
                // After a gap or a restore, the revision at the cut is not known, so even the last one may be older.
                let first = if segment.first <= index + 1 { revision + 1 } else { end + 1 };
                let bound = if segment.last <= last {
                    end
                } else {
                    revision.saturating_add_unsigned(last - index)
                };
                Some((selection, segment, first..=end.min(bound)))
            })
        })
    }

    /// In ascending order.
    pub fn snapshot_revisions(&self) -> Vec<i64> {
        let snapshots = self.lineage.iter().flat_map(|selection| {
            let snapshots = selection.history.snapshots.iter();
            snapshots.filter(|it| it.index <= selection.last_index()).map(|it| it.revision)
        });
        Vec::from_iter(std::collections::BTreeSet::from_iter(snapshots))
    }

    /// A revision that is certainly older than this time, as late as the names of the objects allow.
    pub fn revision_before(&self, time: u64) -> i64 {
        let snapshots = self.lineage.iter().flat_map(|selection| {
            let snapshots = selection.history.snapshots.iter();
            snapshots.filter(move |it| it.index <= selection.last_index() && it.taken.millis() + 1000 < time)
        });
        let segments = self.segments().filter(|(selection, segment, _)| {
            segment.last <= selection.last_index() && segment.summary().is_some_and(|it| it.times.1 < time)
        });
        let revisions = segments.map(|(_, _, revisions)| *revisions.end());
        revisions.chain(snapshots.map(|it| it.revision)).max().unwrap_or(0)
    }

    /// The revision that was the latest at this time.
    ///
    /// # Errors
    /// The backup does not know that exactly.
    pub fn revision_at(&self, time: u64) -> Result<i64, Failure> {
        let histories = Vec::from_iter(self.lineage.iter().map(|it| &it.history));
        let (history, mark) = self.catalog.at_time(&histories, time)?;
        let is_past = |it: &Selection| it.history.name == history.name && it.last_index() >= mark.index;
        match mark.revision {
            Some(revision) if self.lineage.iter().any(is_past) => Ok(revision),
            _ => Err(Failure::new(format!(
                "the backup has no revision of this cluster for {}",
                Until::Time(time)
            ))),
        }
    }

    /// When a revision was applied, if the backup has recorded that. `dates` keeps the last segment that was needed.
    pub fn time_of(&self, revision: i64, dates: &mut Dates) -> Option<u64> {
        if dates.revisions.as_ref().is_none_or(|known| !known.contains(&revision)) {
            let (selection, segment, revisions) = self.segments().filter(|it| it.2.contains(&revision)).last()?;
            (dates.revisions, dates.marks) = (Some(revisions), Vec::new());
            match download::segment(&selection.target, selection.history.name, segment) {
                Ok(segment) => {
                    // After a restore, the later revisions are those of other changes.
                    let kept = segment.marks.iter().filter(|it| it.index <= selection.last_index());
                    dates.marks.extend(kept.filter_map(|it| Some((it.revision?, exact_time(it)))));
                }
                // The changes themselves may come from the cluster.
                Err(error) if !std::mem::replace(&mut dates.has_warned, true) => {
                    (self.logger)(
                        Level::Warn,
                        "some times are unknown",
                        &[display("problem", &Failure::from(error).text)],
                    );
                }
                Err(_) => {}
            }
        }
        dates.marks.iter().find(|(last, _)| *last >= revision)?.1
    }

    /// A database that has this revision, unless it is older than the backup.
    ///
    /// # Errors
    /// The backup does not reach that revision, or cannot be read.
    pub fn keys_at(&self, revision: i64) -> Result<Keys, Failure> {
        let first = |it: &Selection| it.history.snapshots.first().map_or(i64::MAX, |it| it.revision);
        let holder = self.lineage.iter().rfind(|it| first(it) <= revision).unwrap_or(&self.lineage[0]);
        let selection = Selection {
            until: Until::Revision(revision.max(first(holder))),
            ..holder.clone()
        };
        let file = TemporaryFile::new()?;
        let fetch = |selection: &Selection| selection.fetch(&self.disk, &file.path, crate::log_nowhere);
        // A parent continues beyond the point at which the cluster was restored.
        if fetch(&selection)?.index > holder.last_index() && fetch(holder)?.revision < revision {
            return Err(Failure::new(format!(
                "a restore has discarded revision {revision}: use etcdutl backup export"
            )));
        }
        Keys::open(&file.path)
    }

    /// Visits changes, oldest first, until the visitor breaks.
    ///
    /// # Errors
    /// The backup cannot be read.
    pub fn changes(
        &self,
        query: Query<'_>,
        visit: &mut dyn FnMut(Change) -> ControlFlow<()>,
    ) -> Result<Period, Failure> {
        let reaches_back = |it: &Selection| it.history.snapshots.first().is_some_and(|it| it.revision <= query.after);
        let mut needed = &self.lineage[self.lineage.iter().rposition(reaches_back).unwrap_or(0)..];
        // After a key rotation, the given keys may decrypt only the later histories. The period then begins with those.
        let mut ancestors = needed[..needed.len() - 1].iter().enumerate().rev();
        if let Some((at, denial)) = ancestors.find_map(|(at, it)| Some((at, denial(it)?))) {
            let fields = [display("history", &needed[at].history.name), display("problem", &denial)];
            (self.logger)(Level::Warn, "an earlier history is not searched", &fields);
            needed = &needed[at + 1..];
        }
        let mut walk = Walk {
            query,
            visit,
            period: Period {
                after: query.after,
                through: query.after,
                gaps: Vec::new(),
            },
            has_begun: false,
            has_ended: false,
            is_at_hole: false,
        };
        let file = TemporaryFile::new()?;
        for selection in needed {
            walk.replay(&Replay {
                selection,
                disk: &self.disk,
                path: &file.path,
                logger: self.logger,
            })?;
        }
        let (last, after) = (&needed[needed.len() - 1], walk.period.through);
        let through = last.history.highest_revision().min(query.through);
        // No snapshot follows this hole.
        if !walk.has_ended && walk.is_at_hole && through > after {
            walk.period.gaps.push(Gap {
                after,
                through,
                is_restore: false,
            });
            walk.period.through = through;
        }
        Ok(walk.period)
    }
}

/// Why the caller may not read a history. Any other error ends the replay later.
fn denial(Selection { target, history, .. }: &Selection) -> Option<std::io::Error> {
    let opened = target.open_object(&format!("{}/{}", history.name, history.snapshots.first()?.file));
    opened.err().filter(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

struct Walk<'w> {
    query: Query<'w>,
    visit: &'w mut dyn FnMut(Change) -> ControlFlow<()>,
    /// It ends with the last revision that was examined.
    period: Period,
    has_begun: bool,
    has_ended: bool,
    /// The last replay has ended before its history.
    is_at_hole: bool,
}

impl Walk<'_> {
    /// Replays one history, from the last snapshot that skips no wanted change. After a gap, it resumes at the next.
    fn replay(&mut self, replay: &Replay<'_>) -> Result<(), Failure> {
        let (history, last) = (&replay.selection.history, replay.selection.last_index());
        let snapshots: &[SnapshotObject] =
            &history.snapshots[..history.snapshots.partition_point(|it| it.index <= last)];
        let first = snapshots.iter().rposition(|it| it.revision <= self.period.through);
        let mut index = None;
        for snapshot in &snapshots[first.unwrap_or(0)..] {
            if self.has_ended || index >= Some(snapshot.index) {
                continue;
            }
            replay.download(snapshot)?;
            let opened = OfflineApplier::open_own(replay.disk, replay.path).map_err(failed)?;
            let (after, through) = (self.period.through, opened.store().compact_revision().min(self.query.through));
            let is_restore = index.is_none() && history.parent().is_some_and(|it| it.relation == Relation::Restored);
            if !std::mem::replace(&mut self.has_begun, true) {
                self.period.after = after.max(through);
                if !self.query.includes_remnants {
                    self.period.through = self.period.after;
                }
            } else if is_restore || through > after {
                // The restored cluster may have made changes, and compacted them, before its first snapshot.
                let lacks_none = through <= after || !self.is_at_hole && is_raised_to(opened.store(), through)?;
                let (is_restore, through) = (is_restore && lacks_none, through.max(after));
                self.period.gaps.push(Gap {
                    after,
                    through,
                    is_restore,
                });
            }
            if self.visit_new(&opened, None)?.is_break() {
                break;
            }
            drop(opened);
            let mut visit =
                |database: &OfflineApplier, mark: Option<&Mark>| self.visit_new(database, mark.and_then(exact_time));
            index = Some(replay.run(&mut snapshot.point(), last, &mut visit)?.index);
        }
        self.is_at_hole = index < Some(last);
        Ok(())
    }

    /// Visits the revisions that the database has gained.
    fn visit_new(&mut self, database: &OfflineApplier, time: Option<u64>) -> Result<ControlFlow<()>, Failure> {
        let (store, through) = (database.store(), database.revision().min(self.query.through));
        if through > self.period.through {
            let [from, to] = [self.period.through, through].map(|revision| Revision::new(revision + 1, 0).to_key());
            let mut result = Ok(());
            let scanned = store.backend().view().scan(Bucket::Key, &from, &to, &mut |at, stored| {
                let key = Kv::parse(stored).map(|kv| kv.key).unwrap_or_default();
                let is_selected = !key.is_empty() && (self.query.selects)(key);
                let (Some(at), true) = (RevisionKey::parse(at), is_selected) else {
                    return ControlFlow::Continue(());
                };
                match change(store, at, stored) {
                    Ok(change) => self.has_ended = (self.visit)(Change { time, ..change }).is_break(),
                    Err(error) => result = Err(failed(error)),
                }
                if self.has_ended || result.is_err() {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            scanned.map_err(failed).and(result)?;
            self.period.through = through;
        }
        self.has_ended |= through == self.query.through;
        Ok(if self.has_ended {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    }
}

/// Whether a restore has set the store to this revision, which it does with a record that has no key.
fn is_raised_to(store: &mvcc::Store, revision: i64) -> Result<bool, Failure> {
    let [from, to] = [revision, revision + 1].map(|revision| Revision::new(revision, 0).to_key());
    let mut is_raised = false;
    let scanned = store.backend().view().scan(Bucket::Key, &from, &to, &mut |_, stored| {
        is_raised = Kv::parse(stored).is_ok_and(|kv| kv.key.is_empty());
        ControlFlow::Break(())
    });
    scanned.map_err(failed)?;
    Ok(is_raised)
}

fn change(store: &mvcc::Store, at: RevisionKey, stored: &[u8]) -> Result<Change, mvcc::MvccError> {
    let (kv, revision) = (mvcc::kv::message(&Bytes::copy_from_slice(stored))?, at.revision.main);
    let earlier = RangeRequest {
        key: kv.key.clone(),
        revision: revision - 1,
        ..RangeRequest::default()
    };
    let before = match earlier.revision >= store.compact_revision() {
        true => store.range(&earlier)?.into_message()?.kvs.pop(),
        false => None,
    };
    Ok(Change {
        revision,
        time: None,
        key: earlier.key,
        after: (!at.tombstone).then_some(kv),
        before,
    })
}

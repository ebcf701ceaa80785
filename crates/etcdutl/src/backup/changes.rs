//! `backup history`: lists when keys changed. A Raft entry does not record its effects, so the backup is replayed into
//! a temporary database.

use std::ops::ControlFlow;

use ::backup::{Relation, SnapshotObject, format_millis};
use api::Revision;
use backend::{Bucket, RevisionKey};
use compat::table::{self, Style};
use compat::zap::{Level, display, field};
use compat::{fields, gojson};
use lifecycle::OfflineApplier;
use mvcc::kv::Kv;
use world::DynDisk;

use super::replay::{Replay, TemporaryFile};
use super::{Catalog, Selection, Until};
use crate::Failure;
use crate::log::Logger;
use crate::print::{Format, printable};

const GAP: &str = "the backup has a gap: changes after this revision may be missing or have no time";

/// Which changes to show.
pub struct Changes<'c> {
    pub key: &'c [u8],
    pub is_prefix: bool,
    /// Milliseconds since 1970.
    pub since: Option<u64>,
}

#[derive(serde::Serialize)]
struct Row {
    revision: i64,
    /// `None` for a change that only a snapshot holds.
    time: Option<String>,
    operation: &'static str,
    key: String,
}

struct Collector<'c> {
    filter: &'c Changes<'c>,
    rows: Vec<Row>,
    /// The last revision that was examined.
    revision: i64,
    /// The snapshot at which the replay began, and the time of its last entry.
    first: Option<SnapshotObject>,
    last_time: Option<u64>,
}

impl Collector<'_> {
    /// Records the revisions that the database has gained.
    fn collect(&mut self, database: &OfflineApplier, time: Option<u64>) -> Result<(), Failure> {
        let from = Revision::new(self.revision + 1, 0).to_key();
        self.last_time = time.or(self.last_time);
        let is_new = database.revision() > self.revision;
        self.revision = self.revision.max(database.revision());
        if !is_new || (self.filter.since.is_some() && time < self.filter.since) {
            return Ok(());
        }
        let scanned = database.store().backend().view().scan(Bucket::Key, &from, &[], &mut |at, value| {
            let key = Kv::parse(value).map(|kv| kv.key).unwrap_or_default();
            let is_match = if self.filter.is_prefix {
                key.starts_with(self.filter.key)
            } else {
                key == self.filter.key
            };
            if let Some(at) = RevisionKey::parse(at).filter(|_| is_match && !key.is_empty()) {
                self.rows.push(Row {
                    revision: at.revision.main,
                    time: time.map(format_millis),
                    operation: if at.tombstone { "DELETE" } else { "PUT" },
                    key: printable(key),
                });
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(|error| Failure::new(error.to_string()))
    }

    fn precedes_period(&self, snapshot: &SnapshotObject) -> bool {
        self.filter.since.is_some_and(|since| snapshot.taken.millis() < since)
    }

    /// Replays one history, from the last snapshot that skips no wanted change.
    fn replay(&mut self, replay: &Replay<'_>) -> Result<(), Failure> {
        let (history, last) = (&replay.selection.history, replay.selection.last_index());
        let snapshots = &history.snapshots[..history.snapshots.partition_point(|it| it.index <= last)];
        let first = snapshots
            .iter()
            .rposition(|it| self.precedes_period(it) || it.revision <= self.revision);
        let mut index = None;
        // After a gap, the replay resumes at the next snapshot.
        for snapshot in &snapshots[first.unwrap_or(0)..] {
            if index >= Some(snapshot.index) {
                continue;
            }
            replay.download(snapshot)?;
            let opened = OfflineApplier::open_own(replay.disk, replay.path);
            let opened = opened.map_err(|error| Failure::new(error.to_string()))?;
            let is_restored = index.is_none() && history.parent().is_some_and(|it| it.relation == Relation::Restored);
            if self.first.is_some() && (is_restored || snapshot.revision > self.revision) {
                let message = match is_restored {
                    true => {
                        "the cluster was restored or recovered: changes that it lost after this revision are omitted"
                    }
                    false => GAP,
                };
                (replay.logger)(Level::Warn, message, &[field("revision", self.revision)]);
            }
            self.first.get_or_insert_with(|| snapshot.clone());
            self.collect(&opened, None)?;
            drop(opened);
            let end = replay.run(&mut snapshot.point(), last, &mut |database, mark| {
                self.collect(database, mark.map(|mark| mark.time)).map(ControlFlow::Continue)
            })?;
            index = Some(end.index);
        }
        if index < Some(last) && self.first.is_some() {
            (replay.logger)(Level::Warn, GAP, &[field("revision", self.revision)]);
        }
        Ok(())
    }

    fn log_period(&self, logger: Logger) {
        let Some(first) = &self.first else { return };
        let from = first.taken.millis().max(self.filter.since.unwrap_or(0));
        let until = self.last_time.unwrap_or(first.taken.millis());
        let period = [
            field("from", format_millis(from)),
            field("until", format_millis(until)),
            field("until-revision", self.revision),
            field("changes", self.rows.len()),
        ];
        logger(Level::Info, "searched this period of the backup", &period);
    }
}

/// Why the caller may not read a history. Any other error ends the replay later.
fn denial(Selection { target, history, .. }: &Selection) -> Option<std::io::Error> {
    let opened = target.open_object(&format!("{}/{}", history.name, history.snapshots.first()?.file));
    opened.err().filter(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Lists the changes that have led to the latest restore point, oldest first.
///
/// # Errors
/// The backup cannot be read.
pub fn backup_changes(
    disk: &DynDisk,
    url: &str,
    filter: &Changes<'_>,
    format: Format,
    logger: Logger,
) -> Result<String, Failure> {
    let catalog = Catalog::open(super::open(url, logger)?)?;
    let lineage = catalog.lineage(catalog.select(Until::Newest)?);
    let mut collector = Collector {
        filter,
        rows: Vec::new(),
        revision: 0,
        first: None,
        last_time: None,
    };
    let reaches_back = |it: &Selection| it.history.snapshots.first().is_some_and(|it| collector.precedes_period(it));
    let mut needed = &lineage[lineage.iter().rposition(reaches_back).unwrap_or(0)..];
    // After a key rotation, the given keys may decrypt only the later histories. The period then begins with those.
    let mut ancestors = needed[..needed.len() - 1].iter().enumerate().rev();
    if let Some((at, denial)) = ancestors.find_map(|(at, it)| Some((at, denial(it)?))) {
        let fields = [display("history", &needed[at].history.name), display("problem", &denial)];
        logger(Level::Warn, "an earlier history is not searched", &fields);
        needed = &needed[at + 1..];
    }
    let file = TemporaryFile::new()?;
    for selection in needed {
        collector.replay(&Replay {
            selection,
            disk,
            path: &file.path,
            logger,
        })?;
    }
    collector.log_period(logger);
    Ok(print(&collector.rows, format))
}

fn print(rows: &[Row], format: Format) -> String {
    let cells = rows.iter().map(|row| {
        let time = row.time.clone().unwrap_or_else(|| "-".to_owned());
        vec![row.revision.to_string(), time, row.operation.to_owned(), row.key.clone()]
    });
    match format {
        Format::Simple => cells.map(|row| row.join(", ") + "\n").collect(),
        Format::Json => gojson::encode(&rows) + "\n",
        Format::Table => table::draw(
            &["revision", "time", "operation", "key"],
            &cells.collect::<Vec<_>>(),
            Style::from_env(),
        ),
        Format::Fields => {
            let mut out = String::new();
            for (name, cell) in cells.flat_map(|row| ["Revision", "Time", "Operation", "Key"].into_iter().zip(row)) {
                fields::plain(&mut out, name, cell);
            }
            out
        }
    }
}

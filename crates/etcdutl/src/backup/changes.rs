//! `backup history`: lists when keys changed. A Raft entry does not record its effects, so the backup is replayed into
//! a temporary database.

use std::ops::ControlFlow;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use ::backup::format_millis;
use api::Revision;
use backend::{Bucket, RevisionKey};
use compat::table::{self, Style};
use compat::zap::{Level, display, field};
use compat::{fields, gojson};
use lifecycle::OfflineApplier;
use mvcc::kv::Kv;
use world::DynDisk;

use super::replay::Replay;
use super::{Catalog, Until};
use crate::Failure;
use crate::log::Logger;
use crate::print::{Format, printable};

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
}

impl Collector<'_> {
    /// Records the revisions that the database has gained.
    fn collect(&mut self, database: &OfflineApplier, time: Option<u64>) -> Result<(), Failure> {
        let from = Revision::new(self.revision + 1, 0).to_key();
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
}

/// Lists the changes in the current history, oldest first.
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
    let selection = catalog.select(Until::Newest)?;
    let history = &selection.history;
    if catalog.histories().len() > 1 {
        let message = "showing the current history only: for an earlier one, use its URL from etcdutl backup list";
        logger(Level::Info, message, &[display("history", &history.name)]);
    }
    // The file is unlinked, so an interrupted command leaves no copy of the data.
    let file = tempfile::tempfile().map_err(|error| Failure::new(format!("a temporary file: {error}")))?;
    let replay = Replay {
        selection: &selection,
        disk,
        path: &PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())),
        logger,
    };
    let first = filter
        .since
        .and_then(|since| history.snapshots.iter().rposition(|s| s.taken.millis() < since));
    let (rows, revision, mut index) = (Vec::new(), 0, None);
    let mut collector = Collector { filter, rows, revision };
    // After a gap, the replay resumes at the next snapshot.
    for snapshot in &history.snapshots[first.unwrap_or(0)..] {
        if index >= Some(snapshot.index) {
            continue;
        }
        replay.download(snapshot)?;
        let opened = OfflineApplier::open_own(disk, replay.path).map_err(|error| Failure::new(error.to_string()));
        collector.collect(&opened?, None)?;
        let end = replay.run(&mut snapshot.point(), history.tip(), &mut |database, mark| {
            collector.collect(database, mark.map(|mark| mark.time)).map(ControlFlow::Continue)
        })?;
        if end.index < history.tip() {
            let message = "the backup has a gap: changes after this revision may be missing or have no time";
            logger(Level::Warn, message, &[field("revision", end.revision)]);
        }
        index = Some(end.index);
    }
    if collector.rows.is_empty() {
        logger(
            Level::Info,
            "the backup holds no such change",
            &[field("key", printable(filter.key))],
        );
    }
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

//! `backup history`: lists when keys changed.

use std::ops::ControlFlow;

use ::backup::format_millis;
use compat::table::{self, Style};
use compat::zap::{Level, field};
use compat::{fields, gojson};

use super::{Archive, Query};
use crate::Failure;
use crate::log::Logger;
use crate::print::{Format, printable};

/// Which changes to show.
pub struct Changes<'c> {
    pub key: &'c [u8],
    pub is_prefix: bool,
    /// Milliseconds since 1970.
    pub since: Option<u64>,
    pub first_revision: i64,
}

#[derive(serde::Serialize)]
struct Row {
    revision: i64,
    /// `None` for a change that only a snapshot holds.
    time: Option<String>,
    operation: &'static str,
    key: String,
}

/// Lists the changes that have led to the latest restore point, oldest first.
///
/// # Errors
/// The backup cannot be read.
pub fn backup_changes(url: &str, filter: &Changes<'_>, format: Format, logger: Logger) -> Result<String, Failure> {
    let archive = Archive::open(super::open(url, logger)?, None, logger)?;
    let query = Query {
        selects: &|key| key == filter.key || filter.is_prefix && key.starts_with(filter.key),
        after: filter
            .since
            .map_or((filter.first_revision - 1).max(0), |since| archive.revision_before(since)),
        through: i64::MAX,
        includes_remnants: true,
    };
    let mut rows = Vec::new();
    let period = archive.changes(query, &mut |change| {
        rows.extend(change.time.is_none_or(|time| Some(time) >= filter.since).then(|| Row {
            revision: change.revision,
            time: change.time.map(format_millis),
            operation: if change.after.is_some() { "PUT" } else { "DELETE" },
            key: printable(&change.key),
        }));
        ControlFlow::Continue(())
    })?;
    period.gaps.iter().for_each(|gap| logger(Level::Warn, &gap.to_string(), &[]));
    let revisions = [field("after-revision", period.after), field("through-revision", period.through)];
    logger(Level::Info, "searched this period of the backup", &revisions);
    Ok(print(&rows, format))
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

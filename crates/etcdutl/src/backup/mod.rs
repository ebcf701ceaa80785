//! Reads continuous backups.
//!
//! | Module | Job |
//! | --- | --- |
//! | `catalog` | a target's histories, their lineage, and which one holds a restore point |
//! | `time` | resolves a time within one history |
//! | `replay` | builds the database of a restore point |
//! | `archive` | the changes of keys across histories, their state at a revision, and the times |
//! | `download` | reads and checks objects, several at a time |
//! | `list`, `verify`, `changes`, `export`, `drill`, `retire` | the subcommands of `backup` |

mod archive;
mod catalog;
mod changes;
mod download;
mod drill;
mod export;
mod list;
mod replay;
mod retire;
mod time;
mod verify;

pub(crate) use drill::{Report, drill};
pub(crate) use retire::retire;

pub(crate) use list::{end, summary};

use ::backup::{HistoryName, Target, format_millis};
use compat::zap::{Field, Level, display, field};

use crate::Failure;
use crate::log::Logger;
pub use archive::{Archive, Change, Dates, Gap, Period, Query};
pub(crate) use catalog::{Catalog, Selection};
pub use changes::{Changes, backup_changes};
pub use export::export_backup;
pub use list::list_backups;
pub use verify::{Intact, verify_backup, verify_target};

/// The requested restore point of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Until {
    /// The latest restore point.
    #[default]
    Newest,
    /// The last point at which this was the latest revision.
    Revision(i64),
    /// The state at this time, in milliseconds since 1970.
    Time(u64),
    /// The state after the entry with this Raft index.
    Index(u64),
}

impl std::fmt::Display for Until {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Until::Newest => out.write_str("the latest restore point"),
            Until::Revision(revision) => write!(out, "revision {revision}"),
            Until::Time(millis) => out.write_str(&format_millis(*millis)),
            Until::Index(index) => write!(out, "Raft index {index}"),
        }
    }
}

/// The restore point that a restore or an export has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Reached {
    #[serde(serialize_with = "as_text")]
    pub history: HistoryName,
    pub index: u64,
    pub revision: i64,
    /// When its last entry was applied, in milliseconds since 1970.
    #[serde(serialize_with = "as_time")]
    pub time: u64,
}

fn as_text<S: serde::Serializer>(name: &HistoryName, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(name)
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde's signature
fn as_time<S: serde::Serializer>(millis: &u64, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&format_millis(*millis))
}

impl std::fmt::Display for Reached {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let time = format_millis(self.time);
        write!(out, "revision {} of history {}, written at {time}", self.revision, self.history)
    }
}

impl Reached {
    pub(crate) fn fields(&self) -> [Field<'static>; 4] {
        [
            display("backup", &self.history),
            field("revision", self.revision),
            field("raft-index", self.index),
            display("time", &format_millis(self.time)),
        ]
    }
}

/// Opens a backup's URL for reading, and reports the parts that have no effect.
pub(crate) fn open(url: &str, logger: Logger) -> Result<Target, Failure> {
    checked(Target::open_with_long_retries(url), logger).map(Target::read_only)
}

fn checked(opened: Result<Target, String>, logger: Logger) -> Result<Target, Failure> {
    let target = opened.map_err(Failure::arguments)?;
    for warning in target.warnings() {
        logger(Level::Warn, "part of the backup's URL has no effect", &[field("problem", warning)]);
    }
    Ok(target)
}

fn target_error(error: std::io::Error) -> Failure {
    Failure::new(error.to_string())
}

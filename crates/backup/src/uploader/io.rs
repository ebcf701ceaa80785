//! What the uploader exchanges with its host: observations and responses in, requests and events out.

use std::io::{self, Write};
use std::time::Duration;

use api::pb::raftpb::Entry;

use crate::object::Meta;
use crate::state::State;
use crate::target::Item;
use crate::{HistoryName, Moment, Target};

/// A Raft index with the revision that it produced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub revision: i64,
}

/// A sample of the member, several times a second.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// Monotonic time since the uploader started.
    pub at: Duration,
    /// The wall clock at the same time, in milliseconds since 1970.
    pub wall: u64,
    pub applied: Position,
    /// A quorum has confirmed that `applied` includes every write acknowledged before this time.
    pub confirmed: Option<Duration>,
    /// The order in which members take over the uploads, from 0.
    pub rank: u32,
    /// The cluster has no other member.
    pub is_alone: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogError {
    /// The WAL no longer holds the entries before this index.
    Gone {
        before: u64,
    },
    /// The entry is applied, but not readable yet.
    NotYet,
    Io(String),
}

/// The member's committed entries.
pub trait Log {
    /// At least the entry `first`, none after `last`, and about `max_bytes` at most.
    ///
    /// # Errors
    /// `LogError`.
    fn read(&mut self, first: u64, last: u64, max_bytes: usize) -> Result<Vec<Entry>, LogError>;
}

/// Each lane has at most one request in flight, so a slow snapshot or listing delays no segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Segments,
    Maintenance,
    Snapshots,
}

impl Lane {
    pub const ALL: [Lane; 3] = [Lane::Segments, Lane::Maintenance, Lane::Snapshots];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetRequest {
    ListHistories,
    List {
        history: HistoryName,
        after: String,
    },
    Create {
        history: HistoryName,
        meta: Meta,
    },
    Put {
        history: HistoryName,
        file: String,
        bytes: Vec<u8>,
    },
    Delete {
        history: HistoryName,
        files: Vec<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Target(TargetRequest),
    /// Hold a consistent view of the database, and respond with its position.
    Pin,
    /// Write the pinned view as a snapshot file, and release it.
    UploadPinned {
        history: HistoryName,
        file: String,
    },
    Release,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// `None` if the target's directory does not exist.
    Histories(Option<Vec<HistoryName>>),
    Objects(Vec<Item>),
    Pinned(Position),
    Done,
}

impl TargetRequest {
    /// # Errors
    /// The target's. A write may have taken effect nevertheless.
    pub fn execute(&self, target: &Target) -> io::Result<Response> {
        let put = |path: String, bytes: &[u8]| {
            let mut upload = target.create_object(&path, bytes.len() as u64)?;
            upload.write_all(bytes)?;
            upload.finish().map(|()| Response::Done)
        };
        match self {
            TargetRequest::ListHistories if !target.store().exists()? => Ok(Response::Histories(None)),
            TargetRequest::ListHistories => {
                let names = target.store().folders()?;
                Ok(Response::Histories(Some(
                    names.iter().filter_map(|name| HistoryName::parse(name)).collect(),
                )))
            }
            TargetRequest::List { history, after } => target.objects(*history, after).map(Response::Objects),
            TargetRequest::Create { history, meta } => {
                target.store().create_folder(&history.to_string())?;
                put(format!("{history}/{meta}"), format!("{meta}\n").as_bytes())
            }
            TargetRequest::Put { history, file, bytes } => put(format!("{history}/{file}"), bytes),
            TargetRequest::Delete { history, files } => {
                let paths: Vec<String> = files.iter().map(|file| format!("{history}/{file}")).collect();
                target.store().remove_all(&paths).map(|()| Response::Done)
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Info,
    Warning,
}

/// A line for the member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub severity: Severity,
    pub message: &'static str,
    pub fields: Vec<(&'static str, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Carry out the request, then call `Uploader::finish`.
    Start(Lane, Request),
    Save(State),
    Log(Event),
}

/// The basis of the metrics and of `etcdctl backup status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub history: Option<HistoryName>,
    pub is_uploader: bool,
    /// The end of the unbroken run of segments after the newest snapshot.
    pub restorable: Option<Position>,
    /// Every write acknowledged before this time is restorable. `None` if the member cannot vouch for any time.
    pub complete_until: Option<Duration>,
    /// When the last successful check of the target began.
    pub audited: Option<Duration>,
    /// The newest snapshot's time and revision.
    pub snapshot: Option<(Moment, i64)>,
    pub oldest_snapshot: Option<(Moment, i64)>,
    pub snapshot_due_since: Option<Duration>,
    /// The WAL must keep the entries from this index on.
    pub needed_index: u64,
    pub failures: u64,
    pub segment_bytes: u64,
    /// The last failure that is not resolved.
    pub error: Option<String>,
    /// The last ticket of `Uploader::request_snapshot` that was served, with its error.
    pub served: (u64, Option<String>),
}

impl Status {
    /// The value of `quorate_backup_behind_seconds`. Never 0 unless the member knows.
    pub fn behind_seconds(&self, now: Duration) -> u64 {
        match self.complete_until {
            Some(until) => now.saturating_sub(until).as_secs(),
            None => now.as_secs().max(1),
        }
    }
}

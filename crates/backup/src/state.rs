//! `member/backup.json`: what a data directory remembers of its backup. etcd ignores the file.
//!
//! Members recognize their history by comparing it with their WAL. This file covers what the WAL cannot tell: that a
//! history has disappeared, that it is the member's although the WAL was purged, and where a restore came from.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use world::{DynDisk, OpenMode};

use crate::HistoryName;

const VERSION: u32 = 1;

/// A Raft index in a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    pub history: String,
    pub index: u64,
}

impl Bookmark {
    pub fn new(history: HistoryName, index: u64) -> Bookmark {
        let history = history.to_string();
        Bookmark { history, index }
    }

    pub fn name(&self) -> Option<HistoryName> {
        HistoryName::parse(&self.history)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    version: u32,
    /// The target that holds `verified`.
    pub target: String,
    /// The last index at which the history matched this member's WAL.
    pub verified: Option<Bookmark>,
    pub restored_from: Option<Bookmark>,
    /// `Target::parameters` of `target`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub parameters: String,
    /// `restored_from` is where a surviving member's data ended, so no operator has chosen to discard later writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovered: bool,
    /// The lag counts from this time after a restart, in milliseconds since 1970: the last time at which `target` was
    /// known to have every write, or the member's start if it does not know one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_until: Option<u64>,
    /// Another member has had a backup while this one had none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_expected: bool,
}

impl Default for State {
    fn default() -> State {
        State {
            version: VERSION,
            target: String::new(),
            verified: None,
            restored_from: None,
            parameters: String::new(),
            is_recovered: false,
            complete_until: None,
            is_expected: false,
        }
    }
}

impl State {
    pub fn restored_from(origin: Bookmark) -> State {
        State {
            restored_from: Some(origin),
            ..State::default()
        }
    }

    pub fn path(member_dir: &Path) -> PathBuf {
        member_dir.join("backup.json")
    }

    /// # Errors
    /// The file exists, but cannot be read.
    pub fn load(disk: &DynDisk, member_dir: &Path) -> io::Result<State> {
        let file = match disk.open(&State::path(member_dir), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(State::default()),
            opened => opened?,
        };
        let mut bytes = vec![0; file.len()?.min(1 << 16) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let state: State = serde_json::from_slice(&bytes)?;
        match state.version {
            VERSION => Ok(state),
            later => Err(io::Error::other(format!("version {later} is from a later release"))),
        }
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    /// Writing, syncing or renaming the file failed.
    pub fn save(&self, disk: &DynDisk, member_dir: &Path) -> io::Result<()> {
        let path = State::path(member_dir);
        let temporary = path.with_extension("tmp");
        let file = disk.open(&temporary, OpenMode::CreateIfMissing(0o600))?;
        file.set_len(0)?;
        file.write_at(&serde_json::to_vec(self)?, 0)?;
        file.sync_data()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(member_dir)
    }
}

//! The output: a file that rotates and follows logrotate, a pipe, or stdout. It never keeps part of a line.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};
use telemetry::log::{self, Rotation, field};

#[derive(Debug)]
pub(crate) struct WriteError {
    /// Complete lines that were written before the failure.
    pub lines: u64,
    pub cause: io::Error,
}

pub(crate) struct Output {
    /// `None` for stdout.
    path: Option<PathBuf>,
    rotation: Rotation,
    file: File,
    /// The output ends within a line, which could not be removed.
    is_torn: bool,
}

/// Returns the file, and whether it ends within a line, as after a crash.
fn open(path: &Path) -> io::Result<(File, bool)> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    // With read access, a named pipe opens without a reader, and keeps its data while the reader restarts.
    let file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
    let (metadata, mut last) = (file.metadata()?, *b"\n");
    if metadata.is_file() && metadata.len() > 0 {
        file.read_at(&mut last, metadata.len() - 1)?;
    }
    Ok((file, last != *b"\n"))
}

/// The length of the complete lines at the start of `text`.
fn complete_len(text: &[u8]) -> usize {
    text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1)
}

fn is_mounted_alone(file: &File) -> bool {
    let status = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::empty());
    status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        && file.metadata().is_ok_and(|file| file.is_file())
}

impl Drop for Output {
    fn drop(&mut self) {
        let is_pipe = self.path.is_some() && self.file.metadata().is_ok_and(|file| file.file_type().is_fifo());
        if let Ok(unread @ 1..) = rustix::io::ioctl_fionread(&self.file)
            && is_pipe
        {
            let text = "the audit log's pipe holds unread records, which are lost unless a reader has it open";
            log::warn(text, &[field("bytes", unread)]);
        }
    }
}

impl Output {
    pub(crate) fn open(name: &str, rotation: Rotation) -> io::Result<Output> {
        let path = (!["stdout", "-", "/dev/stdout"].contains(&name)).then(|| PathBuf::from(name));
        let (file, is_torn) = match &path {
            Some(path) => open(path)?,
            None => (io::stdout().as_fd().try_clone_to_owned()?.into(), false),
        };
        if path.is_some() && is_mounted_alone(&file) {
            let text = "the audit log is mounted as a single file, so rotated files are outside that mount; mount its \
                        directory instead";
            log::warn(text, &[field("path", name)]);
        }
        Ok(Output {
            path,
            rotation,
            file,
            is_torn,
        })
    }

    pub(crate) fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        let mut done = 0;
        while done < lines.len() {
            if let Err(cause) = self.write_some(lines, &mut done) {
                let lines = lines[..done].iter().filter(|byte| **byte == b'\n').count() as u64;
                return Err(WriteError { lines, cause });
            }
        }
        Ok(())
    }

    /// Writes the lines from `done` on that fit the current file, and advances `done`.
    fn write_some(&mut self, lines: &[u8], done: &mut usize) -> io::Result<()> {
        let rest = &lines[*done..];
        let len = self.make_room(rest)?;
        if self.is_torn {
            self.file.write_all(b"\n")?;
            self.is_torn = false;
        }
        let mut written = 0;
        while written < len {
            match self.file.write(&rest[written..len]) {
                Ok(0) => return Err(self.fail(&rest[..written], done, io::ErrorKind::WriteZero.into())),
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.fail(&rest[..written], done, error)),
            }
        }
        // If the file was deleted during the write, the lines are lost with it, so they are written again.
        let is_deleted =
            self.path.is_some() && self.file.metadata().is_ok_and(|file| file.is_file() && file.nlink() == 0);
        if !is_deleted || self.follow().is_ok_and(|is_new| !is_new) {
            *done += len;
        }
        Ok(())
    }

    fn fail(&mut self, written: &[u8], done: &mut usize, error: io::Error) -> io::Error {
        let complete = complete_len(written);
        *done += complete;
        let torn = (written.len() - complete) as u64;
        if torn > 0 {
            let truncate = |file: std::fs::Metadata| self.file.set_len(file.len().saturating_sub(torn));
            self.is_torn = self.path.is_none() || self.file.metadata().and_then(truncate).is_err();
        }
        error
    }

    /// Opens the path again if the open file was renamed, replaced or deleted. Returns whether it did.
    fn follow(&mut self) -> io::Result<bool> {
        let Some(path) = &self.path else { return Ok(false) };
        let own = self.file.metadata()?;
        let is_moved = !std::fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (own.dev(), own.ino()));
        if is_moved {
            (self.file, self.is_torn) = open(path)?;
        }
        Ok(is_moved)
    }

    /// Rotates a full file. Returns how much of `lines` belongs in the current one: at least a line.
    fn make_room(&mut self, lines: &[u8]) -> io::Result<usize> {
        self.follow()?;
        let file = self.file.metadata()?;
        let Some(path) = self.path.as_ref().filter(|_| file.is_file()) else {
            return Ok(lines.len());
        };
        let fitting = |room: u64| complete_len(&lines[..lines.len().min(room as usize)]);
        match fitting(self.rotation.max_bytes().saturating_sub(file.len())) {
            0 if file.len() > 0 => {
                // Growing without a limit could fill the WAL's disk.
                let explain = |error| io::Error::other(format!("cannot rotate the full file: {error}"));
                // A symbolic link stays, and keeps leading to the current file.
                self.rotation.rotate(&path.canonicalize()?).map_err(explain)?;
                self.make_room(lines)
            }
            0 => Ok(lines.iter().position(|byte| *byte == b'\n').map_or(lines.len(), |end| end + 1)),
            len => Ok(len),
        }
    }
}

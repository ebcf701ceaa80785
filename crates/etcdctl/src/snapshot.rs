//! `snapshot save`, which downloads a member's database to a file. `snapshot restore` and `snapshot status` call
//! etcdutl's library.

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::{Code, Status};
use bytes::Bytes;
use client::Client;
use compat::cobra::Values;
use compat::zap::{Level, field};
use compat::{errno, output, sizes};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use crate::endpoint::took;
use crate::exit::{ERROR, Exit, INTERRUPTED, say};
use crate::progress::Progress;
use crate::settings::{Settings, environment};
use crate::signals::{ENDINGS, any_of};
use crate::{Context, Run, lines, print};

/// The stream, and so the file, ends with the SHA-256 of all preceding bytes.
const HASH_BYTES: usize = 32;
/// The length of the queues to the writing and the hashing thread. A chunk usually has 32 KiB.
const WAITING: usize = 256;
/// The file is synced after each this many bytes.
const STRIDE: usize = 8 << 20;

pub const SAVE: Run = |context| Box::pin(save(context));

async fn save(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "snapshot save expects one argument <filename>")?;
    let path = PathBuf::from(&context.arguments[0]);
    let settings = Settings::read(&mut context, &[])?;
    let endpoints = &settings.endpoints;
    if endpoints.len() > 1 {
        let text = format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        );
        return Err(failed(text));
    }
    let limit = context.flags.given("command-timeout").then_some(settings.command_timeout);
    let file = Part::create(&path)?;
    let unfinished = file.goal.is_some().then(|| file.path.clone());
    // Check now: after the rename, the path names another file.
    let say = if is_stdout(&path) { output::to_stderr } else { print::out };
    tokio::select! {
        saved = download(settings, file, limit, &path, say) => saved,
        signal = any_of(ENDINGS) => {
            if let Some(unfinished) = unfinished {
                let _ = std::fs::remove_file(unfinished);
            }
            output::end_by(signal.as_raw_value());
            Err(Exit::silent(ERROR))
        }
    }
}

/// Whether `path` is stdout. Messages then go to stderr, so that they do not corrupt the snapshot.
fn is_stdout(path: &Path) -> bool {
    let same = |path: &Path| std::fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    same(path).is_some_and(|place| same(Path::new("/dev/stdout")) == Some(place))
}

async fn download(
    settings: Settings,
    file: Part,
    limit: Option<Duration>,
    path: &Path,
    say: fn(&[u8]),
) -> Result<(), Exit> {
    let begun = Instant::now();
    let patience = settings.command_timeout;
    let endpoint = settings.endpoints.first().cloned().unwrap_or_default();
    let session = settings.connect().await?;
    // The download may have no timeout, but an unreachable member must not block a backup job forever.
    tokio::time::timeout(patience, session.client.connect())
        .await
        .map_err(|_| out_of_time())??;
    info("fetching snapshot", &[field("endpoint", &endpoint)]);
    let (file, size, version) = fetch(&session.client, file, limit).await?;
    file.finish()?;
    let fields = [
        field("endpoint", &endpoint),
        field("size", sizes::text(size)),
        field("took", took(begun.elapsed())),
        field("etcd-version", &version),
    ];
    info("fetched snapshot", &fields);
    let path = path.display().to_string();
    info("saved", &[field("path", &path)]);
    say(format!("Snapshot saved at {path}\n").as_bytes());
    if !version.is_empty() {
        say(format!("Server version {version}\n").as_bytes());
    }
    Ok(())
}

pub const RESTORE: Run = |context| Box::pin(std::future::ready(at_rest(context, etcdutl::commands::run_restore)));
pub const STATUS: Run = |context| Box::pin(std::future::ready(at_rest(context, etcdutl::commands::run_status)));

fn at_rest(
    mut context: Context,
    run: fn(&[OsString], &Values) -> Result<String, etcdutl::Failure>,
) -> Result<(), Exit> {
    environment(&mut context.flags, &[])?;
    match run(&context.arguments, &context.flags) {
        Ok(text) => {
            print::out(text.as_bytes());
            Ok(())
        }
        Err(failure) => {
            print::complain(&failure.to_stderr(true));
            Err(Exit::silent(failure.status.into()))
        }
    }
}

fn failed(text: impl Into<String>) -> Exit {
    Exit::new(INTERRUPTED, text)
}

fn out_of_time() -> Exit {
    failed("context deadline exceeded")
}

fn info(message: &str, fields: &[compat::zap::Field<'_>]) {
    lines::log(Level::Info, "", line!(), message, fields);
}

/// Downloads the snapshot. Writing and hashing each have a thread, because each takes about as long as the download.
/// Returns the file, its size in bytes and the server's storage version.
async fn fetch(client: &Client, file: Part, limit: Option<Duration>) -> Result<(Part, u64, String), Exit> {
    let (to_disk, for_disk) = mpsc::channel(WAITING);
    let (to_hash, for_hash) = mpsc::channel(WAITING);
    let writing = tokio::task::spawn_blocking(move || file.fill(for_disk));
    let hashing = tokio::task::spawn_blocking(move || ends_with_its_hash(for_hash));
    let receiving = receive(client, [to_disk, to_hash]);
    let received = match limit {
        Some(limit) => tokio::time::timeout(limit, receiving).await.unwrap_or_else(|_| Err(out_of_time())),
        None => receiving.await,
    };
    let ended = |error: tokio::task::JoinError| failed(error.to_string());
    // A write error comes first, because it also ends the download.
    let file = writing.await.map_err(ended)??;
    let (size, version) = received?;
    if !hashing.await.map_err(ended)? {
        return Err(failed(
            "the downloaded snapshot is corrupt: its sha256 does not match the one that the server sent; save it \
             again",
        ));
    }
    Ok((file, size, version))
}

/// Sends each chunk to both channels, and stops early if one is closed. Returns the size in bytes and the server's
/// storage version.
async fn receive(client: &Client, takers: [mpsc::Sender<Bytes>; 2]) -> Result<(u64, String), Exit> {
    // Unlike other commands, this one prints etcd's errors with their gRPC code.
    let status = |error: Status| match error.code {
        Code::DeadlineExceeded => failed(say(&error)),
        _ => failed(error.to_string()),
    };
    let mut pieces = client.snapshot().await.map_err(status)?;
    let mut progress = Progress::new();
    let (mut size, mut version) = (0, String::new());
    while let Some(piece) = pieces.message().await.map_err(status)? {
        size += piece.blob.len() as u64;
        for taker in &takers {
            if taker.send(piece.blob.clone()).await.is_err() {
                return Ok((size, version));
            }
        }
        if !piece.version.is_empty() {
            version = piece.version;
        }
        progress.show(|| format!("{} of {}", sizes::text(size), sizes::text(size + piece.remaining_bytes)));
    }
    Ok((size, version))
}

/// Whether the stream ends with the SHA-256 of all preceding bytes.
fn ends_with_its_hash(mut pieces: mpsc::Receiver<Bytes>) -> bool {
    let mut hash = Sha256::new();
    // The last `HASH_BYTES` so far are held back, because they are the checksum if the stream ends here.
    let mut tail: Vec<u8> = Vec::new();
    while let Some(piece) = pieces.blocking_recv() {
        let known = (tail.len() + piece.len()).saturating_sub(HASH_BYTES);
        let (from_tail, from_piece) = (known.min(tail.len()), known.saturating_sub(tail.len()));
        hash.update(&tail[..from_tail]);
        hash.update(&piece[..from_piece]);
        tail.drain(..from_tail);
        tail.extend_from_slice(&piece[from_piece..]);
    }
    tail.len() == HASH_BYTES && hash.finalize()[..] == tail[..]
}

/// A file that has the suffix `.part` until it is complete. A destination that is not a regular file, such as a pipe or
/// a device, is written directly.
struct Part {
    path: PathBuf,
    /// The name that the file gets when it is complete; `None` if it is written directly.
    goal: Option<PathBuf>,
    file: Option<File>,
}

impl Part {
    fn create(goal: &Path) -> Result<Part, Exit> {
        use std::os::unix::fs::OpenOptionsExt as _;
        let open = |path: PathBuf, goal: Option<PathBuf>, how: &mut OpenOptions| match how.write(true).open(&path) {
            Ok(file) => Ok(Part {
                path,
                goal,
                file: Some(file),
            }),
            Err(error) => {
                let why = errno::at_path("open", &path, &error);
                Err(failed(format!("could not open {} ({why})", path.display())))
            }
        };
        if std::fs::metadata(goal).is_ok_and(|found| !found.is_file()) {
            return open(goal.to_owned(), None, &mut File::options());
        }
        // Replace the target of a symbolic link, not the link.
        let is_link = std::fs::symlink_metadata(goal).is_ok_and(|found| found.is_symlink());
        let goal = Some(goal)
            .filter(|_| is_link)
            .and_then(|goal| goal.canonicalize().ok())
            .unwrap_or_else(|| goal.to_owned());
        let path = PathBuf::from([goal.as_os_str(), OsStr::new(".part")].into_iter().collect::<OsString>());
        open(path, Some(goal), File::options().create(true).truncate(true).mode(0o600))
    }

    /// Writes all chunks, and syncs periodically: a single sync at the end would take as long as the download.
    fn fill(mut self, mut pieces: mpsc::Receiver<Bytes>) -> Result<Part, Exit> {
        let mut unsynced = 0;
        while let Some(piece) = pieces.blocking_recv() {
            let Some(file) = &mut self.file else { break };
            let mut written = file.write_all(&piece);
            unsynced += piece.len();
            if unsynced >= STRIDE {
                unsynced = 0;
                written = written.and_then(|()| sync(file));
            }
            written.map_err(|error| failed(errno::at_path("write", &self.path, &error)))?;
        }
        Ok(self)
    }

    /// Syncs the file, renames it, and syncs its directory, so that it survives a power loss.
    fn finish(mut self) -> Result<(), Exit> {
        if let Some(file) = &self.file {
            sync(file).map_err(|error| failed(errno::at_path("sync", &self.path, &error)))?;
        }
        if let Some(goal) = &self.goal {
            std::fs::rename(&self.path, goal).map_err(|error| {
                let why = errno::reason(&error);
                failed(format!("could not rename {} to {} ({why})", self.path.display(), goal.display()))
            })?;
            let folder = goal
                .parent()
                .filter(|folder| !folder.as_os_str().is_empty())
                .unwrap_or(Path::new("."));
            let synced = File::open(folder).and_then(|folder| folder.sync_all());
            synced.map_err(|error| failed(errno::at_path("sync", folder, &error)))?;
        }
        self.file = None;
        Ok(())
    }
}

/// Writes a file atomically, with mode 0600.
pub fn write_file(path: &Path, content: &[u8]) -> Result<(), Exit> {
    let mut part = Part::create(path)?;
    let written = part.file.as_mut().map_or(Ok(()), |file| file.write_all(content));
    written.map_err(|error| failed(errno::at_path("write", &part.path, &error)))?;
    part.finish()
}

/// Calls fsync, and ignores the EINVAL that a pipe returns.
fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

impl Drop for Part {
    /// Removes an incomplete file.
    fn drop(&mut self) {
        if self.file.take().is_some() && self.goal.is_some() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_found_however_the_pieces_fall() {
        let content = [7; 100];
        let whole = [&content[..], &Sha256::digest(content)].concat();
        let checked = |bytes: &[u8], piece: usize| {
            let (sender, receiver) = mpsc::channel(WAITING);
            bytes
                .chunks(piece)
                .for_each(|piece| sender.try_send(Bytes::copy_from_slice(piece)).unwrap());
            drop(sender);
            ends_with_its_hash(receiver)
        };
        for piece in [1, 31, 32, 33, 64, 131, 132] {
            assert!(checked(&whole, piece), "in pieces of {piece}");
            assert!(!checked(&whole[1..], piece), "in pieces of {piece}");
        }
        assert!(!checked(b"too short", 4));
    }
}

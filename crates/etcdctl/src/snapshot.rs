//! `snapshot save`, which downloads a member's database to a file. `snapshot restore` and `snapshot status` call
//! etcdutl's library.

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::SnapshotResponse;
use api::{Code, SnapshotWarning, Status};
use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use client::Client;
use compat::cobra::Values;
use compat::zap::{Level, field};
use compat::{errno, output, sizes};
use etcdutl::Progress;
use prost::Message as _;
use tokio::sync::mpsc;

use crate::endpoint::duration_text;
use crate::exit::{ERROR, Exit, INTERRUPTED, error_text};
use crate::settings::{Settings, apply_environment};
use crate::signals::{TERMINATION_SIGNALS, any_of};
use crate::{Context, Run, lines, print};

/// The stream, and so the file, ends with the SHA-256 of all preceding bytes.
const HASH_BYTES: usize = 32;
/// The length of the queues to the writing and the hashing thread. A chunk usually has 32 KiB.
const MAX_QUEUED_CHUNKS: usize = 256;
/// The file is synced after each this many bytes.
const SYNC_INTERVAL_BYTES: usize = 8 << 20;

pub(crate) const SAVE: Run = |context| Box::pin(save(context));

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
    let download_timeout = context.flags.given("command-timeout").then_some(settings.command_timeout);
    let file = PartFile::create(&path)?;
    let unfinished = file.final_path.is_some().then(|| file.path.clone());
    // Check now: after the rename, the path names another file.
    let report = if is_stdout(&path) { output::to_stderr } else { print::out };
    tokio::select! {
        saved = download(settings, file, download_timeout, &path, report) => saved,
        signal = any_of(TERMINATION_SIGNALS) => {
            if let Some(unfinished) = unfinished {
                let _ = std::fs::remove_file(unfinished);
            }
            output::exit_with_signal(signal.as_raw_value());
            Err(Exit::silent(ERROR))
        }
    }
}

/// Whether `path` is stdout. Messages then go to stderr, so that they do not corrupt the snapshot.
fn is_stdout(path: &Path) -> bool {
    let inode_of = |path: &Path| std::fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    inode_of(path).is_some_and(|inode| inode_of(Path::new("/dev/stdout")) == Some(inode))
}

/// A member that has restarted without a quorum holds its connections, so the timeout alone explains nothing.
fn never_responded() -> Exit {
    let mut exit = timed_out();
    exit.message += "\nThe member has not responded. It may be down, or have no quorum: etcdctl doctor shows which";
    exit
}

async fn download(
    settings: Settings,
    file: PartFile,
    download_timeout: Option<Duration>,
    path: &Path,
    report: fn(&[u8]),
) -> Result<(), Exit> {
    let started = Instant::now();
    let connect_timeout = settings.command_timeout;
    let endpoint = settings.endpoints.first().cloned().unwrap_or_default();
    let session = settings.connect().await?;
    // The download may have no timeout, but an unreachable member must not block a backup job forever.
    tokio::time::timeout(connect_timeout, session.client.connect())
        .await
        .map_err(|_| never_responded())??;
    info("fetching snapshot", &[field("endpoint", &endpoint)]);
    let (file, size, version) = fetch(&session.client, file, download_timeout).await?;
    file.finish()?;
    let fields = [
        field("endpoint", &endpoint),
        field("size", sizes::text(size)),
        field("took", duration_text(started.elapsed())),
        field("etcd-version", &version),
    ];
    info("fetched snapshot", &fields);
    let path = path.display().to_string();
    info("saved", &[field("path", &path)]);
    report(format!("Snapshot saved at {path}\n").as_bytes());
    if !version.is_empty() {
        report(format!("Server version {version}\n").as_bytes());
    }
    Ok(())
}

pub(crate) const RESTORE: Run = |context| Box::pin(std::future::ready(run_etcdutl(context, etcdutl::run_restore)));
pub(crate) const STATUS: Run = |context| Box::pin(std::future::ready(run_etcdutl(context, etcdutl::run_status)));

fn run_etcdutl(
    mut context: Context,
    run: fn(&[OsString], &Values) -> Result<String, etcdutl::Failure>,
) -> Result<(), Exit> {
    apply_environment(&mut context.flags, &[])?;
    match run(&context.arguments, &context.flags) {
        Ok(text) => {
            print::out(text.as_bytes());
            Ok(())
        }
        Err(failure) => {
            print::to_stderr(&failure.to_stderr(true));
            Err(Exit::silent(failure.status.into()))
        }
    }
}

fn failed(text: impl Into<String>) -> Exit {
    Exit::new(INTERRUPTED, text)
}

fn timed_out() -> Exit {
    failed("context deadline exceeded")
}

fn info(message: &str, fields: &[compat::zap::Field<'_>]) {
    lines::log(Level::Info, "", line!(), message, fields);
}

/// Downloads the snapshot. Writing and hashing each have a thread, because each takes about as long as the download.
/// Returns the file, its size in bytes and the server's storage version.
async fn fetch(
    client: &Client,
    file: PartFile,
    download_timeout: Option<Duration>,
) -> Result<(PartFile, u64, String), Exit> {
    let (to_disk, for_disk) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let (to_hash, for_hash) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let writing = tokio::task::spawn_blocking(move || file.write_chunks(for_disk));
    let hashing = tokio::task::spawn_blocking(move || ends_with_its_hash(for_hash));
    let receiving = receive(client, [to_disk, to_hash]);
    let received = match download_timeout {
        Some(download_timeout) => tokio::time::timeout(download_timeout, receiving)
            .await
            .unwrap_or_else(|_| Err(timed_out())),
        None => receiving.await,
    };
    let join_failed = |error: tokio::task::JoinError| failed(error.to_string());
    // A write error comes first, because it also ends the download.
    let file = writing.await.map_err(join_failed)??;
    let (size, version) = received?;
    if !hashing.await.map_err(join_failed)? {
        return Err(failed(
            "the downloaded snapshot is corrupt: its sha256 does not match the one that the server sent; save it \
             again",
        ));
    }
    Ok((file, size, version))
}

/// Sends each chunk to both channels, and stops early if one is closed. Returns the size in bytes and the server's
/// storage version.
async fn receive(client: &Client, senders: [mpsc::Sender<Bytes>; 2]) -> Result<(u64, String), Exit> {
    // Unlike other commands, this one prints etcd's errors with their gRPC code.
    let status = |error: Status| match error.code {
        Code::DeadlineExceeded => failed(error_text(&error)),
        _ => failed(error.to_string()),
    };
    let mut chunks = client.snapshot().await.map_err(status)?;
    let mut progress = Progress::default();
    let (mut size, mut version) = (0, String::new());
    while let Some(message) = chunks.bytes().await.map_err(status)? {
        let undecodable = |error| failed(format!("failed to decode a message: {error}"));
        let warning = SnapshotWarning::decode(message.clone()).map_err(undecodable)?.text;
        if !warning.is_empty() {
            lines::log(Level::Warn, "", line!(), &warning, &[]);
        }
        let chunk = SnapshotResponse::decode(message).map_err(undecodable)?;
        size += chunk.blob.len() as u64;
        for sender in &senders {
            if sender.send(chunk.blob.clone()).await.is_err() {
                return Ok((size, version));
            }
        }
        if !chunk.version.is_empty() {
            version = chunk.version;
        }
        progress.show(|| format!("{} of {}", sizes::text(size), sizes::text(size + chunk.remaining_bytes)));
    }
    Ok((size, version))
}

/// Whether the stream ends with the SHA-256 of all preceding bytes.
fn ends_with_its_hash(mut chunks: mpsc::Receiver<Bytes>) -> bool {
    let mut hash = digest::Context::new(&SHA256);
    // The last `HASH_BYTES` so far are held back, because they are the checksum if the stream ends here.
    let mut tail: Vec<u8> = Vec::new();
    while let Some(chunk) = chunks.blocking_recv() {
        let hashable = (tail.len() + chunk.len()).saturating_sub(HASH_BYTES);
        let (from_tail, from_chunk) = (hashable.min(tail.len()), hashable.saturating_sub(tail.len()));
        hash.update(&tail[..from_tail]);
        hash.update(&chunk[..from_chunk]);
        tail.drain(..from_tail);
        tail.extend_from_slice(&chunk[from_chunk..]);
    }
    tail.len() == HASH_BYTES && hash.finish().as_ref() == tail
}

/// A file that has the suffix `.part` until it is complete. A destination that is not a regular file, such as a pipe or
/// a device, is written directly.
struct PartFile {
    path: PathBuf,
    /// The name that the file gets when it is complete; `None` if it is written directly.
    final_path: Option<PathBuf>,
    file: Option<File>,
}

impl PartFile {
    fn create(final_path: &Path) -> Result<PartFile, Exit> {
        use std::os::unix::fs::OpenOptionsExt as _;
        let open = |path: PathBuf, final_path: Option<PathBuf>, options: &mut OpenOptions| match options
            .write(true)
            .open(&path)
        {
            Ok(file) => Ok(PartFile {
                path,
                final_path,
                file: Some(file),
            }),
            Err(error) => {
                let reason = errno::at_path("open", &path, &error);
                Err(failed(format!("could not open {} ({reason})", path.display())))
            }
        };
        if std::fs::metadata(final_path).is_ok_and(|found| !found.is_file()) {
            return open(final_path.to_owned(), None, &mut File::options());
        }
        // Replace the target of a symbolic link, not the link.
        let is_link = std::fs::symlink_metadata(final_path).is_ok_and(|found| found.is_symlink());
        let final_path = match final_path.canonicalize() {
            Ok(target) if is_link => target,
            _ => final_path.to_owned(),
        };
        let path = PathBuf::from([final_path.as_os_str(), OsStr::new(".part")].into_iter().collect::<OsString>());
        open(path, Some(final_path), File::options().create(true).truncate(true).mode(0o600))
    }

    /// Writes all chunks, and syncs periodically: a single sync at the end would take as long as the download.
    fn write_chunks(mut self, mut chunks: mpsc::Receiver<Bytes>) -> Result<PartFile, Exit> {
        let mut unsynced = 0;
        while let Some(chunk) = chunks.blocking_recv() {
            let Some(file) = &mut self.file else { break };
            let mut written = file.write_all(&chunk);
            unsynced += chunk.len();
            if unsynced >= SYNC_INTERVAL_BYTES {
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
        if let Some(final_path) = &self.final_path {
            std::fs::rename(&self.path, final_path).map_err(|error| {
                let reason = errno::reason(&error);
                failed(format!(
                    "could not rename {} to {} ({reason})",
                    self.path.display(),
                    final_path.display()
                ))
            })?;
            let dir = final_path
                .parent()
                .filter(|dir| !dir.as_os_str().is_empty())
                .unwrap_or(Path::new("."));
            let synced = File::open(dir).and_then(|dir| dir.sync_all());
            synced.map_err(|error| failed(errno::at_path("sync", dir, &error)))?;
        }
        self.file = None;
        Ok(())
    }
}

/// Writes a file atomically, with mode 0600.
pub(crate) fn write_file(path: &Path, content: &[u8]) -> Result<(), Exit> {
    let mut part = PartFile::create(path)?;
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

impl Drop for PartFile {
    /// Removes an incomplete file.
    fn drop(&mut self) {
        if self.file.take().is_some() && self.final_path.is_some() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_verified_for_any_chunk_size() {
        let content = [7; 100];
        let snapshot = [&content[..], digest::digest(&SHA256, &content).as_ref()].concat();
        let checked = |bytes: &[u8], chunk: usize| {
            let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
            bytes
                .chunks(chunk)
                .for_each(|chunk| sender.try_send(Bytes::copy_from_slice(chunk)).unwrap());
            drop(sender);
            ends_with_its_hash(receiver)
        };
        for chunk in [1, 31, 32, 33, 64, 131, 132] {
            assert!(checked(&snapshot, chunk), "in chunks of {chunk}");
            assert!(!checked(&snapshot[1..], chunk), "in chunks of {chunk}");
        }
        assert!(!checked(b"too short", 4));
    }
}

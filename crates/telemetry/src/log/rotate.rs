//! Log rotation by size (`--enable-log-rotation`). File names and rules are those of lumberjack, the Go library that
//! etcd uses, because logrotate scripts and log collectors depend on them.
//!
//! A full file is renamed to `NAME-2006-01-02T15-04-05.000.EXT`. Old files are compressed and deleted in the
//! background.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use compat::zap;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Deserialize;

/// The length of `2006-01-02T15-04-05.000`.
const STAMP_LEN: usize = 23;

/// `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// The maximum file size in MiB. 0 means 100.
    maxsize: u32,
    /// Days to keep old files. 0 means no limit.
    maxage: u32,
    /// The number of old files to keep. 0 means no limit.
    maxbackups: usize,
    /// Uses local time instead of UTC in file names.
    localtime: bool,
    /// Compresses old files with gzip.
    compress: bool,
}

impl Rotation {
    /// Parses the JSON configuration. Field names are case-insensitive.
    ///
    /// # Errors
    /// The text is not a JSON object, or a value has the wrong type.
    pub fn parse(json: &str) -> serde_json::Result<Rotation> {
        let fields: serde_json::Map<String, serde_json::Value> = serde_json::from_str(json)?;
        let lower = fields.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
        serde_json::from_value(serde_json::Value::Object(lower))
    }

    /// As [`Rotation::parse`], but rejects the unknown fields that it and etcd ignore.
    ///
    /// # Errors
    /// As [`Rotation::parse`], or a field is unknown.
    pub fn parse_strict(json: &str) -> serde_json::Result<Rotation> {
        const NAMES: &[&str] = &["maxsize", "maxage", "maxbackups", "localtime", "compress"];
        let fields: serde_json::Map<String, serde_json::Value> = serde_json::from_str(json)?;
        match fields.keys().find(|name| !NAMES.contains(&&*name.to_lowercase())) {
            Some(name) => Err(serde::de::Error::unknown_field(name, NAMES)),
            None => Rotation::parse(json),
        }
    }

    /// Replaces a full file with an empty one of the same mode and owner, then deletes and compresses old ones in the
    /// background.
    ///
    /// # Errors
    /// The file cannot be renamed, copied or recreated.
    pub fn rotate(self, path: &Path) -> io::Result<()> {
        let mut now = SystemTime::now();
        // Names differ by milliseconds, and one batch of lines can fill several files.
        while ["", ".gz"]
            .iter()
            .any(|end| with_suffix(&backup_path(path, now, self.localtime), end).exists())
        {
            now += Duration::from_millis(1);
        }
        let (full, old) = (std::fs::metadata(path)?, backup_path(path, now, self.localtime));
        match std::fs::rename(path, &old) {
            // The file is a mount point and cannot be renamed, so copy and truncate it.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                let mut copy = create_like(&old, &full)?;
                let copied = io::copy(&mut File::open(path)?, &mut copy).and_then(|_| copy.sync_all());
                copied.inspect_err(|_| _ = std::fs::remove_file(&old))?;
                OpenOptions::new().write(true).open(path)?.set_len(0)?;
            }
            renamed => renamed.and_then(|()| create_like(path, &full).map(drop))?,
        }
        let path = path.to_owned();
        // Best effort: the next rotation retries whatever fails now.
        let _ = std::thread::Builder::new()
            .name("log-rotation".to_owned())
            .spawn(move || clean_up(&path, self, now));
        Ok(())
    }

    /// The size at which a file is full.
    pub fn max_bytes(&self) -> u64 {
        let megabytes = if self.maxsize == 0 { 100 } else { self.maxsize };
        u64::from(megabytes) << 20
    }
}

/// The current file, open for appending.
pub(super) struct RotatingFile {
    path: PathBuf,
    rotation: Rotation,
    max_bytes: u64,
    file: File,
    len: u64,
}

impl RotatingFile {
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<RotatingFile> {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        Ok(RotatingFile {
            path: path.to_owned(),
            max_bytes: rotation.max_bytes(),
            rotation,
            len: file.metadata()?.len(),
            file,
        })
    }

    /// Appends a line, and rotates first if the line would exceed the size limit.
    pub(crate) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.len > 0 && self.len + line.len() as u64 > self.max_bytes {
            self.rotation.rotate(&self.path)?;
            self.file = append_to(&self.path)?;
            self.len = 0;
        }
        self.file.write_all(line)?;
        self.len += line.len() as u64;
        Ok(())
    }
}

pub(super) fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

fn create_like(path: &Path, template: &std::fs::Metadata) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // Only root can set the owner, and only a member of a group can set that group. Some file systems have no modes.
    let _ = fchown(&file, Some(template.uid()), Some(template.gid()))
        .or_else(|_| fchown(&file, None, Some(template.gid())));
    let _ = file.set_permissions(template.permissions());
    Ok(file)
}

/// The parts of a rotated file's name before and after the timestamp.
fn name_parts(path: &Path) -> (String, String) {
    let text = |part: Option<&OsStr>| part.map_or_else(String::new, |part| part.to_string_lossy().into_owned());
    let extension = path
        .extension()
        .map_or_else(String::new, |end| format!(".{}", end.to_string_lossy()));
    (format!("{}-", text(path.file_stem())), extension)
}

fn stamp(now: SystemTime, local: bool) -> String {
    let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
    let mut text = String::new();
    zap::timestamp(now, if local { world::local_offset_seconds(seconds) } else { 0 }, &mut text);
    text.truncate(STAMP_LEN);
    text.replace(':', "-")
}

fn backup_path(path: &Path, now: SystemTime, local: bool) -> PathBuf {
    let (prefix, extension) = name_parts(path);
    path.with_file_name(format!("{prefix}{}{extension}", stamp(now, local)))
}

/// The rotated files of `path` with their timestamps, newest first.
fn old_files(path: &Path) -> Vec<(String, PathBuf)> {
    let (prefix, extension) = name_parts(path);
    let directory = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut found: Vec<(String, PathBuf)> = entries
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let stamp = name
                .strip_suffix(".gz")
                .unwrap_or(&name)
                .strip_prefix(&prefix)?
                .strip_suffix(&extension)?;
            (stamp.len() == STAMP_LEN && stamp.as_bytes()[10] == b'T').then(|| (stamp.to_owned(), entry.path()))
        })
        .collect();
    found.sort_unstable_by(|a, b| b.cmp(a));
    found
}

/// Deletes rotated files beyond `maxbackups` or `maxage`, and compresses the rest if `compress` is set.
fn clean_up(path: &Path, rotation: Rotation, now: SystemTime) {
    // Two threads that compress the same file can delete both the file and its archive.
    static ONE_AT_A_TIME: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    let max_backups = if rotation.maxbackups == 0 {
        usize::MAX
    } else {
        rotation.maxbackups
    };
    let age = Duration::from_secs(24 * 3600) * rotation.maxage;
    let oldest = now
        .checked_sub(age)
        .filter(|_| rotation.maxage > 0)
        .map(|oldest| stamp(oldest, rotation.localtime));
    for (index, (stamp, file)) in old_files(path).into_iter().enumerate() {
        let expired = oldest.as_ref().is_some_and(|oldest| stamp < *oldest);
        let _ = if index >= max_backups || expired {
            std::fs::remove_file(&file)
        } else if rotation.compress && file.extension() != Some(OsStr::new("gz")) {
            compress(&file)
        } else {
            Ok(())
        };
    }
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn compress(file: &Path) -> io::Result<()> {
    let gz_path = with_suffix(file, ".gz");
    let archive = create_like(&gz_path, &std::fs::metadata(file)?)?;
    let mut writer = GzEncoder::new(archive, Compression::default());
    let copied = io::copy(&mut File::open(file)?, &mut writer).and_then(|_| writer.finish()?.sync_all());
    // After a failure, delete the partial archive and keep the original.
    std::fs::remove_file(if copied.is_ok() { file } else { &gz_path })?;
    copied
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn a_missing_directory_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("var/etcd/x.log");
        RotatingFile::open(&path, Rotation::default()).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn the_next_file_has_the_mode_of_the_full_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        std::fs::write(&path, "full").unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o664)).unwrap();
        Rotation::default().rotate(&path).unwrap();
        let next = path.metadata().unwrap();
        assert_eq!((next.len(), next.mode() & 0o777), (0, 0o664));
    }

    #[test]
    fn a_full_file_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        let mut file = RotatingFile::open(&path, Rotation::default()).unwrap();
        assert_eq!(file.max_bytes, 100 << 20);
        file.max_bytes = 10;
        for line in ["first\n", "second\n", "a line longer than a file\n", "last\n"] {
            file.write(line.as_bytes()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "last\n");
        let old: Vec<String> = old_files(&path)
            .iter()
            .map(|(_, file)| std::fs::read_to_string(file).unwrap())
            .collect();
        assert_eq!(old, ["a line longer than a file\n", "second\n", "first\n"]);
        // Existing content counts toward the limit.
        assert_eq!(RotatingFile::open(&path, Rotation::default()).unwrap().len, 5);
    }

    #[test]
    fn old_files_are_compressed_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.log");
        let now = SystemTime::now();
        let hours = |count: u64| now - Duration::from_secs(3600 * count);
        for age in [1, 2, 3, 30] {
            std::fs::write(backup_path(&path, hours(age), false), format!("{age}")).unwrap();
        }
        std::fs::write(dir.path().join("x-other.log"), "not ours").unwrap();
        let rotation = Rotation {
            maxage: 1,
            compress: true,
            ..Rotation::default()
        };
        clean_up(&path, rotation, now);
        assert_eq!(old_files(&path).len(), 3, "one was older than a day");
        clean_up(&path, Rotation { maxbackups: 2, ..rotation }, now);
        let remaining = old_files(&path);
        assert_eq!(remaining.len(), 2);
        let mut text = String::new();
        flate2::read::GzDecoder::new(File::open(&remaining[0].1).unwrap())
            .read_to_string(&mut text)
            .unwrap();
        assert_eq!(text, "1");
        assert!(dir.path().join("x-other.log").exists());
    }
}

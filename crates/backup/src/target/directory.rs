//! The `file://` target: a directory, usually on a network share.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use url::Url;

use super::{Item, Store, Upload};

/// A backup holds all of a cluster's data, so only its owner may read it.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;
/// The suffix of a file until it is complete. Listings omit such files.
const UNFINISHED: &str = ".unfinished";
/// An unfinished file that has not changed for this long belongs to a writer that died.
const STALE_AGE: Duration = Duration::from_secs(24 * 3600);
/// A larger write first removes stale unfinished files, which may be just as large.
const MIN_SWEEP_BYTES: u64 = 16 << 20;

pub(crate) struct DirectoryStore {
    root: PathBuf,
}

impl DirectoryStore {
    pub(crate) fn new(url: &Url) -> Result<DirectoryStore, String> {
        let root = url.to_file_path().map_err(|()| "the URL is not a local file path".to_owned())?;
        Ok(DirectoryStore { root })
    }

    /// The entries of a directory. Empty if it does not exist.
    fn entries(&self, path: &Path) -> io::Result<Vec<fs::DirEntry>> {
        match fs::read_dir(path) {
            Ok(entries) => entries.collect::<io::Result<_>>().map_err(|error| with_path(path, &error)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(with_path(path, &error)),
        }
    }
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

impl Store for DirectoryStore {
    fn create_folder(&self, dir: &str) -> io::Result<()> {
        let dir = self.root.join(dir);
        match DirBuilder::new().mode(DIR_MODE).create(&dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(with_path(&dir, &error)),
            _ => sync(&self.root),
        }
    }

    fn remove_folder(&self, dir: &str) -> io::Result<()> {
        let dir = self.root.join(dir);
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(with_path(&dir, &error)),
            _ => Ok(()),
        }
    }

    /// A missing root may be a share that is not mounted. So it is an error, and nothing creates it.
    fn folders(&self) -> io::Result<Vec<String>> {
        if !self.root.try_exists().map_err(|error| with_path(&self.root, &error))? {
            let text = "the directory does not exist: mount its share, or create it for a new backup";
            return Err(with_path(&self.root, &io::Error::new(ErrorKind::NotFound, text)));
        }
        let entries = self.entries(&self.root)?;
        let dirs = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        Ok(dirs.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    fn list(&self, dir: &str, after: &str) -> io::Result<Vec<Item>> {
        let dir = self.root.join(dir);
        let mut items = Vec::new();
        for entry in self.entries(&dir)? {
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name.as_str() <= after || name.ends_with(UNFINISHED) {
                continue;
            }
            match entry.metadata() {
                Ok(found) => items.push(Item { name, size: found.len() }),
                // Removed meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(with_path(&entry.path(), &error)),
            }
        }
        Ok(items)
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        let path = self.root.join(path);
        let file = File::open(&path).map_err(|error| with_path(&path, &error))?;
        Ok(Box::new(file))
    }

    fn write(&self, path: &str, size: u64) -> io::Result<Box<dyn Upload>> {
        let path = self.root.join(path);
        let dir = path.parent().unwrap_or(&self.root).to_owned();
        if size > MIN_SWEEP_BYTES {
            sweep(&self.entries(&dir)?);
        }
        // Another member may be writing the same object, and in a container every member has process ID 1.
        let mut unfinished = path.clone().into_os_string();
        unfinished.push(format!(".{:x}{UNFINISHED}", RandomState::new().hash_one(())));
        let unfinished = PathBuf::from(unfinished);
        let opened = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(FILE_MODE)
            .open(&unfinished);
        let file = opened
            .inspect_err(|_| _ = fs::remove_dir(&dir))
            .map_err(|error| with_path(&unfinished, &error))?;
        Ok(Box::new(FileUpload {
            file,
            unfinished,
            path,
            dir,
            is_done: false,
        }))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.root.join(path);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(with_path(&path, &error)),
            _ => {
                // Removes the directory if that was its last file.
                let _ = path.parent().map(fs::remove_dir);
                Ok(())
            }
        }
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(|error| with_path(dir, &error))
}

struct FileUpload {
    file: File,
    unfinished: PathBuf,
    path: PathBuf,
    dir: PathBuf,
    is_done: bool,
}

impl Write for FileUpload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).map_err(|error| with_path(&self.unfinished, &error))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for FileUpload {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        self.file.sync_all().map_err(|error| with_path(&self.unfinished, &error))?;
        fs::rename(&self.unfinished, &self.path).map_err(|error| with_path(&self.path, &error))?;
        self.is_done = true;
        sync(&self.dir)
    }
}

impl Drop for FileUpload {
    fn drop(&mut self) {
        if !self.is_done {
            // If this fails, `sweep` removes the file later.
            let _ = fs::remove_file(&self.unfinished);
            // A history's first write has failed if that leaves the directory empty, and the retry makes another.
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

/// Removes the unfinished files of writers that were killed.
fn sweep(entries: &[fs::DirEntry]) {
    for entry in entries {
        let is_stale = entry.file_name().to_string_lossy().ends_with(UNFINISHED)
            && entry
                .metadata()
                .and_then(|found| found.modified())
                .is_ok_and(|changed| changed.elapsed().is_ok_and(|age| age > STALE_AGE));
        if is_stale {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Target;

    #[test]
    fn files_appear_atomically() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::open(&format!("file://{}/new/below", temp.path().display())).unwrap();
        assert!(
            target.dirs().is_err() && target.put("a/1", b"one").is_err(),
            "nothing creates the root"
        );
        fs::create_dir_all(temp.path().join("new/below")).unwrap();
        assert_eq!((target.dirs().unwrap().len(), target.list("a", "").unwrap().len()), (0, 0));
        drop(target.write("b/1", 0).unwrap());
        target.put("a/2", b"two").unwrap();
        target.put("a/1", b"one").unwrap();
        let mut abandoned = target.write("a/3", 0).unwrap();
        abandoned.write_all(b"thr").unwrap();
        let names = |after| {
            target
                .list("a", after)
                .unwrap()
                .into_iter()
                .map(|item| item.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (names(""), names("1")),
            (vec!["1".to_owned(), "2".to_owned()], vec!["2".to_owned()])
        );
        drop(abandoned);
        assert_eq!(fs::read_dir(temp.path().join("new/below/a")).unwrap().count(), 2);
        let mut read = String::new();
        target.read("a/2").unwrap().read_to_string(&mut read).unwrap();
        assert_eq!(read, "two");
        assert!(target.read("a/3").is_err_and(|error| error.to_string().contains("new/below/a/3")));
        for name in ["a/1", "a/2", "a/2"] {
            target.remove(name).unwrap();
        }
        assert_eq!(target.dirs().unwrap().len(), 0);
    }

    #[test]
    fn a_large_upload_removes_only_old_unfinished_files() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::open(&format!("file://{}", temp.path().display())).unwrap();
        target.put("a/1", b"one").unwrap();
        let [object, stale, recent] = ["1".to_owned(), format!("2{UNFINISHED}"), format!("3{UNFINISHED}")]
            .map(|name| temp.path().join("a").join(name));
        fs::write(&recent, "").unwrap();
        let long_ago = std::time::SystemTime::now() - 2 * STALE_AGE;
        for path in [&object, &stale] {
            File::create(path).unwrap().set_modified(long_ago).unwrap();
        }
        drop(target.write("a/4", MIN_SWEEP_BYTES + 1).unwrap());
        assert_eq!([object, stale, recent].map(|path| path.exists()), [true, false, true]);
    }

    #[test]
    fn a_deleted_history_leaves_no_partial_upload() {
        let temp = tempfile::tempdir().unwrap();
        let target = Target::open(&format!("file://{}", temp.path().display())).unwrap();
        let name = "0000000000000001-20261218T080000Z";
        target.put(&format!("{name}/1"), b"one").unwrap();
        fs::write(temp.path().join(format!("{name}/2{UNFINISHED}")), "secret").unwrap();
        crate::History::list_all(&target).unwrap()[0].delete(&target).unwrap();
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);
    }

    #[test]
    fn invalid_urls_show_the_expected_form() {
        for invalid in ["/var/backups", "file://host/path", "ftp://host/path", "file"] {
            let error = Target::open(invalid).unwrap_err();
            assert!(error.starts_with(invalid) && error.contains("file:///path"), "{error}");
        }
    }
}

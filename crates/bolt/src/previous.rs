//! Shows a database as of the commit before its last, without changing the file.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use world::{DirEntry, Disk, DiskFile, DynDisk, Map, OpenMode};

use crate::meta::TAGGED_BYTES;
use crate::open::find_metas;

/// A read-only disk on which both meta pages of the database at `path` are its older one. A copy of the file from there
/// is the reverted database. `None` unless the file has two valid meta pages.
pub fn previous_commit(disk: &DynDisk, path: &Path) -> Option<DynDisk> {
    let file = disk.open(path, OpenMode::Read).ok()?;
    let older = find_metas(path, &*file, file.len().ok()?, disk.page_size()).ok()?.older?;
    let pages = [0, 1].map(|page| {
        let mut bytes = [0; TAGGED_BYTES];
        older.encode(page, &mut bytes);
        (page * u64::from(older.page_size), bytes)
    });
    Some(Arc::new(RevertedDisk {
        disk: disk.clone(),
        path: path.to_owned(),
        pages,
    }))
}

/// The offset and the content of each meta page.
type MetaPages = [(u64, [u8; TAGGED_BYTES]); 2];

struct RevertedDisk {
    disk: DynDisk,
    path: PathBuf,
    pages: MetaPages,
}

/// Its map is the original's, because no reader takes the meta pages from there.
struct RevertedFile {
    file: Box<dyn DiskFile>,
    pages: MetaPages,
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for RevertedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        if mode != OpenMode::Read {
            return read_only();
        }
        let (file, pages) = (self.disk.open(path, mode)?, self.pages);
        Ok(if path == self.path {
            Box::new(RevertedFile { file, pages })
        } else {
            file
        })
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.list(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn page_size(&self) -> usize {
        self.disk.page_size()
    }

    fn create_dir(&self, _: &Path, _: u32) -> io::Result<()> {
        read_only()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove_file(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove_dir_all(&self, _: &Path) -> io::Result<()> {
        read_only()
    }
}

impl DiskFile for RevertedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.file.read_at(buf, offset)?;
        for (start, bytes) in &self.pages {
            for at in offset.max(*start)..(offset + read as u64).min(start + TAGGED_BYTES as u64) {
                buf[(at - offset) as usize] = bytes[(at - start) as usize];
            }
        }
        Ok(read)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn try_flock(&self, exclusive: bool) -> io::Result<bool> {
        self.file.try_flock(exclusive)
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Map>> {
        self.file.map(len)
    }

    fn unreadable_offset(&self) -> Option<u64> {
        self.file.unreadable_offset()
    }

    fn path(&self) -> &Path {
        self.file.path()
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        read_only()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }

    fn write_back(&self) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn settle(&self) -> io::Result<()> {
        read_only()
    }

    fn try_lock_ofd(&self) -> io::Result<bool> {
        read_only()
    }
}

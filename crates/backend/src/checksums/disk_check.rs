//! Verifies the database as the device has it. Other reads go through the page cache, which can hide a corrupt sector.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use world::DynDisk;

use super::Findings;
use crate::{Backend, ReadView};

const STEP_BYTES: u64 = 4 << 20;

/// Compares each used page of one commit with the device, and verifies the cached pages. It evicts nothing, because the
/// cache may hold the only intact copy. Like a snapshot, it pins the pages of its commit.
pub struct DiskCheck {
    disk: DynDisk,
    path: PathBuf,
    view: ReadView,
    findings: Arc<Findings>,
    findings_before: u64,
    free: Vec<Range<u64>>,
    offset: u64,
}

impl DiskCheck {
    /// It reads the whole database, as does the last step.
    ///
    /// # Errors
    /// The database is damaged, or has no checksums.
    pub fn begin(backend: &Backend, disk: &DynDisk, path: &Path) -> io::Result<DiskCheck> {
        if let Some(error) = backend.read_error() {
            return Err(io::Error::other(error));
        }
        let view = backend.view().committed();
        let checks = view.checks().ok_or_else(|| io::Error::other("the database has no checksums"))?;
        let findings = checks.damage.clone();
        let findings_before = findings.count();
        let (_, free) = view.verify_and_find_free().map_err(io::Error::other)?;
        Ok(DiskCheck {
            disk: disk.clone(),
            path: path.to_owned(),
            // Commits keep overwriting the two meta pages.
            offset: 2 * view.base().page_size() as u64,
            view,
            findings,
            findings_before,
            free,
        })
    }

    /// Returns true once the check has passed, which sets [`Backend::is_damage_disproved`].
    ///
    /// # Errors
    /// The check has failed, and must be dropped.
    pub fn step(&mut self) -> io::Result<bool> {
        if let Some(run) = self.free_run_at(self.offset) {
            self.offset = run.end;
        }
        if self.offset < self.view.image_size() {
            return self.compare_next().map(|()| false);
        }
        // A page that was evicted after the first verification equals the device even if it is corrupt.
        self.view.verify().map_err(io::Error::other)?;
        if !self.findings.disprove(self.findings_before) {
            return Err(io::Error::other(
                "a read has failed during the check, or an entry could not be applied",
            ));
        }
        Ok(true)
    }

    fn free_run_at(&self, offset: u64) -> Option<Range<u64>> {
        let next = self.free.get(self.free.partition_point(|run| run.end <= offset))?;
        next.contains(&offset).then(|| next.clone())
    }

    fn compare_next(&mut self) -> io::Result<()> {
        let page_size = self.view.base().page_size();
        let end = self.view.image_size().min(self.offset + STEP_BYTES.max(page_size as u64));
        // A defragmentation may have truncated free pages at the end of the file.
        let end = self.free_run_at(end - 1).map_or(end, |run| run.start);
        let stored = self.disk.read_uncached(&self.path, self.offset..end)?;
        let mut cached = vec![0; stored.len()];
        self.view.base().read_image(self.offset, &mut cached)?;
        for (stored, cached) in stored.chunks(page_size).zip(cached.chunks(page_size)) {
            if stored != cached && self.free_run_at(self.offset).is_none() {
                let problem = format!("the disk differs from the page cache in the page at byte {}", self.offset);
                return Err(io::Error::other(problem));
            }
            self.offset += page_size as u64;
        }
        Ok(())
    }
}

//! Verifies the database as the device has it. Other reads go through the page cache, which can hide a corrupt sector.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use world::DynDisk;

use super::{Findings, VerifiedImage};
use crate::Backend;

/// Compares each used page of one commit with the device, and verifies the cached pages. It evicts nothing, because the
/// cache may hold the only intact copy. Like a snapshot, it pins the pages of its commit.
pub struct DiskCheck {
    disk: DynDisk,
    path: PathBuf,
    image: VerifiedImage,
    findings: Arc<Findings>,
    findings_before: u64,
    offset: u64,
}

impl DiskCheck {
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
        Ok(DiskCheck {
            disk: disk.clone(),
            path: path.to_owned(),
            offset: 0,
            image: VerifiedImage::new(&view).map_err(io::Error::other)?,
            findings,
            findings_before,
        })
    }

    /// Returns true once the check has passed, which sets [`Backend::is_damage_disproved`].
    ///
    /// # Errors
    /// The check has failed, and must be dropped.
    pub fn step(&mut self) -> io::Result<bool> {
        if self.image.prepare(0).map_err(io::Error::other)?.is_none() {
            return Ok(false);
        }
        if self.offset < self.image.size() {
            return self.compare_next().map(|()| false);
        }
        if !self.findings.disprove(self.findings_before) {
            return Err(io::Error::other(
                "a read has failed during the check, or an entry could not be applied",
            ));
        }
        Ok(true)
    }

    fn compare_next(&mut self) -> io::Result<()> {
        let slice = self.image.slice_at(self.offset).map_err(io::Error::other)?;
        self.offset = slice.end();
        // A defragmentation may have truncated the free pages after the last node.
        let Some(last) = slice.nodes.last() else { return Ok(()) };
        let device = self.disk.read_uncached(&self.path, slice.start..slice.start + last.end as u64)?;
        for node in &slice.nodes {
            let (stored, cached) = (&device[node.clone()], &slice.bytes[node.clone()]);
            if stored != cached {
                let offset = slice.start + node.start as u64;
                return Err(io::Error::other(format!(
                    "the disk differs from the page cache in the page at byte {offset}"
                )));
            }
        }
        Ok(())
    }
}

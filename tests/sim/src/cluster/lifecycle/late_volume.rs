//! A volume with intact data that is mounted only after the process has started.
//!
//! It arrives at the latest just after a peer has first responded, when the process has already judged its disk and
//! chooses its next step. A volume that is later still is a lost disk, which `damage` covers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lifecycle::{Event, Survey};
use world::{DirEntry, Disk, DiskFile, DynDisk, OpenMode, uncounted};

use crate::cluster::disks::copy;
use crate::cluster::incarnation::{Stop, stop};
use crate::cluster::run::Cluster;

/// The host's disk, as its process sees it.
pub(super) struct LateVolume {
    unmounted: DynDisk,
    mounted: DynDisk,
    is_mounted: AtomicBool,
}

impl LateVolume {
    fn is_mounted(&self) -> bool {
        self.is_mounted.load(Ordering::Relaxed)
    }

    fn visible(&self) -> &DynDisk {
        if self.is_mounted() { &self.mounted } else { &self.unmounted }
    }
}

impl Disk for LateVolume {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.visible().open(path, mode)
    }

    fn create_dir(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.visible().create_dir(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.visible().rename(from, to)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.visible().sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.visible().list(path)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.visible().remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.visible().remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.visible().exists(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.visible().free_bytes(path)
    }

    fn page_size(&self) -> usize {
        self.visible().page_size()
    }
}

impl Cluster {
    /// Sometimes hides a starting host's data directory, or only its WAL.
    pub(super) fn draw_late_volume(&mut self, host: usize) -> Option<Arc<LateVolume>> {
        // If all members looked empty, they would rightly form a new cluster.
        let processes = self.hosts.iter().filter_map(|other| other.process.as_ref());
        let late = processes.filter(|process| process.late_volume.is_some()).count();
        let is_allowed =
            late + 2 < self.options.members && self.damaged != Some(host) && self.faults_ended_at.is_none();
        if !is_allowed || !self.rng.one_in(6) {
            return None;
        }
        let target = &self.hosts[host];
        let unmounted = copy(&target.disk);
        unmounted.clear_faults();
        unmounted.set_free_bytes(None);
        let unmounted = unmounted.dyn_disk();
        if !lifecycle::has_log(&unmounted, &target.config).ok()? {
            return None;
        }
        let hidden = if self.rng.one_in(2) {
            target.config.member_dir()
        } else {
            target.config.wal_dir()
        };
        unmounted.remove_dir_all(&hidden).ok()?;
        Some(Arc::new(LateVolume {
            unmounted,
            mounted: target.disk.dyn_disk(),
            is_mounted: AtomicBool::new(false),
        }))
    }

    /// The result of a startup, unless all volumes are mounted.
    pub(super) fn start_without_volume(&mut self, host: usize) -> Result<Option<Event>, Stop> {
        if self.process(host).late_volume.take_if(|volume| volume.is_mounted()).is_some() {
            self.reach("a member started on a volume that was mounted late");
        }
        let Some(volume) = self.process(host).late_volume.clone() else {
            return Ok(None);
        };
        let config = &self.hosts[host].config;
        if uncounted(|| lifecycle::is_empty(&volume.unmounted, config)).map_err(stop)? {
            return Ok(Some(Event::Empty(None)));
        }
        match uncounted(|| lifecycle::open(&volume.unmounted, config, Duration::ZERO, 0)) {
            Ok(_) => Err(stop("it has started without its WAL")),
            Err(error) => Ok(Some(Event::StartFailed(self.process(host).storage.diagnose(&error)))),
        }
    }

    pub(super) fn mount_after(&mut self, host: usize, survey: &Survey) {
        if let Some(volume) = self.process(host).late_volume.clone()
            && (!survey.responses.is_empty() || self.rng.one_in(4))
        {
            volume.is_mounted.store(true, Ordering::Relaxed);
        }
    }
}

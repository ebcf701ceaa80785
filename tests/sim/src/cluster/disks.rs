//! Corruption of data at rest: bit flips and misdirected writes. A member must either refuse to start from such a disk,
//! or recover all of its data. If it refuses, the operator restores the disk's previous content.
//!
//! bbolt's format has no checksum for values, so members detect corrupt ones only by comparing hashes. In the database,
//! only the two meta pages are therefore corrupted, which have a checksum.

use std::path::PathBuf;
use std::time::Duration;

use api::pb::raftpb::{Entry, HardState};
use lifecycle::{Config, OpenError};
use world::sim::{Fate, SimDisk};
use world::{Disk, uncounted};

use super::rng::SimRng;
use super::run::Cluster;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
const PAGE: usize = 4096;
/// The bytes of a meta page that its checksum covers, and the checksum itself.
const META: std::ops::Range<usize> = 16..80;

/// The Raft state that startup recovers from a data directory.
pub(super) struct LogState {
    pub hard_state: HardState,
    /// The index and term of the snapshot that precedes `entries`.
    pub before: (u64, u64),
    pub entries: Vec<Entry>,
}

impl LogState {
    /// Whether nothing of `before` is lost. The commit index may be lower: the leader sends it again, and no
    /// acknowledgement depends on it.
    fn preserves(&self, before: &LogState) -> bool {
        let mut hard_state = self.hard_state;
        if hard_state.commit() <= before.hard_state.commit() {
            hard_state.commit = before.hard_state.commit;
        }
        (hard_state, self.before, &self.entries) == (before.hard_state, before.before, &before.entries)
    }
}

/// Runs startup on a copy, so that `disk` stays unchanged.
pub(super) fn read_log_state(disk: &SimDisk, config: &Config) -> Result<LogState, OpenError> {
    let copy = copy(disk);
    let start = uncounted(|| lifecycle::open(&copy.dyn_disk(), config, Duration::ZERO, 0))?.start;
    Ok(LogState {
        hard_state: start.hard_state,
        before: (start.snapshot.0.0, start.snapshot.1.0),
        entries: start.entries,
    })
}

pub(super) fn copy(disk: &SimDisk) -> SimDisk {
    disk.crash_with(&mut |_| Fate::Kept)
}

impl Cluster {
    /// Cuts the host's power, corrupts one file, and checks what startup would make of it.
    pub(super) fn corrupt_disk(&mut self, host: usize, is_misdirected: bool) {
        if self.hosts[host].incarnation.is_none() {
            return;
        }
        self.hosts[host].power_cut(&mut self.rng);
        self.schedule_restart(host);
        let (disk, config) = (self.hosts[host].disk.clone(), self.hosts[host].config.clone());
        let Ok(before) = read_log_state(&disk, &config) else { return };
        let intact = copy(&disk);
        let corrupted = if is_misdirected {
            misdirect_write(&disk, &config, &mut self.rng)
        } else {
            flip_bit(&disk, &config, &mut self.rng)
        };
        let Some((path, offset)) = corrupted else { return };
        let template = if is_misdirected {
            "loses power, and a write had gone to a wrong place: in its file {}, at {}"
        } else {
            "loses power, and a bit of its disk has flipped: in its file {}, at {}"
        };
        self.trace.mark(self.now, host, template, [path.0 as u64, offset as u64, 0, 0]);
        match read_log_state(&disk, &config) {
            Ok(after) if after.preserves(&before) => {
                self.reach("disk corruption was harmless");
                let segments = wal::segments(&intact.dyn_disk(), &config.wal_dir()).unwrap_or_default();
                if segments.iter().rev().skip(1).any(|old| path.1.ends_with(old.to_string())) {
                    let content = intact.read_file(&path.1).expect("the file was listed");
                    self.hosts[host].latent_corruption.entry(path.1).or_insert(content);
                }
            }
            Ok(after) => self.fail(format!(
                "m{host} starts although {} is corrupt at {offset}, with {} entries and {:?}; expected {} and {:?}",
                path.1.display(),
                after.entries.len(),
                after.hard_state,
                before.entries.len(),
                before.hard_state,
            )),
            Err(_) => {
                self.reach("disk corruption was detected");
                self.hosts[host].disk = intact;
            }
        }
    }

    /// Restores the host's corrupt old WAL segments after a failed startup, and returns whether there were any. Startup
    /// reads old segments only if it must search for its snapshot, so their corruption can surface late.
    pub(super) fn repair_old_segments(&mut self, host: usize) -> bool {
        let host = &mut self.hosts[host];
        if host.latent_corruption.is_empty() || host.is_disk_dead() || host.is_disk_failing() {
            return false;
        }
        host.disk = copy(&host.disk);
        host.heal_disk();
        for (path, content) in std::mem::take(&mut host.latent_corruption) {
            if host.disk.exists(&path).expect("the disk is healthy") {
                host.disk.install_file(&path, &content).expect("the disk is healthy");
            }
        }
        self.reach("corruption of an old WAL segment was detected at a later startup");
        true
    }

    /// Checks that a power cut at this moment would leave a random member's database intact.
    pub(super) fn check_crashed_database(&mut self) {
        let host = self.rng.below(self.hosts.len() as u64) as usize;
        let copy = self.hosts[host].disk.crash(self.rng.next_u64());
        let path = self.hosts[host].config.db_path();
        if self.options.has_damage || !copy.exists(&path).unwrap_or(false) {
            return;
        }
        // Open it as startup does, which re-creates a file whose creation was interrupted.
        let faults = match uncounted(|| bolt::Db::open(&copy.dyn_disk(), &path, bolt::Options::default())) {
            Ok(db) => db.begin_read().check().faults.first().map(ToString::to_string),
            Err(error) => Some(error.to_string()),
        };
        match faults {
            Some(fault) => self.fail(format!("a power loss would corrupt the database of m{host}: {fault}")),
            None => self.reach("a database passed an integrity check"),
        }
    }
}

/// The files in the WAL and snapshot directories that hold data, with their content.
fn files(disk: &SimDisk, config: &Config) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for dir in [config.wal_dir(), config.snap_dir()] {
        let names = disk.list(&dir).unwrap_or_default();
        let paths = names.iter().filter(|entry| !entry.is_dir).map(|entry| dir.join(&entry.name));
        files.extend(paths.filter_map(|path| disk.read_used(&path).ok().map(|content| (path, content))));
    }
    files.retain(|(_, content)| content.iter().any(|byte| *byte != 0));
    files
}

/// The length up to and including the last nonzero byte.
fn used_len(content: &[u8]) -> usize {
    content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The corrupted file's number and path, and the offset in it.
type Corruption = ((usize, PathBuf), usize);

fn flip_bit(disk: &SimDisk, config: &Config, rng: &mut SimRng) -> Option<Corruption> {
    let files = files(disk, config);
    let number = rng.below(files.len().max(1) as u64) as usize;
    let (path, content) = files.get(number)?;
    let offset = if *path == config.db_path() {
        rng.below(2) as usize * PAGE + META.start + rng.below(META.len() as u64) as usize
    } else {
        rng.below(used_len(content) as u64) as usize
    };
    disk.flip_bits(path, offset as u64, 1 << rng.below(8));
    Some(((number, path.clone()), offset))
}

/// Overwrites a sector or page of a WAL segment or snapshot file with one from a random file.
fn misdirect_write(disk: &SimDisk, config: &Config, rng: &mut SimRng) -> Option<Corruption> {
    let files = files(disk, config);
    let from = &files.get(rng.below(files.len().max(1) as u64) as usize)?.1;
    let number = rng.below(files.len() as u64) as usize;
    let (path, content) = files.get(number).filter(|(path, _)| *path != config.db_path())?;
    let len = rng.pick(&[SECTOR, PAGE]);
    let sector = |content: &[u8], rng: &mut SimRng| rng.below(used_len(content).div_ceil(len) as u64) as usize * len;
    let (source, target) = (sector(from, rng), sector(content, rng));
    let written = from.get(source..(source + len).min(from.len()))?;
    // A sector of zeros is indistinguishable from a torn write.
    if written.chunks(SECTOR).any(|sector| sector.iter().all(|byte| *byte == 0)) {
        return None;
    }
    for (at, (old, new)) in content[target..].iter().zip(written).enumerate() {
        if old != new {
            disk.flip_bits(path, (target + at) as u64, old ^ new);
        }
    }
    Some(((number, path.clone()), target))
}

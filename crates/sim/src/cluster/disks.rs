//! Disks that lose what rests on them: a bit flips, or a write goes to a wrong place. Whoever starts from such a
//! disk refuses to, or has all that was there. Then the operator puts back what the disk had.
//!
//! Values in the database have no checksum in bbolt's format: members only notice them when they compare their
//! hashes. So of the database just the two pages are damaged that have one.

use std::path::PathBuf;
use std::time::Duration;

use api::pb::raftpb::{Entry, HardState};
use member::bootstrap::{self, Config, OpenError};
use world::Disk;
use world::recovery::uncounted;
use world::sim::{Fate, SimDisk};

use super::chance::Chance;
use super::run::Cluster;

/// What a disk writes whole.
const SECTOR: usize = 512;
const PAGE: usize = 4096;
/// What the checksum of such a page covers, and the checksum.
const META: std::ops::Range<usize> = 16..80;

/// What a start finds in a log.
pub(super) struct Found {
    pub hard_state: HardState,
    /// Index and term before the first entry.
    pub before: (u64, u64),
    pub entries: Vec<Entry>,
}

impl Found {
    /// Only the commit index may be that of an earlier moment: others tell it again, and nothing is answered for it.
    fn is_as_whole_as(&self, before: &Found) -> bool {
        let mut hard_state = self.hard_state;
        if hard_state.commit() <= before.hard_state.commit() {
            hard_state.commit = before.hard_state.commit;
        }
        (hard_state, self.before, &self.entries) == (before.hard_state, before.before, &before.entries)
    }
}

/// Reads it from a copy: the disk is left as it is.
pub(super) fn found(disk: &SimDisk, config: &Config) -> Result<Found, OpenError> {
    let copy = copy(disk);
    let start = uncounted(|| bootstrap::open(&copy.dyn_disk(), config, Duration::ZERO, 0))?.start;
    Ok(Found {
        hard_state: start.hard_state,
        before: (start.snapshot.0.0, start.snapshot.1.0),
        entries: start.entries,
    })
}

pub(super) fn copy(disk: &SimDisk) -> SimDisk {
    disk.crash_with(&mut |_| Fate::Kept)
}

impl Cluster {
    /// The power goes, and the disk is not what it was.
    pub(super) fn damage(&mut self, host: usize, is_misplaced: bool) {
        if self.hosts[host].life.is_none() {
            return;
        }
        self.hosts[host].power_cut(&mut self.chance);
        self.start_again(host);
        let (disk, config) = (self.hosts[host].disk.clone(), self.hosts[host].config.clone());
        let Ok(before) = found(&disk, &config) else { return };
        let whole = copy(&disk);
        let damaged = if is_misplaced {
            misplace(&disk, &config, &mut self.chance)
        } else {
            rot(&disk, &config, &mut self.chance)
        };
        let Some((path, offset)) = damaged else { return };
        let what = if is_misplaced {
            "loses power, and a write had gone to a wrong place: in its file {}, at {}"
        } else {
            "loses power, and a bit of its disk has flipped: in its file {}, at {}"
        };
        self.trace.mark(self.now, host, what, [path.0 as u64, offset as u64, 0, 0]);
        match found(&disk, &config) {
            Ok(after) if after.is_as_whole_as(&before) => {
                self.reach("damage to a disk did no harm");
                let segments = wal::segments(&whole.dyn_disk(), &config.wal_dir()).unwrap_or_default();
                if segments.iter().rev().skip(1).any(|old| path.1.ends_with(old.to_string())) {
                    let content = whole.read_file(&path.1).expect("it was listed");
                    self.hosts[host].unread_damage.entry(path.1).or_insert(content);
                }
            }
            Ok(after) => self.fail(format!(
                "m{host} starts although {} is damaged at {offset}, with {} entries and {:?}; there were {} and {:?}",
                path.1.display(),
                after.entries.len(),
                after.hard_state,
                before.entries.len(),
                before.hard_state,
            )),
            Err(_) => {
                self.reach("damage to a disk was noticed");
                self.hosts[host].disk = whole;
            }
        }
    }

    /// A start reads the old WAL segments only if it has to search for its snapshot. If one has failed, the operator
    /// puts back the damaged ones. Returns whether there were any.
    pub(super) fn repair_old_segments(&mut self, host: usize) -> bool {
        let host = &mut self.hosts[host];
        if host.unread_damage.is_empty() || host.is_dead() || host.is_sick() {
            return false;
        }
        host.disk = copy(&host.disk);
        host.heal_disk();
        for (path, content) in std::mem::take(&mut host.unread_damage) {
            if host.disk.exists(&path).expect("the disk is healthy") {
                host.disk.install_file(&path, &content).expect("the disk is healthy");
            }
        }
        self.reach("damage to an old WAL segment was noticed at a later start");
        true
    }

    /// What a power cut would leave of a member's database at this moment has to be whole.
    pub(super) fn look_through_a_database(&mut self) {
        let host = self.chance.below(self.hosts.len() as u64) as usize;
        let copy = self.hosts[host].disk.crash(self.chance.number());
        let path = self.hosts[host].config.db_path();
        if !copy.exists(&path).unwrap_or(false) {
            return;
        }
        // As the next start does: it makes a file anew whose making was cut off.
        let faults = match uncounted(|| bolt::Db::open(&copy.dyn_disk(), &path, bolt::Options::default())) {
            Ok(db) => db.begin_read().check().faults.first().map(ToString::to_string),
            Err(error) => Some(error.to_string()),
        };
        match faults {
            Some(fault) => self.fail(format!("a power cut would leave m{host} a damaged database: {fault}")),
            None => self.reach("a database was looked through"),
        }
    }
}

/// The files that rest: of the log and beside it, with their content.
fn files(disk: &SimDisk, config: &Config) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for folder in [config.wal_dir(), config.snap_dir()] {
        let names = disk.list(&folder).unwrap_or_default();
        let paths = names.iter().filter(|entry| !entry.is_dir).map(|entry| folder.join(&entry.name));
        files.extend(paths.filter_map(|path| disk.read_used(&path).ok().map(|content| (path, content))));
    }
    files.retain(|(_, content)| content.iter().any(|byte| *byte != 0));
    files
}

/// Up to the last byte that is not zero.
fn used(content: &[u8]) -> usize {
    content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

type Place = ((usize, PathBuf), usize);

fn rot(disk: &SimDisk, config: &Config, chance: &mut Chance) -> Option<Place> {
    let files = files(disk, config);
    let number = chance.below(files.len().max(1) as u64) as usize;
    let (path, content) = files.get(number)?;
    let offset = if *path == config.db_path() {
        chance.below(2) as usize * PAGE + META.start + chance.below(META.len() as u64) as usize
    } else {
        chance.below(used(content) as u64) as usize
    };
    disk.rot(path, offset as u64, 1 << chance.below(8));
    Some(((number, path.clone()), offset))
}

/// Sectors of some file stand in the log or in a snapshot file.
fn misplace(disk: &SimDisk, config: &Config, chance: &mut Chance) -> Option<Place> {
    let files = files(disk, config);
    let from = &files.get(chance.below(files.len().max(1) as u64) as usize)?.1;
    let number = chance.below(files.len() as u64) as usize;
    let (path, content) = files.get(number).filter(|(path, _)| *path != config.db_path())?;
    let len = chance.pick(&[SECTOR, PAGE]);
    let sector = |content: &[u8], chance: &mut Chance| chance.below(used(content).div_ceil(len) as u64) as usize * len;
    let (source, target) = (sector(from, chance), sector(content, chance));
    let written = from.get(source..(source + len).min(from.len()))?;
    // Zeros are what a power cut leaves, too.
    if written.chunks(SECTOR).any(|sector| sector.iter().all(|byte| *byte == 0)) {
        return None;
    }
    for (at, (old, new)) in content[target..].iter().zip(written).enumerate() {
        if old != new {
            disk.rot(path, (target + at) as u64, old ^ new);
        }
    }
    Some(((number, path.clone()), target))
}

//! The quarantine file, and the directories to which damaged files move (`docs/internals/data-directory.md#quarantine`).
//!
//! A repair records the quarantine, moves files aside, puts new ones in place, and then renames the quarantine file to
//! `damaged/repaired`. Until that rename, a restart repeats it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use world::{DynDisk, OpenMode};

use super::{Evidence, Quarantine};
use crate::files::{Content, Name, SideFile, VERSION};
use crate::owner::Owner;

const ASIDE: &str = "damaged";

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    evidence: String,
    detail: String,
    distrusted: bool,
    unix_seconds: u64,
    /// The cluster ID and the member ID of the data that it condemns, unless the WAL was unreadable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    condemned: Option<(u64, u64)>,
}

/// The files of one member that concern its repair.
#[derive(Clone)]
pub struct RepairFiles {
    pub(crate) disk: DynDisk,
    member_dir: PathBuf,
    pub(crate) wal_dir: PathBuf,
}

impl RepairFiles {
    pub(crate) fn new(disk: &DynDisk, member_dir: &Path, wal_dir: &Path) -> RepairFiles {
        RepairFiles {
            disk: disk.clone(),
            member_dir: member_dir.to_owned(),
            wal_dir: wal_dir.to_owned(),
        }
    }

    fn file(&self, name: Name) -> SideFile {
        SideFile::new(&self.disk, &self.member_dir, name)
    }

    /// Exists while the member is quarantined.
    pub(crate) fn quarantine_path(&self) -> PathBuf {
        self.file(Name::Quarantine).path
    }

    /// Holds the files of the last repair.
    pub(crate) fn aside_dir(&self) -> PathBuf {
        self.member_dir.join(ASIDE)
    }

    fn repaired_path(&self) -> PathBuf {
        self.file(Name::Repaired).path
    }

    fn stored_ids(&self) -> Option<(u64, u64)> {
        Owner::of_wal(&self.disk, &self.wal_dir).map(|owner| (owner.cluster.0, owner.member.0))
    }

    /// A record counts as missing once other data has replaced that which it condemns.
    fn read_quarantine(&self) -> io::Result<Content<Record>> {
        let is_replaced = |named| self.stored_ids().is_some_and(|stored| stored != named);
        Ok(match self.file(Name::Quarantine).read::<Record>()? {
            Content::Valid(record) if record.condemned.is_some_and(is_replaced) => Content::Missing,
            content => content,
        })
    }

    /// The recorded quarantine. An invalid record counts as one that only an operator can end.
    ///
    /// # Errors
    /// From the disk, as for all methods.
    pub fn quarantine(&self) -> io::Result<Option<Quarantine>> {
        let parse = |Record {
                         evidence,
                         detail,
                         distrusted,
                         ..
                     }| {
            let evidence = Evidence::ALL.into_iter().find(|known| known.name() == evidence)?;
            Some(Quarantine {
                evidence,
                detail,
                is_distrusted: distrusted || evidence == Evidence::Hash,
            })
        };
        let invalid = || Quarantine::new(Evidence::Hash, "the quarantine file is invalid");
        Ok(match self.read_quarantine()? {
            Content::Missing => None,
            content => Some(content.valid().and_then(parse).unwrap_or_else(invalid)),
        })
    }

    /// Durably adds a finding to the quarantine, and keeps the time at which that began. `now` is the time since the Unix
    /// epoch.
    pub fn record(&self, quarantine: &Quarantine, now: Duration) -> io::Result<()> {
        self.write(quarantine, self.quarantined_at()?.unwrap_or(now))
    }

    fn quarantined_at(&self) -> io::Result<Option<Duration>> {
        Ok(self
            .read_quarantine()?
            .valid()
            .map(|record| Duration::from_secs(record.unix_seconds)))
    }

    /// Records the quarantine with the time of its repair.
    pub(crate) fn begin_repair(&self, quarantine: &Quarantine, now: Duration) -> io::Result<()> {
        self.write(quarantine, now)
    }

    fn write(&self, found: &Quarantine, at: Duration) -> io::Result<()> {
        let quarantine = self.quarantine()?.into_iter().fold(found.clone(), Quarantine::with);
        let record = Record {
            version: VERSION,
            evidence: quarantine.evidence.name().to_owned(),
            detail: quarantine.detail.clone(),
            distrusted: quarantine.is_distrusted,
            unix_seconds: at.as_secs(),
            condemned: self.stored_ids(),
        };
        self.file(Name::Quarantine).write(&record)
    }

    /// Ends the quarantine without a repair.
    pub(crate) fn release(&self) -> io::Result<()> {
        // A full disk may have kept the quarantine from being recorded.
        if self.disk.exists(&self.quarantine_path())? {
            self.disk.remove_file(&self.quarantine_path())?;
        }
        self.disk.sync_dir(&self.member_dir)
    }

    /// The time of the last repair, since the Unix epoch. An invalid record counts as one of `now`.
    pub fn last_repair(&self, now: Duration) -> io::Result<Option<Duration>> {
        Ok(match self.file(Name::Repaired).read::<Record>()? {
            Content::Missing => None,
            content => Some(content.valid().map_or(now, |record| Duration::from_secs(record.unix_seconds))),
        })
    }

    /// The time from the last repair to the recorded quarantine, or else to `found_at`. So a repeat stays one, however
    /// long the operator takes. A failure to read counts as a repeat.
    pub(crate) fn since_last_repair(&self, found_at: Duration) -> Option<Duration> {
        let since = || -> io::Result<_> {
            let found_at = self.quarantined_at()?.unwrap_or(found_at);
            Ok(self.last_repair(found_at)?.map(|last| found_at.saturating_sub(last)))
        };
        since().unwrap_or(Some(Duration::ZERO))
    }

    /// Whether this member has asked for its own replacement. Only then may it return once its cluster has removed it.
    pub(crate) fn is_replacing(&self) -> bool {
        self.file(Name::Replacing).exists().unwrap_or(false)
    }

    pub(crate) fn mark_replacing(&self) -> io::Result<()> {
        self.create_dir(&self.member_dir)?;
        self.file(Name::Replacing).create()
    }

    pub(crate) fn unmark_replacing(&self) -> io::Result<()> {
        self.file(Name::Replacing).remove()
    }

    fn unverified_path(&self) -> PathBuf {
        backend::unverified_marker(&self.member_dir.join("checksums"))
    }

    /// See [`crate::machine::Status::is_verified`].
    pub fn is_verified(&self) -> bool {
        !self.disk.exists(&self.unverified_path()).unwrap_or(true)
    }

    /// Call it when a majority has this member's hash.
    pub fn mark_verified(&self) -> io::Result<()> {
        self.remove_if_exists(&self.unverified_path())
    }

    pub(crate) fn snap_dir(&self) -> PathBuf {
        self.member_dir.join("snap")
    }

    /// The WAL and the database can each be on a file system of their own, which a rename cannot leave.
    fn aside_dirs(&self) -> [PathBuf; 3] {
        [self.wal_dir.join(ASIDE), self.snap_dir().join(ASIDE), self.aside_dir()]
    }

    /// The size of a file, or of the files in a directory; 0 if that cannot be read.
    pub(crate) fn file_bytes(&self, path: &Path) -> u64 {
        match self.disk.list(path) {
            Ok(entries) => entries.iter().map(|entry| self.file_bytes(&path.join(&entry.name))).sum(),
            Err(_) => self.disk.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0),
        }
    }

    /// What [`RepairFiles::delete_earlier_files`] would free beside the database.
    pub(crate) fn reclaimable_bytes(&self) -> u64 {
        if !self.disk.exists(&self.repaired_path()).unwrap_or(false) {
            return 0;
        }
        self.file_bytes(&self.aside_dir()) + self.file_bytes(&self.snap_dir().join(ASIDE))
    }

    /// Deletes the files of an earlier, completed repair, but not its record.
    pub(crate) fn delete_earlier_files(&self) -> io::Result<()> {
        let repaired = self.repaired_path();
        if !self.disk.exists(&repaired)? {
            return Ok(());
        }
        for dir in self.aside_dirs() {
            if self.disk.exists(&dir)? {
                let paths = self.disk.list(&dir)?.into_iter().map(|entry| dir.join(entry.name));
                paths.filter(|path| *path != repaired).try_for_each(|path| self.remove(&path))?;
            }
        }
        Ok(())
    }

    /// Moves the database and its checksums aside.
    pub(crate) fn set_database_aside(&self) -> io::Result<()> {
        self.make_room()?;
        self.move_aside(&self.member_dir.join("checksums"), &self.aside_dir())?;
        let database = self.snap_dir().join("db");
        match self.move_aside(&database, &self.aside_dir()) {
            Err(error) if is_other_mount(&error) => self.move_aside(&database, &self.snap_dir().join(ASIDE)),
            moved => moved,
        }
    }

    fn set_snap_dir_aside(&self) -> io::Result<()> {
        let snap_dir = self.snap_dir();
        match self.move_aside(&snap_dir, &self.aside_dir()) {
            Err(error) if is_other_mount(&error) => {
                let files = self.disk.list(&snap_dir)?.into_iter().filter(|entry| !entry.is_dir);
                files
                    .map(|entry| snap_dir.join(entry.name))
                    .try_for_each(|path| self.move_aside(&path, &snap_dir.join(ASIDE)))
            }
            moved => moved,
        }
    }

    /// Moves all data aside, after the cluster has replaced this member, and ends the quarantine.
    pub(crate) fn set_everything_aside(&self, quarantine: &Quarantine, now: Duration) -> io::Result<()> {
        // Keeps a part of the WAL from being taken for the whole.
        self.begin_repair(quarantine, now)?;
        self.unmark_replacing()?;
        self.make_room()?;
        if self.disk.exists(&self.wal_dir)? {
            // It may be another file system, and may hold other files.
            for entry in self.disk.list(&self.wal_dir)? {
                if entry.name.ends_with(".wal") || entry.name.ends_with(".wal.broken") {
                    self.move_segment_aside(&entry.name)?;
                }
            }
        }
        for name in ["checksums", "backup.json"] {
            self.move_aside(&self.member_dir.join(name), &self.aside_dir())?;
        }
        self.set_snap_dir_aside()?;
        self.finish_repair()
    }

    pub(crate) fn finish_repair(&self) -> io::Result<()> {
        self.file(Name::Quarantine).rename_to(&self.file(Name::Repaired))
    }

    /// Deletes the files of an earlier, completed repair. Its record goes last.
    fn make_room(&self) -> io::Result<()> {
        self.delete_earlier_files()?;
        self.remove_if_exists(&self.repaired_path())?;
        self.create_dir(&self.aside_dir())
    }

    /// The WAL directory can outlive the record of an earlier repair, and still hold its segments.
    fn move_segment_aside(&self, name: &str) -> io::Result<()> {
        let mut target = self.wal_dir.join(ASIDE).join(name);
        self.create_dir(&self.wal_dir.join(ASIDE))?;
        while self.disk.exists(&target)? {
            target.as_mut_os_string().push(".later");
        }
        self.rename(&self.wal_dir.join(name), &target)
    }

    /// If an interrupted repair has already moved a file of this name, the one at `path` is a later substitute.
    fn move_aside(&self, path: &Path, dir: &Path) -> io::Result<()> {
        let target = dir.join(path.file_name().unwrap_or_default());
        if !self.disk.exists(path)? {
            Ok(())
        } else if self.disk.exists(&target)? {
            self.remove(path)
        } else {
            self.create_dir(dir)?;
            self.rename(path, &target)
        }
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir, 0o700)?;
        self.disk.sync_name(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)?;
        self.disk.sync_name(to)?;
        self.disk.sync_name(from)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path).or_else(|_| self.disk.remove_dir_all(path))?;
        self.disk.sync_name(path)
    }

    fn remove_if_exists(&self, path: &Path) -> io::Result<()> {
        if self.disk.exists(path)? { self.remove(path) } else { Ok(()) }
    }
}

/// Whether a rename has failed because its source is on another file system, or is a mount point.
fn is_other_mount(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::CrossesDevices | io::ErrorKind::ResourceBusy)
}

#[cfg(test)]
mod tests {
    use world::sim::SimDisk;

    use super::*;
    use crate::repair::{REPEAT_WINDOW, is_repeat};

    #[test]
    fn a_later_finding_does_not_end_distrust() {
        let disk = SimDisk::new().dyn_disk();
        disk.create_dir_all(Path::new("/member"), 0o700).unwrap();
        let files = RepairFiles::new(&disk, Path::new("/member"), Path::new("/member/wal"));
        for evidence in [Evidence::Hash, Evidence::Database, Evidence::Hash, Evidence::Database] {
            files.record(&Quarantine::new(evidence, ""), Duration::ZERO).unwrap();
        }
        let recorded = files.quarantine().unwrap().unwrap();
        assert_eq!((recorded.evidence, recorded.is_distrusted), (Evidence::Database, true));
    }

    #[test]
    fn a_repeat_stays_one_until_an_operator_acts() {
        let disk = SimDisk::new().dyn_disk();
        disk.create_dir_all(Path::new("/member"), 0o700).unwrap();
        let files = RepairFiles::new(&disk, Path::new("/member"), Path::new("/member/wal"));
        let found = Quarantine::new(Evidence::Database, "");
        files.set_everything_aside(&found, REPEAT_WINDOW).unwrap();
        assert!(!is_repeat(files.since_last_repair(2 * REPEAT_WINDOW)));
        files.record(&found, REPEAT_WINDOW * 3 / 2).unwrap();
        files.record(&found, 5 * REPEAT_WINDOW).unwrap();
        assert!(is_repeat(files.since_last_repair(5 * REPEAT_WINDOW)));
        disk.remove_dir_all(&files.aside_dir()).unwrap();
        assert_eq!(files.since_last_repair(5 * REPEAT_WINDOW), None);
    }

    #[test]
    fn each_step_of_a_repair_is_durable_when_it_returns() {
        let disk = SimDisk::new();
        let files = RepairFiles::new(&disk.dyn_disk(), Path::new("/member"), Path::new("/member/wal"));
        let found = Quarantine::new(Evidence::Database, "");
        let assert_durable = |step: &str, result: io::Result<()>| {
            result.unwrap();
            assert!(disk.unsynced().is_empty(), "{step}: {:?}", disk.unsynced());
        };
        assert_durable("mark", files.mark_replacing());
        assert_durable("unmark", files.unmark_replacing());
        assert_durable("unverify", SideFile::at(&files.disk, files.unverified_path()).create());
        assert_durable("verify", files.mark_verified());
        assert_durable("record", files.record(&found, Duration::ZERO));
        assert_durable("release", files.release());
        assert_durable("set aside", files.set_everything_aside(&found, Duration::ZERO));
    }
}

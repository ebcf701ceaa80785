//! The lifecycle's actions on a member's files, for both drivers. Each call can block on the disk.

use std::io;
use std::path::Path;
use std::time::Duration;

use api::{ClusterId, MemberId};
use member::Incoming;
use wal::ReceivedDatabase;
use world::DynDisk;

use super::{Damage, Event, Fingerprint, Local, Task};
use crate::bootstrap::assessment::{Overview, has_leftovers};
use crate::bootstrap::salvage::salvage;
use crate::bootstrap::{self, Config, OpenError, Unconfirmed, force, repair};
use crate::decide::Spent;
use crate::repair::{Evidence, Quarantine, RepairFiles};
use crate::succession::LineageFiles;

/// A copy of another member's database, under a temporary name. Dropping it deletes the file.
struct Copy {
    image: Incoming,
    file: ReceivedDatabase,
    is_verified: bool,
}

pub struct Storage {
    disk: DynDisk,
    config: Config,
    files: RepairFiles,
    copy: Option<Copy>,
    /// `--backup-to` without credentials, for the advice.
    backup: Option<String>,
    /// The files that the last startup found. `None` once a member has started, because it changes them.
    judged: Option<Fingerprint>,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl Storage {
    pub fn new(disk: &DynDisk, config: &Config) -> Storage {
        Storage {
            disk: disk.clone(),
            config: config.clone(),
            files: config.repair_files(disk),
            copy: None,
            backup: None,
            judged: None,
        }
    }

    pub fn with_backup(self, backup: Option<String>) -> Storage {
        Storage { backup, ..self }
    }

    /// Call it before each [`super::Action::Start`].
    pub fn begin_start(&mut self) {
        self.judged = Some(self.fingerprint());
    }

    /// Call it with the result of that action.
    pub fn end_start(&mut self, result: &Event) {
        if matches!(result, Event::Started(..)) {
            self.judged = None;
            return;
        }
        // The startup itself may have written to a file. But it may have missed one that has appeared meanwhile.
        let current = self.fingerprint();
        if self.judged.as_ref().is_some_and(|before| before.has_same_paths(&current)) {
            self.judged = Some(current);
        }
    }

    /// Returns the files if they have changed since a startup found them empty or unusable. That ends a repair, so its
    /// copy is dropped.
    pub fn recheck(&mut self) -> Option<Fingerprint> {
        let judged = self.judged.as_ref()?;
        let current = self.fingerprint();
        if current == *judged {
            return None;
        }
        self.copy = None;
        Some(current)
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::take(&self.disk, &self.config)
    }

    /// `unix_time` is the time since the Unix epoch, as for [`Storage::run`].
    pub fn inspect(&self, unix_time: Duration) -> Local {
        let has_segment_room = |free| free >= self.config.wal_options.segment_bytes / 2;
        let has_wal = bootstrap::has_log(&self.disk, &self.config).unwrap_or(false);
        Local {
            free_bytes: self.free_bytes().map_or(0, |free| {
                free.saturating_add(self.files.reclaimable_bytes() + self.leftover_bytes())
            }),
            database_bytes: self.files.file_bytes(&self.config.db_path()),
            has_wal,
            has_wal_room: self.free_bytes_at(&self.config.wal_dir()).is_ok_and(has_segment_room),
            is_disproved: false,
            since_last_repair: self.files.since_last_repair(unix_time),
            is_replacing: self.files.is_replacing(),
            has_verdict: self.lineage_files().is_superseded().unwrap_or(true),
            has_leftovers: !has_wal && has_leftovers(&self.disk, &self.config).unwrap_or(true),
        }
    }

    fn lineage_files(&self) -> LineageFiles {
        LineageFiles::new(&self.disk, &self.config.member_dir())
    }

    /// A start that fails leaves the temporary files of earlier processes, such as an interrupted copy.
    fn leftover_bytes(&self) -> u64 {
        let dir = self.config.snap_dir();
        let files = self.judged.as_ref().and_then(|_| self.disk.list(&dir).ok()).unwrap_or_default();
        let leftovers = files.iter().filter(|file| wal::is_leftover(file));
        leftovers.map(|file| self.files.file_bytes(&dir.join(&file.name))).sum()
    }

    /// Of the file system that has, or will have, the database.
    fn free_bytes(&self) -> io::Result<u64> {
        self.free_bytes_at(&self.config.snap_dir())
    }

    fn free_bytes_at(&self, directory: &Path) -> io::Result<u64> {
        let directory = std::path::absolute(directory)?;
        let existing = directory.ancestors().find(|path| self.disk.exists(path).unwrap_or(false));
        self.disk.free_bytes(existing.unwrap_or(&directory))
    }

    /// The damage that a failed startup shows, if any.
    pub fn diagnose(&self, error: &OpenError) -> Option<Damage> {
        let mut damage = Damage {
            found: error.quarantine()?,
            is_read_error: error.is_read_error(),
            identity: None,
            advice: error.advice()?.to_owned(),
            is_alone: false,
        };
        // If even that fails, the general advice stands.
        if let Ok(overview) = Overview::read(&self.disk, &self.config) {
            damage.advice = overview.next_step(&self.disk, error, self.backup.as_deref());
            damage.is_alone = overview.is_alone();
        }
        if damage.found.evidence == Evidence::Database && bootstrap::has_log(&self.disk, &self.config).ok()? {
            match repair::identify(&self.disk, &self.config) {
                Ok(identity) => damage.identity = Some(identity),
                Err(error) => {
                    damage.found = error.quarantine()?;
                    damage.is_read_error |= error.is_read_error();
                }
            }
        }
        Some(damage)
    }

    pub fn run(&mut self, task: Task, unix_time: Duration) -> Event {
        match task {
            Task::Record(found) => Event::Done(self.files.record(&found, unix_time).map_err(|error| {
                format!(
                    "cannot record the quarantine in {}: {error}",
                    self.files.quarantine_path().display()
                )
            })),
            Task::Release => Event::Done(self.files.release().map_err(text)),
            Task::BeginCopy { offer, is_running } => {
                let begun = self.begin_copy(Incoming::of(&offer.message), offer.token, is_running);
                Event::Room(begun.and_then(|()| self.free_bytes().map_err(text)))
            }
            Task::WriteCopy(part) => {
                let written = self.copy.as_mut().expect("a copy was begun").file.write(&part);
                Event::Room(written.map_err(text).and_then(|()| self.free_bytes().map_err(text)))
            }
            Task::VerifyCopy => {
                let copy = self.copy.as_mut().expect("a copy was begun");
                let verified = repair::verify(&self.disk, &self.config, &copy.image, &mut copy.file);
                copy.is_verified = verified.is_ok();
                Event::Done(verified.map_err(text))
            }
            Task::DropCopy => {
                self.copy = None;
                Event::Done(Ok(()))
            }
            Task::InstallCopy { found, cluster, member } => {
                Event::Done(self.install_copy(&found, cluster, member, unix_time).map_err(text))
            }
            Task::Salvage => Event::Salvaged(salvage(&self.disk, &self.config).map_err(text)),
            Task::MarkReplacing => Event::Done(self.files.mark_replacing().map_err(|error| self.in_member_dir(error))),
            Task::SetAside(found) => {
                // `inspect` has counted their room. If they stay, they only move aside too.
                let _ = wal::snap::remove_leftovers(&self.disk, &self.config.snap_dir());
                let moved = self.files.set_everything_aside(&found, unix_time);
                if moved.is_ok() {
                    self.judged = Some(Fingerprint::default());
                }
                Event::Done(moved.map_err(|error| self.in_member_dir(error)))
            }
            Task::Spend(Spent::Force) => Event::Done(force::record_refused(&self.disk, &self.config).map_err(text)),
            Task::Spend(Spent::Recovery) => {
                Event::Done(self.lineage_files().record_refused().map_err(|error| self.in_member_dir(error)))
            }
            Task::EndVerdict => {
                Event::Done(self.lineage_files().end_verdict().map_err(|error| self.in_member_dir(error)))
            }
            Task::SpendTicket => Event::Done(self.config.ticket_file(&self.disk).remove().map_err(text)),
            Task::DiscardUnconfirmed => {
                let discarded = Unconfirmed::new(&self.disk, &self.config).discard_data();
                Event::Done(discarded.map_err(|error| self.in_member_dir(error)))
            }
        }
    }

    fn in_member_dir(&self, error: io::Error) -> String {
        self.config.disk_error()(error).to_string()
    }

    fn begin_copy(&mut self, image: Incoming, token: u64, is_running: bool) -> Result<(), String> {
        assert!(self.copy.is_none(), "one copy at a time");
        self.files.delete_earlier_files().map_err(text)?;
        if !is_running {
            // An interrupted repair can leave its copy. A running member may be installing one from its leader.
            wal::snap::remove_databases_below(&self.disk, &self.config.snap_dir(), u64::MAX).map_err(text)?;
            wal::snap::remove_leftovers(&self.disk, &self.config.snap_dir()).map_err(text)?;
        }
        let file = ReceivedDatabase::begin(&self.disk, self.config.snap_dir(), image.index().0, token).map_err(text)?;
        self.copy = Some(Copy {
            image,
            file,
            is_verified: false,
        });
        Ok(())
    }

    fn install_copy(
        &mut self,
        found: &Quarantine,
        cluster: ClusterId,
        member: MemberId,
        unix_time: Duration,
    ) -> Result<(), OpenError> {
        let copy = self.copy.take().expect("a copy was begun");
        assert!(copy.is_verified, "only a verified copy is installed");
        // A volume can also be mounted over the files of a running member. One over the database hides the copy too.
        let owner = repair::identify(&self.disk, &self.config)?;
        if (owner.cluster, owner.member) != (cluster, member) {
            return Err(OpenError::Refused(format!(
                "{} now holds the WAL of member {} of cluster {}",
                self.config.wal_dir().display(),
                owner.member,
                owner.cluster
            )));
        }
        repair::install_verified(&self.disk, &self.config, &copy.image, copy.file, found, unix_time)
    }
}

/// Ends a [`super::Action::Checkpoint`]: deletes the unlocked WAL segments, except for the newest `keep` (0 keeps all).
///
/// # Errors
/// A disk operation failed, or a startup would still refuse the WAL.
pub fn drop_obsolete_segments(disk: &DynDisk, wal_dir: &Path, keep: usize) -> Result<(), String> {
    wal::purge(disk, wal_dir, keep).map_err(text)?;
    let names = wal::segments(disk, wal_dir).map_err(text)?;
    match names.windows(2).find(|pair| pair[0].sequence + 1 != pair[1].sequence) {
        Some(pair) => Err(format!("a WAL segment is missing; move {} and the earlier ones aside", pair[0])),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use world::sim::{EIO, Fault, SimDisk};

    use super::*;

    #[test]
    fn a_failure_to_set_the_data_aside_names_the_directory() {
        let disk = SimDisk::new();
        let config = Config::single("m0", "/data".into(), "", "");
        disk.dyn_disk().create_dir_all(&config.member_dir(), 0o700).unwrap();
        disk.fault_at(disk.calls() + 1, Fault::Errno(EIO));
        let task = Task::SetAside(Quarantine::new(Evidence::Wal, "a test"));
        let event = Storage::new(&disk.dyn_disk(), &config).run(task, Duration::ZERO);
        assert!(matches!(&event, Event::Done(Err(text)) if text.contains("/data")), "{event:?}");
    }

    #[test]
    fn no_copy_is_installed_beside_the_wal_of_another_member() {
        let disk = SimDisk::new().dyn_disk();
        let config = Config::single("m0", "/data".into(), "http://m0:2380", "");
        let cluster = bootstrap::open(&disk, &config, Duration::ZERO, 1).unwrap().cluster_id;
        let mut storage = Storage::new(&disk, &config);
        storage.begin_copy(Incoming::new(Default::default()), 1, true).unwrap();
        storage.copy.as_mut().unwrap().is_verified = true;
        let found = Quarantine::new(Evidence::Database, "a test");
        let error = storage.install_copy(&found, cluster, MemberId(1), Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("now holds the WAL of"), "{error}");
    }

    #[test]
    fn a_bad_sector_is_damage_of_the_file_that_holds_it() {
        let config = Config::single("m0", "/data".into(), "http://m0:2380", "");
        let segment = config.wal_dir().join("0000000000000000-0000000000000000.wal");
        for (path, evidence) in [(segment, Evidence::Wal), (config.db_path(), Evidence::Database)] {
            let disk = SimDisk::new();
            let open = || bootstrap::open(&disk.dyn_disk(), &config, Duration::ZERO, 1).map(drop);
            open().unwrap();
            disk.fail_page(&path, 0);
            let error = open().unwrap_err();
            let damage = Storage::new(&disk.dyn_disk(), &config).diagnose(&error);
            let found = damage.map(|damage| (damage.found.evidence, damage.is_read_error));
            assert_eq!(found, Some((evidence, true)), "{error}");
        }
    }

    #[test]
    fn a_repair_uses_the_room_of_the_files_that_a_completed_one_has_set_aside() {
        for is_completed in [true, false] {
            let disk = SimDisk::new();
            let config = Config::single("m0", "/data".into(), "", "");
            let mut storage = Storage::new(&disk.dyn_disk(), &config);
            let earlier = storage.files.aside_dir().join("db");
            disk.install_file(&config.db_path(), &[1; 5000]).unwrap();
            disk.install_file(&earlier, &[1; 5000]).unwrap();
            if is_completed {
                disk.install_file(&earlier.with_file_name("repaired"), b"").unwrap();
            }
            disk.set_free_bytes(Some(100));
            let room = if is_completed { 5100 } else { 100 };
            assert_eq!(storage.inspect(Duration::ZERO).free_bytes, room);
            storage.begin_copy(Incoming::new(Default::default()), 1, true).unwrap();
            assert_eq!(disk.dyn_disk().exists(&earlier).unwrap(), !is_completed);
        }
    }
}

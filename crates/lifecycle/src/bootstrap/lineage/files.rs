//! The side files of a succession: `member/predecessor` in a successor, and `member/superseded` in a stopped old member.

use std::io;
use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId, Term};
use serde::{Deserialize, Serialize};
use world::{DynDisk, OpenMode};

use super::{Lineage, Predecessor, Rivals, VERSION};
use crate::bootstrap::assessment::shell_word;
use crate::bootstrap::{Config, OpenError};
use crate::removal::Address;

const LINEAGE: &str = "predecessor";
/// The lineage has this name until the member's first start. A rename needs no room on the disk.
const UNSTARTED: &str = "predecessor.new";
/// Exists once a first start has found a leader in the old cluster. In version 1, it is empty.
const REFUSED: &str = "predecessor.refused";
const SUPERSEDED: &str = "superseded";
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Superseded {
    version: u32,
    /// The voter that was recovered.
    member: u64,
    peer_url: String,
}

/// The files of one member that concern a succession.
#[derive(Clone)]
pub struct LineageFiles {
    disk: DynDisk,
    member_dir: PathBuf,
}

impl LineageFiles {
    pub fn new(disk: &DynDisk, member_dir: &Path) -> LineageFiles {
        LineageFiles {
            disk: disk.clone(),
            member_dir: member_dir.to_owned(),
        }
    }

    /// Call it before the data directory is opened. Returns the members that the driver must check for a leader.
    ///
    /// # Errors
    /// `Removed` if this member has stopped for a successor. A supervisor restarts it, and it would otherwise serve
    /// whenever that successor is unreachable.
    pub fn before_start(&self, config: &Config) -> Result<Option<Rivals>, OpenError> {
        let failed = config.disk_error();
        let exists = |name| self.disk.exists(&self.member_dir.join(name)).map_err(failed);
        let (is_superseded, is_unstarted) = (exists(SUPERSEDED)?, exists(UNSTARTED)?);
        if !(is_superseded || is_unstarted || exists(LINEAGE)?) {
            return Ok(None);
        }
        let has_data =
            self.disk.exists(&config.db_path()).map_err(failed)? || wal::exists(&self.disk, &config.wal_dir())?;
        if !has_data {
            // The same flags give a new member the IDs of the one that these files describe.
            for name in [REFUSED, SUPERSEDED, UNSTARTED, LINEAGE] {
                self.remove(name).map_err(failed)?;
            }
            return Ok(None);
        }
        if is_superseded && !config.force_new_cluster {
            return Err(OpenError::Removed(self.describe_refusal()));
        }
        if !is_unstarted || config.others_given_up {
            return Ok(None);
        }
        if exists(REFUSED)? {
            return Err(OpenError::Refused(format!(
                "this data directory is the result of etcdutl recover, and an earlier start found that the old cluster \
                 still has a leader. If that cluster is now down for good, run `{}`, and start again",
                self.retry_command()
            )));
        }
        let lineage = self.lineage().map_err(|error| {
            OpenError::Refused(format!(
                "{error}, so this recovered member cannot check that its old cluster is down. Make sure that no old \
                 member can start, run `{}`, and start it again",
                self.removal_command(UNSTARTED)
            ))
        })?;
        let Some(lineage) = lineage else { return Ok(None) };
        Ok(lineage.predecessors.into_iter().next().map(|latest| Rivals {
            cluster: latest.cluster.map(ClusterId),
            successor: Some(MemberId(lineage.member)),
            members: latest.abandoned,
        }))
    }

    /// Call it once the data directory is open. From now on this member may hold the only copy of a write, so old
    /// members never keep it from starting again.
    ///
    /// # Errors
    /// From the disk, as for all methods below.
    pub fn mark_started(&self) -> io::Result<()> {
        if self.disk.exists(&self.member_dir.join(UNSTARTED))? {
            self.rename(UNSTARTED, LINEAGE)?;
            self.remove(REFUSED)?;
        }
        Ok(())
    }

    /// Call it if the rivals have a leader. A supervisor would otherwise retry until they have none for a moment, and
    /// this member would then stop them.
    pub fn record_refused(&self) -> io::Result<()> {
        self.write(REFUSED, &[])
    }

    /// Allows another attempt after [`LineageFiles::record_refused`].
    pub fn retry_command(&self) -> String {
        self.removal_command(REFUSED)
    }

    pub(crate) fn is_superseded(&self) -> io::Result<bool> {
        self.disk.exists(&self.member_dir.join(SUPERSEDED))
    }

    /// An invalid file is an error too.
    pub fn lineage(&self) -> io::Result<Option<Lineage>> {
        for name in [UNSTARTED, LINEAGE] {
            if let Some(bytes) = self.read(name)? {
                let text = format!("{} is corrupt, or of a later release", self.member_dir.join(name).display());
                let lineage =
                    Lineage::decode(&bytes).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, text))?;
                return Ok(Some(lineage));
            }
        }
        Ok(None)
    }

    /// For a new data directory, on which no member can start yet.
    pub fn record_recovered(&self, lineage: &Lineage) -> io::Result<()> {
        self.write(UNSTARTED, &lineage.encode())
    }

    /// The flag may stay set for later starts, which abandon no member.
    pub(crate) fn record_forced(&self, cluster: ClusterId, latest: Predecessor) -> io::Result<()> {
        if !latest.abandoned.is_empty() {
            self.mark_started()?;
            // An unreadable record of an earlier recovery must not prevent this one.
            let earlier = self.lineage().ok().flatten();
            let lineage = Lineage::new(cluster, MemberId(latest.member), latest, earlier.as_slice());
            self.write("predecessor.tmp", &lineage.encode())?;
            self.rename("predecessor.tmp", LINEAGE)?;
        }
        self.remove(SUPERSEDED)
    }

    /// Keeps this member from starting again. The file's existence does that, so it also works if its content is lost.
    ///
    /// A member that is still in its first `term` has never seen an election. It belongs to a new or restored cluster
    /// with the predecessor's flags, and may start once the operator has stopped the successor.
    pub fn record_superseded(&self, (voter, url): &Address, term: Term) -> io::Result<()> {
        if term.0 <= 1 {
            return Ok(());
        }
        let record = Superseded {
            version: VERSION,
            member: voter.0,
            peer_url: url.clone(),
        };
        self.write(SUPERSEDED, &serde_json::to_vec(&record)?)
    }

    /// The next steps for a member that has stopped for a successor.
    pub fn advice(&self) -> String {
        format!(
            "Its data is unchanged, and may hold writes that the recovered cluster lacks. To join that cluster, move its \
             data and WAL directories aside, and add it again (etcdctl member add). Only if the recovery was a mistake: \
             save a snapshot of the recovered cluster, stop all its members, move their data and WAL directories aside, \
             run `{}`, and start this member",
            self.removal_command(SUPERSEDED)
        )
    }

    fn describe_refusal(&self) -> String {
        let bytes = self.read(SUPERSEDED).ok().flatten().unwrap_or_default();
        let successor = match serde_json::from_slice::<Superseded>(&bytes) {
            Ok(it) if it.version == VERSION => format!("member {} at {}", MemberId(it.member), it.peer_url),
            _ => "another member".to_owned(),
        };
        format!(
            "the member has been permanently removed from the cluster: {successor} was recovered without it. {}",
            self.advice()
        )
    }

    fn removal_command(&self, name: &str) -> String {
        let path = self.member_dir.join(name);
        format!("rm -f -- {}", shell_word(path.display()))
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.member_dir.join(name);
        if !self.disk.exists(&path)? {
            return Ok(None);
        }
        let file = self.disk.open(&path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(MAX_FILE_BYTES) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(Some(bytes))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.member_dir.join(name);
        let file = self.disk.open(&path, OpenMode::CreateIfMissing(0o600))?;
        self.disk.sync_name(&path)?;
        file.set_len(0)?;
        file.write_at(bytes, 0)?;
        file.sync_data()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&self.member_dir.join(from), &self.member_dir.join(to))?;
        self.disk.sync_dir(&self.member_dir)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.member_dir.join(name);
        if self.disk.exists(&path)? {
            self.disk.remove_file(&path)?;
            self.disk.sync_dir(&self.member_dir)?;
        }
        Ok(())
    }
}

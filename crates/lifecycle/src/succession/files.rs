//! The side files of a succession: `member/predecessor` in a successor, and `member/superseded` in an old member.

use std::io;
use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId};
use member::Member;
use world::DynDisk;

use super::{Recovery, Rivals, Verdict};
use crate::files::{Content, Name, SideFile};
use crate::lineage::{Lineage, Predecessor};
use crate::owner::Owner;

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

    fn file(&self, name: Name) -> SideFile {
        SideFile::new(&self.disk, &self.member_dir, name)
    }

    /// # Errors
    /// From the disk, as for all methods. An invalid file is an error too.
    pub fn lineage(&self) -> io::Result<Option<Lineage>> {
        for file in [Name::NewPredecessor, Name::Predecessor].map(|name| self.file(name)) {
            match file.read()? {
                Content::Missing => {}
                Content::Valid(lineage) => return Ok(Some(lineage)),
                Content::Empty | Content::Invalid => {
                    let text = format!("{} is corrupt, or of a later release", file.path.display());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
            }
        }
        Ok(None)
    }

    pub(crate) fn recovered(&self, owner: Owner) -> io::Result<Option<Lineage>> {
        Ok(self
            .lineage()?
            .filter(|it| it.describes(owner.cluster, owner.member) && !it.is_forced()))
    }

    /// For a member that has seen no election in its place. After one, it may hold the only copy of a write, so old
    /// members never keep it from starting again.
    pub(crate) fn recovery(&self, owner: Owner, placed: Option<Lineage>) -> io::Result<Option<Recovery>> {
        let lineage = match self.recovered(owner) {
            Ok(stored) => match placed.or(stored) {
                Some(lineage) => lineage,
                None => return Ok(None),
            },
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Ok(Some(Recovery::Unreadable(error.to_string())));
            }
            Err(error) => return Err(error),
        };
        if self.is_refused()? {
            return Ok(Some(Recovery::Refused));
        }
        let recovered_to = lineage.recovered_to;
        // A member that was alone leaves no rival, but the members of the cluster before it would stop for this one.
        // So all that would stop are asked.
        let mut replaced = lineage.of_replaced().predecessors;
        replaced.retain(|it| !it.abandoned.is_empty());
        Ok(replaced.first().map(|latest| {
            Recovery::Of(Rivals {
                cluster: latest.cluster.map(ClusterId),
                former: MemberId(latest.member),
                successor: Some(owner.member),
                recovered_to,
                members: replaced.iter().flat_map(|it| it.abandoned.clone()).collect(),
            })
        }))
    }

    /// The file's existence is the verdict, so it also holds if the content is lost.
    pub(crate) fn verdict(&self, owner: Owner, others: &[Member]) -> io::Result<Option<Verdict>> {
        Ok(match self.file(Name::Superseded).read()? {
            Content::Missing => None,
            content => Verdict::of(content.valid().unwrap_or_default(), owner, others),
        })
    }

    /// What to do instead of using this member's data, if that is of a cluster that it has founded by mistake.
    pub fn mistaken_founding(&self, owner: Owner) -> io::Result<Option<String>> {
        let verdict = self.verdict(owner, &[])?.filter(|verdict| verdict.record.is_founder);
        Ok(verdict.map(|verdict| verdict.advice(&self.member_dir)))
    }

    pub(crate) fn is_refused(&self) -> io::Result<bool> {
        self.file(Name::RefusedRecovery).exists()
    }

    pub(crate) fn is_superseded(&self) -> io::Result<bool> {
        self.file(Name::Superseded).exists()
    }

    pub fn record_verdict(&self, verdict: &Verdict) -> io::Result<()> {
        // On a full disk, only this succeeds.
        self.file(Name::Superseded).create()?;
        self.file(Name::Superseded).write(&verdict.record)
    }

    pub(crate) fn end_verdict(&self) -> io::Result<()> {
        self.file(Name::Superseded).remove()
    }

    /// A supervisor would otherwise retry until the rivals have no leader for a moment, and this member would then stop
    /// them.
    pub(crate) fn record_refused(&self) -> io::Result<()> {
        self.file(Name::RefusedRecovery).create()
    }

    /// Call it when a start has succeeded, which shows that no verdict or refusal applies. Returns whether this member
    /// is a successor. A new member's flags may give it the IDs of the one that a leftover lineage describes.
    pub(crate) fn record_start(&self, is_new: bool) -> io::Result<bool> {
        let (lineage, unstarted) = (self.file(Name::Predecessor), self.file(Name::NewPredecessor));
        if unstarted.exists()? {
            unstarted.rename_to(&lineage)?;
        }
        if is_new {
            lineage.remove()?;
        }
        self.file(Name::RefusedRecovery).remove()?;
        self.end_verdict()?;
        lineage.exists()
    }

    /// The member's first start in its place must come afterwards.
    pub fn record_recovered(&self, lineage: &Lineage) -> io::Result<()> {
        self.file(Name::Predecessor).write(lineage)
    }

    pub(crate) fn record_forced(&self, cluster: ClusterId, latest: Predecessor) -> io::Result<()> {
        // An unreadable record of an earlier recovery must not prevent this one.
        let earlier = self.lineage().ok().flatten();
        self.record_recovered(&Lineage::new(cluster, MemberId(latest.member), latest, earlier.as_slice()))?;
        self.file(Name::NewPredecessor).remove()
    }
}

//! The one procedure for a disaster (`docs/operating/recover.md`): `recover --in-place` on one host, `rejoin` on each
//! other, and `recover --undo` to take either back.
//!
//! Each builds or chooses a set of files, and exchanges the member's own for it. Each can be repeated at any point.

mod exchange;
mod first;
mod point;
mod rejoin;
mod settings;
mod undo;
mod unit;

use std::net::TcpListener;

use api::ClusterId;
use lifecycle::{Assessment, Overview, Owner, Remedy};
use world::DynDisk;

use self::exchange::{BEFORE, Record, STAGED, Sets};
use self::settings::Settings;
use crate::Failure;
use crate::recover::survivor;

pub(crate) use first::{Data, recover};
pub(crate) use point::Point;
pub(crate) use rejoin::{Rejoin, rejoin};
pub(crate) use settings::Sources;
pub(crate) use undo::undo;
pub(crate) use unit::PACKAGED as PACKAGED_UNIT;

/// A host whose member is stopped, and has one whole set of files.
struct Host<'a> {
    disk: &'a DynDisk,
    settings: &'a Settings,
    sets: Sets<'a>,
    ports: Vec<TcpListener>,
}

impl<'a> Host<'a> {
    fn open(disk: &'a DynDisk, settings: &'a mut Settings) -> Result<Host<'a>, Failure> {
        let ports = settings.exclude_member(disk)?;
        Sets::new(disk, &settings.member).settle()?;
        settings.locate(disk);
        Ok(Host {
            disk,
            settings,
            sets: Sets::new(disk, &settings.member),
            ports,
        })
    }

    fn assess(&self) -> Result<Assessment, Failure> {
        Assessment::read(self.disk, &self.settings.member).map_err(survivor::failure)
    }

    fn highest_revision(&self) -> i64 {
        lifecycle::highest_revision(self.disk, &self.settings.member)
    }

    /// The cluster that the member belongs to, or is to join.
    fn cluster(&self) -> Option<ClusterId> {
        let config = &self.settings.member;
        let invited = || Some(config.ticket_file(self.disk).invitation().ok()??.cluster());
        Owner::of_wal(self.disk, &config.wal_dir())
            .map(|owner| owner.cluster)
            .or_else(invited)
    }

    /// Fails if this host has only what a recovery or a `rejoin` has set aside, because it has not run in that cluster.
    fn check_nothing_aside(&self) -> Result<(), Failure> {
        // A joiner's and a recovery's files exist before the member has followed a leader.
        let is_blank = |found: Overview| found.log.last.term <= 1 && !found.has_lost_entries();
        let has_run = !Overview::read(self.disk, &self.settings.member).is_ok_and(is_blank);
        let has_data = |record: &Record| self.sets.named(&record.kept).has_data();
        let is_current = |record: &&Record| Some(ClusterId(record.cluster)) == self.cluster() && has_data(record);
        match self.sets.records()?.iter().rfind(is_current) {
            Some(record) if !has_run && record.installed == STAGED => {
                let (cluster, places) = (ClusterId(record.cluster), self.places(&record.kept));
                let text =
                    format!("this host's data is in {places}, for the recovery {cluster}, which has never run here");
                Err(Failure::new(text).advise(format!(
                    "Nothing was changed. To have that data compared, put it back, and repeat this command:\n  {}{}",
                    Remedy::Undo(cluster),
                    self.settings.sources.words()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Installs the data directory that was built in [`lifecycle::Config::recovery_dir`]. `report` takes the sentence
    /// about the old files.
    fn install(&self, record: Record, report: impl FnOnce(&str) -> String) -> Result<String, Failure> {
        self.sets.spread()?;
        let kept = self.sets.unused_name(BEFORE);
        let report = report(&format!("The old files are in {}.", self.places(&kept)));
        self.exchange(Record {
            installed: STAGED.to_owned(),
            kept,
            report,
            ..record
        })
    }

    fn exchange(&self, record: Record) -> Result<String, Failure> {
        self.sets.prepare(self.settings.owner())?;
        // A later birth must pass the revisions of the files that are set aside too.
        let revision = record.revision.max(self.highest_revision());
        self.sets.exchange(Record {
            revision,
            ..record.clone()
        })?;
        Ok(record.report)
    }

    fn places(&self, set: &str) -> String {
        let roots: Vec<String> = self.sets.roots(set).iter().map(|dir| dir.display().to_string()).collect();
        roots.join(" and ")
    }

    fn start_advice(&self) -> &'static str {
        match self.settings.sources.is_package() {
            true => "Start this member (systemctl start etcd).",
            false => "Start this member with its usual settings.",
        }
    }
}

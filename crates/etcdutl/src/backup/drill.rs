//! `backup drill`: restores a point of a backup, and checks the result against what the cluster has recorded.

use std::ops::ControlFlow;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::backup::{History, SnapshotObject};
use compat::gojson;
use world::DynDisk;

use super::replay::{Replay, TemporaryFile};
use super::{Catalog, Reached, Selection, Until, target_error, verify};
use crate::log::Logger;
use crate::{Failure, files, hashkv, status};

#[derive(Default, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    pub passed: bool,
    restored: Option<Reached>,
    age_seconds: Option<u64>,
    /// Of the restore, without the checks.
    duration_seconds: Option<f64>,
    /// The checks that have succeeded.
    evidence: Vec<String>,
    problems: Vec<String>,
}

/// Whatever prevents a check is a problem of the report.
pub(crate) fn drill(disk: &DynDisk, url: &str, until: Until, max_age: Option<Duration>, logger: Logger) -> Report {
    let mut report = Report::default();
    if let Err(failure) = report.run(disk, url, until, logger) {
        report
            .problems
            .push([failure.text].into_iter().chain(failure.advice).collect::<Vec<_>>().join(". "));
    }
    if let Some((age, max_age)) = report.age_seconds.zip(max_age).filter(|(age, max)| *age > max.as_secs()) {
        let max_age = max_age.as_secs();
        report
            .problems
            .push(format!("the restore point is {age} s old, and --max-age allows {max_age} s"));
    }
    report.passed = report.problems.is_empty();
    report
}

impl Report {
    fn run(&mut self, disk: &DynDisk, url: &str, until: Until, logger: Logger) -> Result<(), Failure> {
        let (started, file) = (Instant::now(), TemporaryFile::new()?);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let selection = Catalog::open(super::open(url, logger)?)?.select(until)?;
        let reached = selection.fetch(disk, &file.path, logger)?;
        self.restored = Some(reached);
        self.duration_seconds = Some(started.elapsed().as_millis() as f64 / 1e3);
        self.age_seconds = Some(now.saturating_sub(Duration::from_millis(reached.time)).as_secs());
        status::check_pages(&files::open_to_read(disk, &file.path)?.begin_read())?;
        self.evidence
            .push("the objects match their checksums, and the database's pages are intact".to_owned());
        self.check_entries(&selection, reached)?;
        let replay = Replay {
            selection: &selection,
            disk,
            path: &file.path,
            logger,
        };
        self.compare_with_snapshot(&replay, reached)
    }

    fn check_entries(
        &mut self,
        Selection { target, history, .. }: &Selection,
        reached: Reached,
    ) -> Result<(), Failure> {
        // Members merge segments during a listing, so only a gap that a second one shows too is real.
        let missing = match history.gaps().is_empty() {
            true => Vec::new(),
            false => verify::missing_entries(target, &History::list(target, history.name).map_err(target_error)?),
        };
        if missing.is_empty() {
            self.evidence.push("the history lacks no Raft entry".to_owned());
        }
        self.problems.extend(missing);
        // A recorded revision is only a bound within a segment, or while a backlog is uploaded.
        match history.revision_bound(reached.index) {
            Some(recorded) if recorded < reached.revision => {
                let text =
                    format!("the cluster recorded revision {recorded}, but the restore has {}", reached.revision);
                self.problems.push(text);
            }
            Some(recorded) if recorded == reached.revision => {
                self.evidence.push("the revision is the one that the cluster recorded".to_owned());
            }
            _ => {}
        }
        Ok(())
    }

    /// A snapshot is the cluster's own record of its keys. The restored database must arrive at the next one. If there is
    /// none, the one that it came from must follow from its predecessor.
    fn compare_with_snapshot(&mut self, replay: &Replay<'_>, reached: Reached) -> Result<(), Failure> {
        let snapshots = &replay.selection.history.snapshots;
        let (earlier, later) = snapshots.split_at(snapshots.partition_point(|it| it.index <= reached.index));
        let (mut point, recorded): (_, &SnapshotObject) = match (earlier, later) {
            (_, [next, ..]) => (None, next),
            ([.., previous, last], []) => {
                replay.download(previous)?;
                (previous.point(), last)
            }
            _ => return Ok(()),
        };
        let end = replay.run(&mut point, recorded.index, &mut |_, _| Ok(ControlFlow::Continue(())))?;
        if end.index < recorded.index {
            let text = format!("the entries after {} do not reach {}", end.index, recorded.file);
            return Err(Failure::new(end.obstacle.unwrap_or(text)));
        }
        let replayed = hashkv(replay.disk, replay.path, 0)?;
        replay.download(recorded)?;
        if hashkv(replay.disk, replay.path, 0)? != replayed {
            return Err(Failure::new(format!("the entries lead to other keys than {} has", recorded.file)));
        }
        let revision = recorded.revision;
        self.evidence.push(format!(
            "the entries lead to the keys of the cluster's snapshot of revision {revision}"
        ));
        Ok(())
    }

    pub(crate) fn print(&self, is_json: bool) -> String {
        if is_json {
            return gojson::encode(self) + "\n";
        }
        let restored = self.restored.zip(self.duration_seconds.zip(self.age_seconds));
        let restored =
            restored.map(|(point, (took, age))| format!("Restored {point}, in {took:.1} s. It is {age} s old."));
        let evidence = self.evidence.iter().map(|text| format!("ok: {text}"));
        let problems = self.problems.iter().map(|text| format!("problem: {text}"));
        let verdict = if self.passed { "PASSED" } else { "FAILED" }.to_owned();
        restored
            .into_iter()
            .chain(evidence)
            .chain(problems)
            .chain([verdict])
            .map(|line| line + "\n")
            .collect()
    }
}

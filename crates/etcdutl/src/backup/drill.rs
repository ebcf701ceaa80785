//! `backup drill`: restores a point of a backup, and checks the result against what the cluster has recorded.

use std::ops::ControlFlow;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ::backup::{History, Point};
use compat::gojson;
use lifecycle::OfflineApplier;
use mvcc::HashKv;
use world::DynDisk;

use super::download::Unreadable;
use super::replay::{Replay, TemporaryFile};
use super::{Catalog, Reached, Until, verify};
use crate::log::Logger;
use crate::{Failure, files, status};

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
        let catalog = Catalog::open(super::open(url, logger)?)?;
        let selection = catalog.select(until)?;
        if until == Until::Newest && catalog.target.history().is_none() {
            self.problems.extend(empty_successor(&catalog, &selection.history));
        }
        let reached = selection.fetch(disk, &file.path, logger)?;
        self.restored = Some(reached);
        self.duration_seconds = Some(started.elapsed().as_millis() as f64 / 1e3);
        self.age_seconds = Some(now.saturating_sub(Duration::from_millis(reached.time)).as_secs());
        status::check_pages(&files::open_to_read(disk, &file.path)?.begin_read())?;
        self.evidence.push("the database's pages are intact".to_owned());
        let missing = verify::missing_entries(&selection.target, &selection.history, false)?;
        if missing.is_empty() {
            self.evidence.push("the list of segments has no hole".to_owned());
        }
        self.problems.extend(missing);
        let replay = Replay {
            selection: &selection,
            disk,
            path: &file.path,
            logger,
        };
        let confirmed = confirm(&replay, reached)?;
        // A restore does without them, but the backup has lost its margin.
        let bypassed = selection.bypassed.take();
        if !bypassed.is_empty() {
            return Err(Failure::new(bypassed.join("; ")));
        }
        self.evidence.push("the objects that were read match their checksums".to_owned());
        if confirmed.is_empty() {
            let text = "nothing that the cluster has recorded confirms the result";
            return Err(Failure::new(text).advise("Run etcdctl backup now, and repeat the drill"));
        }
        self.evidence.extend(confirmed);
        Ok(())
    }

    pub(crate) fn to_json(&self) -> String {
        gojson::encode(self) + "\n"
    }

    pub(crate) fn to_text(&self) -> String {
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

/// The problem if the cluster has left `restored` for a history that restores nothing.
fn empty_successor(catalog: &Catalog, restored: &History) -> Option<String> {
    let succeeds = |it: &&History| it.link_to(restored.name).is_some_and(|link| restored.tip() <= link.tip);
    let name = catalog.all.iter().filter(succeeds).find(|it| it.snapshots.is_empty())?.name;
    Some(format!(
        "the cluster has moved on to the history {name}, which has no snapshot. See etcdctl backup status; if that cluster \
         is gone, delete the history with etcdutl backup retire"
    ))
}

/// Compares the restored database with the cluster's own records of its state: its snapshots, and the revision at the
/// end of the history. Returns those that agree.
fn confirm(replay: &Replay<'_>, reached: Reached) -> Result<Vec<String>, Failure> {
    let history = &replay.selection.history;
    let (earlier, later) = history
        .snapshots
        .split_at(history.snapshots.partition_point(|it| it.index <= reached.index));
    let agreement = |revision| format!("the keys agree with the cluster's snapshot of revision {revision}");
    let disagreement = |file| Failure::new(format!("the entries lead to other keys than {file} has"));
    if let Some(next) = later.first() {
        let replayed = hash_at(replay, None, next.index)?;
        replay.download(next)?;
        return match hash_at(replay, None, next.index)? == replayed {
            true => Ok(vec![agreement(next.revision)]),
            false => Err(disagreement(&next.file)),
        };
    }
    let (last, mut confirmed) = (history.tip(), Vec::new());
    let replayed = hash_at(replay, None, last)?;
    // While a backlog is uploaded, the recorded revision is only a bound.
    match history.revision_bound(last) {
        Some(recorded) if recorded < replayed.revision => {
            let text = format!(
                "the cluster recorded revision {recorded}, but the entries lead to {}",
                replayed.revision
            );
            return Err(Failure::new(text));
        }
        Some(recorded) if recorded == replayed.revision => {
            confirmed.push(format!("the entries lead to revision {recorded}, which the cluster recorded"));
        }
        _ => {}
    }
    if let [.., previous, used] = earlier {
        match replay.download(previous) {
            // It has expired in the meantime.
            Err(Unreadable::Missing(_)) => return Ok(confirmed),
            downloaded => downloaded?,
        }
        if hash_at(replay, previous.point(), last)? != replayed {
            return Err(disagreement(&used.file));
        }
        confirmed.push(format!(
            "a replay from the cluster's snapshot of revision {} gives the same keys",
            previous.revision
        ));
    }
    Ok(confirmed)
}

/// Applies the entries through `index`, and hashes the keys.
fn hash_at(replay: &Replay<'_>, mut point: Option<Point>, index: u64) -> Result<HashKv, Failure> {
    let end = replay.run(&mut point, index, &mut |_, _| Ok(ControlFlow::Continue(())))?;
    if end.index != index {
        let text = || format!("the replay has ended at Raft index {}, not at {index}", end.index);
        return Err(Failure::new(end.obstacle.clone().unwrap_or_else(text)));
    }
    let failed = |error: &dyn std::fmt::Display| Failure::new(format!("hashing the keys: {error}"));
    let database = OfflineApplier::open_own(replay.disk, replay.path).map_err(|error| failed(&error))?;
    database.store().hash_kv(0).map_err(|error| failed(&error))
}

//! `--from-backup`: recovers with a backup's history in place of the databases.
//!
//! Unlike a restore, it keeps the later entries of the surviving WALs, and the old members stop for its result.

use std::path::Path;

use api::ClusterId;
use backup::History;
use backup::state::{Bookmark, State};
use member::bootstrap::Config;
use member::cluster::Member;
use member::internal::assessment::{Assessment, Plan, unused_path};
use member::internal::succession::Predecessor;
use world::DynDisk;

use super::{Options, Recover, SurvivingData, backup_check, build, choice, output_dir, report, steps, survivor};
use crate::Failure;
use crate::backup::Catalog;
use crate::log::Logger;
use crate::restore::{Ancestry, Until};

/// A data directory that has only the backup's database. It is removed when dropped.
struct Download<'d> {
    disk: &'d DynDisk,
    config: Config,
}

impl<'d> Download<'d> {
    fn beside(disk: &'d DynDisk, output: &Path) -> Result<Download<'d>, Failure> {
        let dir = unused_path(disk, &steps::with_suffix(output.components().as_path(), ".download"));
        let config = Config::single("", dir, "", "");
        let created = disk.create_dir_all(&config.snap_dir(), 0o700);
        created.map_err(|error| Failure::new(compat::errno::at_path("create", &config.data_dir, &error)))?;
        Ok(Download { disk, config })
    }
}

impl Drop for Download<'_> {
    fn drop(&mut self) {
        // A leftover only takes space.
        let _ = self.disk.remove_dir_all(&self.config.data_dir);
    }
}

pub(crate) fn recover(
    disk: &DynDisk,
    request: &Recover,
    options: &Options,
    url: &str,
    logger: Logger,
) -> Result<String, Failure> {
    if options.is_dry_run || options.ignores_backup {
        return Err(Failure::arguments(
            "--from-backup cannot be combined with --dry-run or --ignore-backup",
        ));
    }
    let (survivors, output) = (survivor::examine(disk, request, options)?, output_dir(disk, request)?);
    let catalog = Catalog::open(crate::backup::open(url, logger)?)?;
    let (selection, download) = (catalog.select(Until::Newest)?, Download::beside(disk, &output)?);
    let reached = selection
        .fetch(disk, &download.config.db_path(), logger)
        .map_err(|failure| alternatives(failure, &survivors))?;
    let fetched = Assessment::read(disk, &download.config).map_err(survivor::failure)?;

    let wals: Vec<Assessment> = survivors
        .iter()
        .filter_map(|found| wal_of(disk, found, &selection.history, &fetched))
        .collect();
    let pool: Vec<&Assessment> = [&fetched].into_iter().chain(&wals).collect();
    let plan = Plan::select_from(&pool, |base| base.last.index > 0)
        .ok_or_else(|| Failure::new("the backup's database is not usable"))?;
    let state = choice::Choice::new(plan.clone(), &pool).all_members();
    let own = &recovered_member(&survivors[0], &state, options)?;
    let predecessor = Predecessor::new(selection.history.cluster().map(ClusterId), own.id(), &state);
    let data = SurvivingData {
        plan: plan.clone(),
        origin: Some(State::restored_from(Bookmark::new(reached.history, reached.index))),
        ancestry: Ancestry::read(
            disk,
            predecessor,
            survivors.iter().map(|found| found.overview.config.data_dir.as_path()),
        ),
    };
    // Clients may have seen the revisions of any other history.
    let revisions = survivors.iter().filter_map(|found| Some(found.database.as_ref().ok()?.revision));
    let highest = catalog
        .all
        .iter()
        .map(History::highest_revision)
        .chain(revisions)
        .fold(reached.revision, i64::max);
    let bump = match request.bump_revision {
        0 => 0,
        bump => bump.saturating_add(highest.abs_diff(reached.revision)),
    };
    let outcome = build(disk, data, own, &output, bump, logger).map_err(|failure| alternatives(failure, &survivors))?;

    let unused = survivors
        .iter()
        .filter(|found| found.overview.log.last.index > plan.last.index)
        .map(|found| {
            let dir = found.overview.config.data_dir.display();
            format!("Warning: the WAL of {dir} has higher Raft indexes, but does not provably continue this backup.\n")
        });
    let wal_dir = survivor::separate_wal(&survivors[0].overview.config);
    Ok(format!(
        "The backup reaches Raft index {}, and the WALs add {} entries.\nPossible data loss: writes after those.\n{}{}\n\
         {outcome}. Skip any step below that your command line already includes. {}",
        reached.index,
        plan.last.index - reached.index,
        unused.collect::<String>(),
        report::identity_warnings(&survivors[0], own, options),
        steps::describe(
            &steps::file_commands(disk, &request.data_dir, wal_dir.as_deref(), &output),
            own,
            &state
        )
    ))
}

/// The directory without its databases, if its WAL belongs to `history`. Equal IDs and terms do not prove that.
fn wal_of(disk: &DynDisk, found: &Assessment, history: &History, fetched: &Assessment) -> Option<Assessment> {
    let wal = Assessment {
        database: Err("the backup replaces it".to_owned()),
        substitutes: Vec::new(),
        ..found.clone()
    };
    let plan = Plan::select_from(&[fetched, &wal], |base| base.last.index > 0)?;
    let has_matched = || {
        let verified = State::load(disk, &found.overview.config.member_dir())
            .ok()
            .and_then(|state| state.verified?.name());
        verified == Some(history.name) && !survivor::was_forced(disk, found)
    };
    backup_check::has_last_segment(disk, history, &plan)
        .unwrap_or_else(has_matched)
        .then_some(wal)
}

/// A later cluster's history has other IDs, so the member of `--data-dir` is also matched by its peer URLs.
fn recovered_member(first: &Assessment, state: &member::cluster::State, options: &Options) -> Result<Member, Failure> {
    let former = first.overview.former_member();
    let former = former.as_ref().map(|it| first.overview.members.members.get(&it.id).unwrap_or(it));
    let is_meant = |member: &&Member| match (&options.name, former) {
        (Some(name), _) => member.name == *name,
        (None, Some(former)) => member.id == former.id || member.peer_urls == former.peer_urls,
        (None, None) => true,
    };
    let mut known = state.members.values().chain(first.overview.members.members.values()).chain(former);
    known.find(is_meant).cloned().ok_or_else(|| {
        let names: Vec<String> = state.members.values().map(super::display_name).collect();
        Failure::new(format!("--name must be one of the backup's members: {}", names.join(", ")))
    })
}

fn alternatives(failure: Failure, survivors: &[Assessment]) -> Failure {
    let mut advice = "etcdutl snapshot restore can restore the backup alone, also up to an earlier point".to_owned();
    if let Some(plan) = Plan::select(&choice::same_cluster(survivors)) {
        advice += &format!(
            ". Unless that gets past Raft index {}, use --ignore-backup instead of --from-backup",
            plan.last.index
        );
    }
    let earlier = failure.advice.as_ref().map_or(String::new(), |earlier| format!("{earlier}.\n"));
    failure.advise(earlier + &advice)
}

//! `--from-backup`: recovers with a backup's history in place of the databases.
//!
//! Unlike a restore, it keeps the later entries of the surviving WALs, and the old members stop for its result.

use std::path::Path;

use api::ClusterId;
use backup::{Bookmark, History, State};
use lifecycle::{Assessment, Config, Plan, Predecessor};
use member::Member;
use world::DynDisk;

use super::directories::same_cluster;
use super::{
    Built, Recover, RecoverOptions, SurvivingData, backup_check, build, choice, output_dir, point_of, report, steps,
    survivor,
};
use crate::Failure;
use crate::backup::{Catalog, Selection};
use crate::in_place::Point;
use crate::log::Logger;
use crate::restore::{Ancestry, Until};

/// A data directory that has only the backup's database. It is removed when dropped.
struct Download<'d> {
    disk: &'d DynDisk,
    config: Config,
}

impl<'d> Download<'d> {
    fn beside(disk: &'d DynDisk, output: &Path) -> Result<Download<'d>, Failure> {
        let dir = steps::with_suffix(output.components().as_path(), ".download");
        // What an interrupted command has left would take the room for this download.
        let _ = disk.remove_dir_all(&dir);
        let config = Config::single("", dir, "", "");
        let created = disk.create_dir_all(&config.snap_dir(), 0o700);
        created.map_err(|error| Failure::new(compat::errno::at_path("create", &config.data_dir, &error)))?;
        Ok(Download { disk, config })
    }

    /// Replays the backup, and lets the directories bridge its unreadable segments. Also returns those whose WALs fit.
    fn replay(
        &self,
        selection: &Selection,
        survivors: &[Assessment],
        logger: Logger,
    ) -> Result<(Plan, Vec<Assessment>), Failure> {
        let (disk, path, bridged) = (self.disk, self.config.db_path(), self.config.data_dir.join("bridged"));
        let matched: Vec<&Assessment> = survivors
            .iter()
            .filter(|found| has_matched(disk, found, &selection.history))
            .collect();
        let alone = Plan::select(&matched);
        let continue_from = |plan: &Plan| {
            plan.build(disk, &bridged, plan.committed(), &mut |_| {})
                .map_err(survivor::failure)?;
            disk.rename(&bridged, &path)
                .map_err(|error| Failure::new(compat::errno::at_path("rename", &bridged, &error)))?;
            selection.fetch_readable(disk, &path, logger)
        };
        if !selection.fetch_readable(disk, &path, logger)? {
            continue_from(alone.as_ref().ok_or_else(|| Failure::new("the backup has no usable snapshot"))?)?;
        }
        loop {
            let fetched = Assessment::read(disk, &self.config).map_err(survivor::failure)?;
            let wals: Vec<Assessment> = survivors
                .iter()
                .filter_map(|found| wal_of(disk, found, &selection.history, &fetched))
                .collect();
            let pool: Vec<&Assessment> = [&fetched].into_iter().chain(&wals).collect();
            let plan = Plan::select_from(&pool, |base| base.last.index > 0)
                .ok_or_else(|| Failure::new("the backup's database is not usable"))?;
            let bridge = alone.as_ref().filter(|alone| alone.committed() > plan.committed()).unwrap_or(&plan);
            if plan.base.last.index >= selection.history.tip() || bridge.committed() == plan.base.last.index {
                return Ok((plan, wals));
            }
            continue_from(bridge)?;
        }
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
    options: &RecoverOptions,
    url: &str,
    logger: Logger,
) -> Result<Built, Failure> {
    if options.is_dry_run || options.ignores_backup {
        return Err(Failure::arguments(
            "--from-backup cannot be combined with --dry-run or --ignore-backup",
        ));
    }
    let (survivors, output) = (survivor::examine(disk, request, options)?, output_dir(disk, request, options)?);
    let catalog = Catalog::open(crate::backup::open(url, logger)?)?;
    let (selection, download) = (catalog.select(Until::Newest)?, Download::beside(disk, &output)?);
    let (history, ours) = (&selection.history, same_cluster(disk, &survivors));
    let is_comparable = choice::cluster_id(&ours).is_none_or(|id| history.cluster() == Some(id.0));
    let reach_without = if is_comparable {
        Plan::select(&ours).map(|plan| plan.last.index)
    } else {
        None
    };
    let explain = |failure| alternatives(failure, reach_without);
    let (plan, wals) = download.replay(&selection, &survivors, logger).map_err(explain)?;
    let (last, tip) = (plan.last.index, history.tip());
    if last < tip && reach_without > Some(last) {
        return Err(explain(Failure::new(format!(
            "the backup is readable only up to Raft index {last}"
        ))));
    }

    let mut members = choice::Choice::new(plan.clone(), &[]).all_members();
    let own = &recovered_member(&survivors[0], &members, options)?;
    let mut origin = State::restored_from(Bookmark::new(history.name, plan.base.last.index.min(tip)));
    origin.is_recovered = last < tip;
    let data = SurvivingData {
        plan: plan.clone(),
        origin: Some(origin),
        ancestry: ancestry(disk, &survivors, history, own, &mut members),
    };
    // Clients may have seen the revisions of any other history.
    let backed_up = History::highest_revision_of(&catalog.all);
    let bump = request.bump(disk, &survivors, &plan, backed_up);
    let (outcome, ready) = build(disk, data, own, &output, bump, options, logger).map_err(explain)?;
    let wal_dir = survivor::separate_wal(&survivors[0].overview.config);
    let commands = steps::file_commands(disk, &request.data_dir, wal_dir.as_deref(), &output);
    Ok(Built {
        report: loss(&survivors, &wals, last, tip) + &report::identity_warnings(&survivors[0], own, options),
        steps: format!(
            "{outcome}. Skip any step below that your command line already includes. {}",
            steps::describe(&commands, own, &members)
        ),
        own: own.clone(),
        state: members,
        point: Point {
            revision: ready.source.point.revision,
            birth: ready.source.point.birth,
            ..point_of(&plan, history.cluster().map(ClusterId))
        },
    })
}

/// The result ends at the Raft index `last`, and the backup at `tip`.
fn loss(survivors: &[Assessment], wals: &[Assessment], last: u64, tip: u64) -> String {
    let mut text =
        format!("The backup and the WALs reach Raft index {last}.\nPossible data loss: writes after that index.\n");
    if last < tip {
        text += &format!("Warning: a missing or corrupt segment hides the backup's entries up to index {tip}.\n");
    }
    for found in survivors.iter().map(|found| &found.overview) {
        let dir = &found.config.data_dir;
        let (is_used, end) = (
            wals.iter().any(|wal| wal.overview.config.data_dir == *dir),
            found.committed.max(found.log.last.index),
        );
        let kept = if is_used { last } else { 0 };
        if end > kept {
            text += &format!(
                "Warning: the original files of {} may hold writes that this result lacks.\n",
                dir.display()
            );
        }
    }
    text + &report::missing_wals(survivors)
}

/// The backup may be of a later cluster than the directories. The members of both must then stop, so this adds the
/// earlier ones to `members`.
fn ancestry(
    disk: &DynDisk,
    survivors: &[Assessment],
    history: &History,
    own: &Member,
    members: &mut member::State,
) -> Ancestry {
    let (ours, cluster) = (same_cluster(disk, survivors), history.cluster().map(ClusterId));
    let (earlier, of_backup) = (choice::latest_members(&ours), Predecessor::new(cluster, None, own.id(), members));
    let dirs = survivors.iter().map(|found| found.overview.config.data_dir.as_path());
    let knows_all = earlier
        .members
        .keys()
        .all(|id| members.members.contains_key(id) || members.removed.contains(id));
    let is_one_cluster = knows_all && choice::cluster_id(&ours) == cluster && members.members.contains_key(&own.id);
    let former = earlier.members.values().find(|member| member.peer_urls == own.peer_urls);
    let (Some(former), false) = (former, is_one_cluster) else {
        return Ancestry::read(disk, of_backup, dirs);
    };
    // The first start looks for a leader only among the members of the first predecessor.
    let mut of_both = Predecessor::new(None, None, former.id(), &earlier);
    of_both.abandoned.extend(of_backup.abandoned.clone());
    for (id, member) in &earlier.members {
        if members.members.values().all(|listed| listed.peer_urls != member.peer_urls) {
            members.members.entry(*id).or_insert_with(|| member.clone());
        }
    }
    let mut ancestry = Ancestry::read(disk, of_both, dirs);
    ancestry.other = Some(of_backup);
    ancestry
}

/// The directory without its databases, if its WAL belongs to `history`. Equal IDs and terms do not prove that.
fn wal_of(disk: &DynDisk, found: &Assessment, history: &History, fetched: &Assessment) -> Option<Assessment> {
    let wal = Assessment {
        database: Err("the backup replaces it".to_owned()),
        substitutes: Vec::new(),
        ..found.clone()
    };
    let plan = Plan::select_from(&[fetched, &wal], |base| base.last.index > 0)?;
    backup_check::has_last_segment(disk, history, &plan)
        .unwrap_or_else(|| has_matched(disk, found, history))
        .then_some(wal)
}

/// Whether the directory's member has verified that `history` records its Raft log.
fn has_matched(disk: &DynDisk, found: &Assessment, history: &History) -> bool {
    let verified = State::load(disk, &found.overview.config.member_dir())
        .ok()
        .and_then(|state| state.verified?.name());
    verified == Some(history.name) && !survivor::was_forced(disk, found)
}

/// A later cluster's history has other IDs, so the member of `--data-dir` is also matched by its peer URLs.
fn recovered_member(first: &Assessment, state: &member::State, options: &RecoverOptions) -> Result<Member, Failure> {
    let former = first.overview.former_member();
    let former = former.as_ref().map(|it| first.overview.members.members.get(&it.id).unwrap_or(it));
    let is_meant = |member: &&Member| match (&options.name, former) {
        (Some(name), _) => member.name == *name,
        (None, Some(former)) => member.id == former.id || member.peer_urls == former.peer_urls,
        (None, None) => true,
    };
    let described = options.described(state, former);
    let listed = state.members.values().chain(first.overview.members.members.values());
    let mut known = described.iter().chain(listed).chain(former);
    options.configured(state).or_else(|| known.find(is_meant)).cloned().ok_or_else(|| {
        let names: Vec<String> = state.members.values().map(super::display_name).collect();
        Failure::new(format!("--name must be one of the backup's members: {}", names.join(", ")))
    })
}

/// `reach_without` is the last index of a recovery without the backup.
fn alternatives(failure: Failure, reach_without: Option<u64>) -> Failure {
    let mut advice = "If this history is damaged, give --from-backup the URL of an earlier one (see etcdutl backup \
        list). etcdutl snapshot restore can restore the backup alone, also up to an earlier point"
        .to_owned();
    if let Some(index) = reach_without {
        advice +=
            &format!(". Unless either gets past Raft index {index}, use --ignore-backup instead of --from-backup");
    }
    let earlier = failure.advice.as_ref().map_or(String::new(), |earlier| format!("{earlier}.\n"));
    failure.advise(earlier + &advice)
}

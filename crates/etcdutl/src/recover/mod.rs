//! `recover`: creates a one-member cluster from the surviving data of a cluster that has lost its quorum.
//!
//! It inspects the data directories of stopped members, reports what each holds, and builds a new directory from the
//! most up-to-date data. The old directories are not changed. As after a restore, the result is a new cluster, so it
//! rejects any old member that returns.

mod backup_check;
mod choice;
mod divergence;
mod refusals;
mod report;
mod steps;
pub(crate) mod survivor;

use std::path::{Path, PathBuf};

use api::MemberId;
use member::cluster::{Member, State};
use member::internal::assessment::{Assessment, Plan};
use member::internal::succession::Predecessor;
use world::DynDisk;

use self::choice::{Choice, latest_members, same_cluster};
use crate::Failure;
use crate::log::Logger;
use crate::print::shell_word;
use crate::progress::Progress;
use crate::restore::{Ancestry, Restore, Until, restore_from};

pub use crate::deprecated::recover::*;

/// The default of `--bump-revision`.
const DEFAULT_BUMP: u64 = 1_000_000_000;

const FORKED: &str = "\nWarning: that history is of a cluster that was restored or recovered from this one, and these \
    directories hold writes that it lacks. Decide which to keep. If that cluster was abandoned, do not restore it.";
const MAY_BE_FORKED: &str = " If this cluster was forced or restored after that time, these directories have the later \
    writes: add --ignore-backup.";
const IGNORED: &str = "Warning: another cluster's directory is ignored. If that cluster has replaced this one, as after a \
    restore, it has the latest writes: name only its directories instead.\n";
const CAN_RESUME: &str = "These directories are intact, and a quorum. If the backup's later writes are those of an \
    abandoned cluster, as after an undone recovery, restore nothing, and start the members as usual.\n";
const UNNAMED: &str = "No file names this member, so add its --name, --initial-cluster and --initial-advertise-peer-urls \
    to the restore. ";

/// The flags of `recover`, under the same names.
#[derive(Clone, Debug)]
pub struct Recover {
    /// The data directory of the member that becomes the new cluster.
    pub data_dir: PathBuf,
    /// The data directories of other surviving members.
    pub compare: Vec<PathBuf>,
    /// `None` means `DATA-DIR.recovered`, or `DATA-DIR/recovered` if the data directory cannot be renamed.
    pub output_dir: Option<PathBuf>,
    /// Added to the latest revision, because clients may have seen revisions that are lost.
    pub bump_revision: u64,
}

/// Further flags of `recover`.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub wal_dir: Option<PathBuf>,
    /// One for each of `Recover::compare`, or none.
    pub compare_wal_dirs: Vec<PathBuf>,
    pub name: Option<String>,
    pub is_dry_run: bool,
    /// The URL of the cluster's backup; `None`: the one that the data directories name.
    pub backup: Option<String>,
    /// Recover although the backup is ahead.
    pub ignores_backup: bool,
}

/// A stopped member's database, and the WAL to replay onto it.
pub struct SurvivingData {
    plan: Plan,
    /// Names the backup history that the old cluster wrote.
    pub(crate) origin: Option<backup::state::State>,
    pub(crate) ancestry: Ancestry,
}

impl SurvivingData {
    /// Copies the database to the new file `path`, and applies the WAL's later entries to it.
    pub fn fetch(&self, disk: &DynDisk, path: &Path) -> Result<(), Failure> {
        let (first, last, mut progress) = (self.plan.base.last.index, self.plan.last.index, Progress::new("applying"));
        let mut show = |index| progress.show(index - first, last - first);
        self.plan.build(disk, path, last, &mut show).map_err(survivor::failure)
    }
}

/// Recovers, and returns the report for the operator.
///
/// # Errors
/// Recovery is impossible, unnecessary or unsafe, or a disk operation failed. The old data directories are never
/// changed.
pub fn recover(disk: &DynDisk, request: &Recover, logger: Logger) -> Result<String, Failure> {
    recover_with(disk, request, &Options::default(), logger)
}

/// As [`recover`], with further options.
///
/// # Errors
/// As [`recover`].
pub fn recover_with(disk: &DynDisk, request: &Recover, options: &Options, logger: Logger) -> Result<String, Failure> {
    let survivors = survivor::examine(disk, request, options)?;
    let ours = same_cluster(&survivors);
    let choice = Plan::select(&ours).map(|plan| Choice::new(plan, &ours));
    let plan = choice.as_ref().map(|choice| &choice.plan);
    let state = choice.as_ref().map_or_else(|| latest_members(&ours), Choice::all_members);
    let report = report::directories(&survivors, &ours, &state);
    let cluster = ours
        .iter()
        .find_map(|found| found.overview.log.identity)
        .map(|(cluster, _)| cluster);
    let is_ours = |found: &Assessment| ours.iter().any(|own| std::ptr::eq(*own, found));
    let foreign: Vec<&Assessment> = survivors.iter().filter(|found| !is_ours(found)).collect();
    if let Some(successor) = foreign.iter().find(|found| survivor::succeeds(disk, found, cluster, &state)) {
        let reason = "was already recovered from this cluster";
        return Err(refusals::later_cluster(successor, reason, &foreign, request, options, &report));
    }
    // A member that was added after a recovery has no lineage, and neither has a restored one.
    let revision = |found: &Assessment| found.database.as_ref().map_or(0, |base| base.revision);
    let is_ahead = |found: &Assessment| ours.iter().all(|own| revision(own) < revision(found));
    if let Some(later) = foreign.iter().find(|found| !is_ours(&survivors[0]) || is_ahead(found)) {
        let reason = "belongs to another cluster, which may be the later one";
        return Err(refusals::later_cluster(later, reason, &foreign, request, options, &report));
    }
    if let Some(reason) = choice.as_ref().and_then(|choice| divergence::find(disk, &ours, choice)) {
        return Err(refusals::divergent(&reason, &ours, request, options, &report));
    }
    let backup = backup_check::compare(disk, &ours, choice.as_ref(), options);
    let ignored = if foreign.is_empty() { "" } else { IGNORED };
    let has_rivals = backup.may_be_ahead || !foreign.is_empty();
    let must_choose = backup.is_ambiguous && !options.ignores_backup;
    let intact = choice.as_ref().filter(|choice| choice.has_quorum());
    if let Some(choice) = intact
        && backup.ahead.is_none()
        && !must_choose
    {
        let report = format!("{report}{ignored}{}", backup.text);
        return Err(refusals::intact_quorum(choice, &ours, has_rivals, &report));
    }
    let former = survivors[0].overview.former_member();
    let own = match &options.name {
        Some(name) => state.members.values().chain(&former).find(|member| member.name == *name),
        None => recovered_member(&ours, plan, &state, former.as_ref()),
    };
    let output = output_dir(disk, request)?;
    let wal_dir = survivor::separate_wal(&survivors[0].overview.config);
    let commands = || steps::file_commands(disk, &request.data_dir, wal_dir.as_deref(), &output);
    let damaged =
        Plan::select_from(&ours, |_| true).filter(|it| plan.is_none_or(|plan| plan.last.index < it.last.index));
    let damaged = damaged.filter(|damaged| damaged.base.doubt.is_some());
    let restore_steps = |url: &str, separator: &str| {
        let command = restore_command(url, own, &output, request.bump_revision);
        let identity = if own.is_none() { UNNAMED } else { "" };
        let resumption = if intact.is_some() { CAN_RESUME } else { "" };
        let alternative = damaged.as_ref().map_or(String::new(), |plan| {
            format!(", or from a damaged database that reaches at least revision {}", plan.base.revision)
        });
        format!(
            "{resumption}Old members do not stop for a restored cluster, and can serve beside it. So fence them first: \
             disable their services, and keep a host that you cannot reach powered off. {identity}To keep the \
             backup's writes, restore it as a one-member cluster, and start that member with its usual flags:\n  \
             {command}{separator}{}\nTo recover without them{alternative}, add --ignore-backup",
            commands().join(separator)
        )
    };
    if must_choose {
        return Err(Failure::new("the backup holds several histories of this cluster").advise(format!(
            "{report}{}Possible data loss: any write that the chosen history lacks, including those that only these \
             directories hold. Choose by the times, because a recovery raises the revision. If the directories are as \
             recent, add --ignore-backup. Otherwise, use a history's URL for HISTORY.\n{}",
            backup.text,
            // No directory may move if this is pasted with its placeholder.
            restore_steps("HISTORY", " && ")
        )));
    }
    if let Some(ahead) = &backup.ahead {
        return Err(Failure::new(backup_check::IS_AHEAD).advise(format!(
            "{report}The backup reaches {}. Possible data loss: any write after that.{}\n{}",
            ahead.summary,
            if ahead.is_fork {
                FORKED
            } else if plan.is_some() {
                MAY_BE_FORKED
            } else {
                ""
            },
            restore_steps(&ahead.url, "\n  ")
        )));
    }
    if let Some(damaged) = damaged {
        return Err(refusals::damaged_database(
            &damaged,
            plan,
            &refusals::command(request, options),
            &report,
        ));
    }
    let Some(choice) = &choice else {
        return Err(refusals::nothing_left(&report, &backup.text));
    };
    let Some(own) = own else {
        let named = options.name.as_ref().map(|name| format!(" {name:?}")).unwrap_or_default();
        return Err(Failure::new(format!("the database names no member{named}")).advise(report));
    };
    let outcome = if options.is_dry_run {
        format!(
            "Dry run: {} would hold a new one-member cluster: {}. The steps below apply only after a real run",
            output.display(),
            display_name(own)
        )
    } else {
        let dirs = ours.iter().map(|found| found.overview.config.data_dir.as_path());
        let surviving_data = SurvivingData {
            plan: choice.plan.clone(),
            origin: backup.origin,
            ancestry: Ancestry::read(disk, Predecessor::new(cluster, own.id(), &state), dirs),
        };
        build(disk, surviving_data, own, &output, request.bump_revision, logger)?
    };
    Ok(format!(
        "{report}\n{}\n{}\n{ignored}{}{}\n{outcome}. {}",
        report::plan(&choice.plan),
        report::loss(disk, choice, has_rivals),
        backup.text,
        report::warnings(&survivors, &choice.plan, own, options),
        steps::describe(&commands(), own, &state)
    ))
}

fn output_dir(disk: &DynDisk, request: &Recover) -> Result<PathBuf, Failure> {
    let output = match &request.output_dir {
        Some(output) => output.clone(),
        None if steps::is_unmovable(&request.data_dir) => request.data_dir.join("recovered"),
        None => steps::with_suffix(&request.data_dir, ".recovered"),
    };
    if disk.list(&output).is_ok_and(|entries| !entries.is_empty()) {
        return Err(Failure::new(format!(
            "data-dir {:?} not empty or could not be read",
            output.display().to_string()
        ))
        .advise("It may be the result of an earlier recovery: use it, remove it, or give another --output-dir"));
    }
    Ok(output)
}

/// The `--name` and the `--initial-cluster` of a cluster that has only this member.
fn alone(own: &Member) -> (&str, String) {
    let name = if own.name.is_empty() { "default" } else { &own.name };
    let pairs: Vec<String> = own.peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    (name, pairs.join(","))
}

fn restore_command(url: &str, own: Option<&Member>, output: &Path, bump_revision: u64) -> String {
    let mut text = format!("etcdutl snapshot restore {url} --data-dir={}", shell_word(output.display()));
    if let Some(own) = own {
        let (name, cluster) = alone(own);
        let [name, cluster, urls] = [name, &cluster, &own.peer_urls.join(",")].map(shell_word);
        text += &format!(" --name={name} --initial-cluster={cluster} --initial-advertise-peer-urls={urls}");
    }
    if bump_revision > 0 {
        text += &format!(" --bump-revision={bump_revision} --mark-compacted");
    }
    text
}

/// Writes the new data directory, and returns its description for the report.
fn build(
    disk: &DynDisk,
    surviving_data: SurvivingData,
    own: &Member,
    output: &Path,
    bump_revision: u64,
    logger: Logger,
) -> Result<String, Failure> {
    let ((name, initial_cluster), plan) = (alone(own), &surviving_data.plan);
    let restore = Restore {
        snapshot: plan.owner.db_path(),
        until: Until::Newest,
        name: name.to_owned(),
        data_dir: Some(output.to_owned()),
        wal_dir: None,
        initial_cluster,
        // A new token gives a new cluster ID, so that no member of the old cluster mistakes this one for its own.
        initial_cluster_token: format!("recovered-{}-{}-{}", own.id, plan.last.term, plan.last.index),
        initial_advertise_peer_urls: own.peer_urls.join(","),
        skip_hash_check: true,
        bump_revision,
        mark_compacted: bump_revision > 0,
    };
    let ready = restore_from(disk, &restore, surviving_data, logger)?;
    Ok(format!(
        "{} holds a new one-member cluster: {name}, at revision {}",
        output.display(),
        ready.revision
    ))
}

/// The member that becomes the new cluster: the owner of `--data-dir` if that is known, else the owner of the chosen
/// database, else the first member.
fn recovered_member<'a>(
    found: &[&Assessment],
    plan: Option<&'a Plan>,
    state: &'a State,
    former: Option<&'a Member>,
) -> Option<&'a Member> {
    // A member that the WAL removes is still listed in the database.
    let known = |id: MemberId| state.members.get(&id.0).or_else(|| plan?.base.members.members.get(&id.0));
    let has_base =
        |found: &&&Assessment| plan.is_some_and(|plan| plan.owner.data_dir == found.overview.config.data_dir);
    let own = former.map(|former| known(former.id()).unwrap_or(former));
    own.or_else(|| known(found.iter().find(has_base)?.overview.member()?))
        .or_else(|| state.members.values().next())
}

fn display_name(member: &Member) -> String {
    match member.name.as_str() {
        "" => member.id().to_string(),
        name => name.to_owned(),
    }
}

//! `recover`: creates a one-member cluster from the surviving data of a cluster that has lost its quorum.
//!
//! It inspects the data directories of stopped members, reports what each holds, and builds a new directory from the
//! most up-to-date data. The old directories are not changed. As after a restore, the result is a new cluster, so it
//! rejects any old member that returns.

mod backup_check;
mod choice;
mod directories;
mod divergence;
pub(crate) mod from_backup;
pub(crate) mod identity;
mod lost_result;
mod refusals;
mod report;
mod restore_offer;
pub(crate) mod steps;
pub(crate) mod survivor;

use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId};
use lifecycle::{Assessment, Plan, Predecessor};
use member::{Member, State};
use world::DynDisk;

use self::backup_check::Verdict;
use self::directories::Directories;
use self::lost_result::LostResult;
use crate::Failure;
use crate::in_place::Point;
use crate::log::Logger;
use crate::progress::Progress;
use crate::restore::{Ancestry, Ready, Restore, Until, restore_from};

const IGNORED: &str = "Warning: another cluster's directory is ignored. If that cluster has replaced this one, as after a \
    restore, it has the latest writes: name only its directories instead.\n";

/// The flags of `recover`, under the same names.
#[derive(Clone, Debug)]
pub struct Recover {
    /// The data directory of the member that becomes the new cluster.
    pub data_dir: PathBuf,
    /// The data directories of other surviving members.
    pub compare: Vec<PathBuf>,
    /// `None` means `DATA-DIR.recovered`, or `DATA-DIR/recovered` if the data directory cannot be renamed.
    pub output_dir: Option<PathBuf>,
    /// The step by which the revision rises, because clients may have seen revisions that are lost.
    pub bump_revision: u64,
}

impl Recover {
    /// What a recovery by `plan` adds to the revision. Clients may have seen the revisions of any directory that was
    /// `found`, and those of a backup up to `backed_up`.
    fn bump<'a>(
        &self,
        disk: &DynDisk,
        found: impl IntoIterator<Item = &'a Assessment>,
        plan: &Plan,
        backed_up: i64,
    ) -> u64 {
        let shown = found.into_iter().map(|it| lifecycle::highest_revision(disk, &it.overview.config));
        lifecycle::bump_above(self.bump_revision, plan.least_revision(), shown.fold(backed_up, i64::max))
    }
}

/// Further flags of `recover`.
#[derive(Clone, Debug, Default)]
pub struct RecoverOptions {
    pub wal_dir: Option<PathBuf>,
    /// One for each of `Recover::compare`, or none.
    pub compare_wal_dirs: Vec<PathBuf>,
    pub name: Option<String>,
    /// With these, `name` need not be a member.
    pub peer_urls: Vec<String>,
    pub is_dry_run: bool,
    /// The URL of the cluster's backup; `None`: the one that the data directories name.
    pub backup: Option<String>,
    /// Recover although the backup is ahead.
    pub ignores_backup: bool,
    pub in_place: Option<InPlace>,
}

/// What `--in-place` takes from the member's settings and its host.
#[derive(Clone, Debug)]
pub struct InPlace {
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) output: PathBuf,
    /// The end of a command line that reads the same settings.
    pub(crate) words: String,
}

impl InPlace {
    pub(crate) fn is_at(&self, member: &Member) -> bool {
        member.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }
}

impl RecoverOptions {
    /// The member that the flags describe in full. The cluster lacks it, or its name, while it is being replaced. If no
    /// listed member matches, it takes the place of the `former` owner of the data.
    fn described(&self, state: &State, former: Option<&Member>) -> Option<Member> {
        if self.peer_urls.is_empty() {
            return None;
        }
        let name = self.name.clone()?;
        let listed = state.members.values().find(|it| it.peer_urls == self.peer_urls || it.name == name);
        Some(Member {
            id: listed.or(former).map_or(0, |it| it.id),
            name,
            peer_urls: self.peer_urls.clone(),
            ..Member::default()
        })
    }

    /// The member that the settings describe.
    fn configured<'s>(&self, state: &'s State) -> Option<&'s Member> {
        let (in_place, members) = (self.in_place.as_ref()?, state.members.values());
        let named = || members.clone().find(|member| member.name == in_place.name);
        members.clone().find(|member| in_place.is_at(member)).or_else(named)
    }
}

/// A recovered data directory that is not in place yet.
pub(crate) struct Built {
    /// What was found, and what may be lost.
    pub report: String,
    /// Where the result is, and how to use it without `--in-place`.
    steps: String,
    pub own: Member,
    pub state: State,
    pub point: Point,
}

impl Built {
    pub(crate) fn with_steps(self) -> String {
        format!(
            "{}
{}",
            self.report, self.steps
        )
    }
}

/// A stopped member's database, and the WAL to replay onto it.
pub(crate) struct SurvivingData {
    plan: Plan,
    /// Names the backup history that the old cluster wrote.
    pub(crate) origin: Option<backup::State>,
    pub(crate) ancestry: Ancestry,
}

impl SurvivingData {
    /// Copies the database to the new file `path`, and applies the WAL's later entries to it.
    pub(crate) fn fetch(&self, disk: &DynDisk, path: &Path) -> Result<(), Failure> {
        let (first, last, mut progress) = (self.plan.base.last.index, self.plan.last.index, Progress::default());
        let mut show = |index| progress.show_percent("applying", index - first, last - first);
        self.plan.build(disk, path, last, &mut show).map_err(survivor::failure)
    }
}

/// Recovers, and returns the report for the operator.
///
/// # Errors
/// Recovery is impossible, unnecessary or unsafe, or a disk operation failed. The old data directories are never
/// changed.
pub fn recover(disk: &DynDisk, request: &Recover, options: &RecoverOptions, logger: Logger) -> Result<String, Failure> {
    from_directories(disk, request, options, logger).map(Built::with_steps)
}

pub(crate) fn from_directories(
    disk: &DynDisk,
    request: &Recover,
    options: &RecoverOptions,
    logger: Logger,
) -> Result<Built, Failure> {
    let survivors = survivor::examine(disk, request, options)?;
    let directories = Directories::divide(disk, &survivors, request, options)?;
    let Directories {
        ours,
        foreign,
        choice,
        state,
        lost_result,
        report,
    } = &directories;
    let plan = choice.as_ref().map(|choice| &choice.plan);
    let backup = backup_check::compare(disk, ours, choice.as_ref(), options);
    let ignored = if foreign.is_empty() { "" } else { IGNORED };
    let has_rivals = backup.verdict != Verdict::NothingLater || !foreign.is_empty();
    let offers_restore =
        matches!(backup.verdict, Verdict::Ahead { .. } | Verdict::Undecided) && !options.ignores_backup;
    let intact = choice.as_ref().filter(|choice| choice.has_quorum());
    if let Some(choice) = intact
        && !offers_restore
    {
        let report = format!("{report}{ignored}{}", backup.text);
        return Err(refusals::intact_quorum(choice, ours, has_rivals, &report));
    }
    let former = survivors[0].overview.former_member();
    let described = options.described(state, former.as_ref());
    let mut known = described.iter().chain(state.members.values()).chain(&former);
    let own = match &options.name {
        Some(name) => known.find(|member| member.name == *name),
        None => options
            .configured(state)
            .or_else(|| recovered_member(ours, plan, state, former.as_ref())),
    };
    let output = output_dir(disk, request, options)?;
    let wal_dir = survivor::separate_wal(&survivors[0].overview.config);
    let commands = || steps::file_commands(disk, &request.data_dir, wal_dir.as_deref(), &output);
    let damaged = choice::further_but_damaged(ours, plan);
    if offers_restore {
        let offer = restore_offer::Offer {
            request,
            options: RecoverOptions {
                is_dry_run: false,
                backup: None,
                ..options.clone()
            },
            is_unnamed: former.is_none() && options.name.is_none(),
            file_commands: commands(),
            can_resume: intact.is_some(),
            damaged: damaged.as_ref(),
            last_written: plan.and_then(|plan| report::last_written(disk, plan)),
        };
        return Err(offer.refusal(&backup, &(report.clone() + &report::missing_wals(&survivors))));
    }
    let mut report = report.clone();
    if let Some(lost) = lost_result {
        if let Some(refusal) = lost.refusal(disk, &directories, request, options, &output) {
            return Err(refusal);
        }
        report += &LostResult::hint(!foreign.is_empty());
    }
    if let Some(damaged) = damaged {
        let again = refusals::after_acceptance(disk, &damaged, ours, request, options);
        return Err(refusals::damaged_database(&damaged, plan, &again, &report));
    }
    let Some(choice) = choice else {
        return Err(refusals::nothing_left(&report, &backup.text));
    };
    let Some(own) = own else {
        let named = options.name.as_ref().map(|name| format!(" {name:?}")).unwrap_or_default();
        return Err(Failure::new(format!("the database names no member{named}")).advise(report));
    };
    let mut point = point_of(&choice.plan, choice::cluster_id(ours));
    let outcome = if options.is_dry_run {
        format!(
            "Dry run: {} would hold a new one-member cluster: {}. The steps below apply only after a real run",
            output.display(),
            display_name(own)
        )
    } else {
        let dirs = ours.iter().map(|found| found.overview.config.data_dir.as_path());
        // The WALs may be of a later birth than the database, so its label counts only without them.
        let (cluster, birth) = match (choice::cluster_id(ours), choice.plan.base.origin) {
            (None, Some(origin)) => (Some(origin.cluster), Some(origin.birth)),
            (cluster, _) => (cluster, None),
        };
        let surviving_data = SurvivingData {
            plan: choice.plan.clone(),
            origin: backup.origin,
            ancestry: Ancestry::read(disk, Predecessor::new(cluster, birth, own.id(), state), dirs),
        };
        let bump = request.bump(disk, &survivors, &choice.plan, backup.revision);
        let (outcome, ready) = build(disk, surviving_data, own, &output, bump, options, logger)?;
        point.revision = ready.source.point.revision;
        point.birth = divergence::last_of(ours, &choice.plan).and_then(|last| last.births().pop());
        outcome
    };
    Ok(Built {
        report: format!(
            "{report}\n{}\n{}\n{ignored}{}{}",
            report::plan(&choice.plan),
            report::loss(disk, choice, has_rivals),
            backup.text,
            report::warnings(&survivors, &choice.plan, own, options)
        ),
        steps: format!("{outcome}. {}", steps::describe(&commands(), own, state)),
        own: own.clone(),
        state: state.clone(),
        point,
    })
}

/// The revision and the birth are known only once the plan is built.
fn point_of(plan: &Plan, cluster: Option<ClusterId>) -> Point {
    Point {
        cluster: cluster.or(plan.base.origin.map(|origin| origin.cluster)).unwrap_or_default(),
        term: if plan.legs.is_empty() { 0 } else { plan.last.term },
        index: plan.last.index,
        ..Point::default()
    }
}

fn output_dir(disk: &DynDisk, request: &Recover, options: &RecoverOptions) -> Result<PathBuf, Failure> {
    let output = match options.in_place.as_ref().map(|it| &it.output).or(request.output_dir.as_ref()) {
        Some(output) => output.clone(),
        None if steps::is_unmovable(&request.data_dir) => request.data_dir.join("recovered"),
        None => steps::with_suffix(&request.data_dir, ".recovered"),
    };
    if disk.list(&output).is_ok_and(|entries| !entries.is_empty()) {
        return Err(Failure::new(format!(
            "data-dir {:?} not empty or could not be read",
            output.display().to_string()
        ))
        .advise(
            "An earlier recovery may have left it, outdated or incomplete. Unless a member has run on it, move it \
             aside, and repeat this command",
        ));
    }
    Ok(output)
}

/// The `--name` and the `--initial-cluster` of a cluster that has only this member.
fn alone(own: &Member) -> (&str, String) {
    let name = if own.name.is_empty() { "default" } else { &own.name };
    let pairs: Vec<String> = own.peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    (name, pairs.join(","))
}

/// The member's ID is derived from this, so two results have the same one only if they begin with equal keys and
/// revisions.
fn token(own: &Member, plan: &Plan, bump_revision: u64) -> String {
    format!("recovered-{}-{}-{}-{bump_revision}", own.id, plan.last.term, plan.last.index)
}

/// Writes the new data directory, and returns its description for the report.
fn build(
    disk: &DynDisk,
    mut surviving_data: SurvivingData,
    own: &Member,
    output: &Path,
    bump_revision: u64,
    options: &RecoverOptions,
    logger: Logger,
) -> Result<(String, Ready), Failure> {
    let mut own = own.clone();
    if let Some(in_place) = &options.in_place {
        (own.name, own.peer_urls) = (in_place.name.clone(), in_place.peer_urls.clone());
    }
    let own = &own;
    surviving_data.ancestry.recovered_to = Some((surviving_data.plan.last.term, surviving_data.plan.last.index));
    let ((name, initial_cluster), plan) = (alone(own), &surviving_data.plan);
    let restore = Restore {
        snapshot: plan.owner.db_path(),
        until: Until::Newest,
        name: name.to_owned(),
        data_dir: Some(output.to_owned()),
        wal_dir: None,
        initial_cluster,
        initial_cluster_token: token(own, plan, bump_revision),
        initial_advertise_peer_urls: own.peer_urls.join(","),
        skip_hash_check: true,
        bump_revision,
        mark_compacted: bump_revision > 0,
    };
    let ready = restore_from(disk, &restore, surviving_data, logger)?;
    let (output, revision) = (output.display(), ready.revision);
    Ok((
        format!("{output} holds a new one-member cluster: {name}, at revision {revision}"),
        ready,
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
    // The directory may be from before its member was replaced.
    let own = own.map(|own| state.members.values().find(|it| it.peer_urls == own.peer_urls).unwrap_or(own));
    own.or_else(|| known(found.iter().find(has_base)?.overview.member()?))
        .or_else(|| state.members.values().next())
}

pub(crate) fn display_name(member: &Member) -> String {
    match member.name.as_str() {
        "" => member.id().to_string(),
        name => name.to_owned(),
    }
}

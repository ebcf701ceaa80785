//! `recover`: creates a one-member cluster from the surviving data of a cluster that has lost its quorum.
//!
//! It inspects the data directories of stopped members, reports what each holds, and builds a new directory from the
//! most up-to-date data. The old directories are not changed. As after a restore, the result is a new cluster, so it
//! rejects any old member that returns.

mod backed_up;
mod choice;
mod divergence;
mod found;
mod steps;

use std::path::{Path, PathBuf};

use api::MemberId;
use backup::Moment;
use member::bootstrap::at_rest::AtRest;
use member::cluster::{Member, State};
use world::{DynDisk, OpenMode};

use self::choice::{Choice, of_one_cluster};
use self::found::{Found, entries, has_wal, wal_dir};
use crate::log::Tell;
use crate::print::shell_word;
use crate::progress::Progress;
use crate::restore::{Restore, Until, copy, restore_from};
use crate::{Failure, files};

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
pub struct Remains {
    database: PathBuf,
    log: Option<PathBuf>,
    /// Names the backup history that the old cluster wrote.
    pub(crate) origin: Option<backup::state::State>,
}

impl Remains {
    /// Copies the database to the new file `path`, and applies the WAL's later entries to it.
    pub fn fetch(&self, disk: &DynDisk, path: &Path) -> Result<(), Failure> {
        let failed = |action, path: &Path, error| Failure::new(compat::errno::at_path(action, path, &error));
        let from = disk
            .open(&self.database, OpenMode::Read)
            .map_err(|error| failed("open", &self.database, error))?;
        let to = disk
            .open(path, OpenMode::CreateNew(0o600))
            .map_err(|error| failed("create", path, error))?;
        let len = files::stat(disk, &self.database)?;
        copy(&*from, &*to, len)?;
        drop(to);
        let Some(log) = &self.log else { return Ok(()) };
        let broken = |error: &dyn std::fmt::Display| Failure::new(format!("{}: {error}", log.display()));
        let mut database = AtRest::open(disk, path).map_err(|error| broken(&error))?;
        let held = database.applied().0.0;
        let entries = entries(disk, log, Some(held)).map_err(|error| broken(&error))?.1.entries;
        let (all, mut progress) = (entries.len() as u64, Progress::new("applying"));
        for (entry, at) in entries.iter().zip(0..) {
            if entry.index.unwrap_or(0) <= held {
                continue;
            }
            database.apply(entry).map_err(|error| broken(&error))?;
            if database.should_commit() {
                database.commit().map_err(|error| broken(&error))?;
                progress.show(at, all);
            }
        }
        database.commit().map_err(|error| broken(&error))
    }
}

/// Recovers, and returns the report for the operator.
///
/// # Errors
/// Recovery is impossible, unnecessary or unsafe, or a disk operation failed. The old data directories are never
/// changed.
pub fn recover(disk: &DynDisk, what: &Recover, tell: Tell) -> Result<String, Failure> {
    recover_with(disk, what, &Options::default(), tell)
}

/// As [`recover`], with further options.
///
/// # Errors
/// As [`recover`].
pub fn recover_with(disk: &DynDisk, what: &Recover, options: &Options, tell: Tell) -> Result<String, Failure> {
    let found = examine(disk, what, options)?;
    let ours = of_one_cluster(&found);
    let Some(choice) = Choice::make(&ours) else {
        let report = report(&found, &ours, &State::default());
        return Err(Failure::new("no intact database was found")
            .advise(format!("{report}Restore the last snapshot or backup: etcdutl snapshot restore")));
    };
    let report = report(&found, &ours, &choice.state);
    if let Some(why) = divergence::find(&ours, &choice) {
        return Err(refuse_divergent(&why, &ours, &report));
    }
    if choice.has_quorum() {
        return Err(refuse_with_quorum(&choice, &ours, &report));
    }
    let own = match &options.name {
        Some(name) => choice.state.members.values().find(|member| member.name == *name),
        None => own(&found[0], &choice),
    };
    let Some(own) = own else {
        let named = options.name.as_ref().map(|name| format!(" {name:?}")).unwrap_or_default();
        return Err(Failure::new(format!("the database names no member{named}")).advise(report));
    };
    let output = what.output_dir.clone().unwrap_or_else(|| match steps::is_fixed(&what.data_dir) {
        true => what.data_dir.join("recovered"),
        false => steps::with_suffix(&what.data_dir, ".recovered"),
    });
    if disk.list(&output).is_ok_and(|entries| !entries.is_empty()) {
        return Err(Failure::new(format!(
            "data-dir {:?} not empty or could not be read",
            output.display().to_string()
        ))
        .advise("It may be the result of an earlier recovery: use it, remove it, or give another --output-dir"));
    }
    let backed_up::Comparison { text: backup, origin } = backed_up::compare(disk, &ours, &choice, options)?;
    let outcome = match options.is_dry_run {
        true => format!("Dry run: {} would hold a new one-member cluster: {}", output.display(), called(own)),
        false => build(disk, &choice, own, &output, what.bump_revision, origin, tell)?,
    };
    let (taken, lost, doubts) = (taken(&choice), lost(&choice), doubts(disk, &found, own, options));
    let commands = steps::file_commands(&what.data_dir, separate_wal(&found[0]).as_deref(), &output);
    let next = steps::describe(&commands, own, &choice.state);
    Ok(format!("{report}\n{taken}\n{lost}\n{backup}{doubts}\n{outcome}. {next}"))
}

/// Inspects each directory. A missing one is an error, so that a mistyped path does not count as a lost member.
fn examine(disk: &DynDisk, what: &Recover, options: &Options) -> Result<Vec<Found>, Failure> {
    let wal_dirs = &options.compare_wal_dirs;
    if !wal_dirs.is_empty() && wal_dirs.len() != what.compare.len() {
        return Err(Failure::arguments(
            "give one --compare-wal-dir for each --compare, in the same order",
        ));
    }
    let exists = |path: &Path| disk.exists(path).unwrap_or(false);
    if let Some(dir) = [&what.data_dir]
        .into_iter()
        .chain(&options.wal_dir)
        .chain(wal_dirs)
        .find(|dir| !exists(dir))
    {
        return Err(Failure::new(format!("{} does not exist", dir.display()))
            .advise("Check the path. If its disk is lost, create the directory empty"));
    }
    if let Some(dir) = what.compare.iter().find(|dir| !exists(&dir.join("member"))) {
        let text = format!("--compare={}: not a data directory: it has no member subdirectory", dir.display());
        return Err(Failure::new(text).advise("Check the path. If that member's data is lost, leave it out"));
    }
    let others = what.compare.iter().enumerate().map(|(at, dir)| (dir, wal_dirs.get(at)));
    let dirs = [(&what.data_dir, options.wal_dir.as_ref())].into_iter().chain(others);
    dirs.map(|(dir, wal_dir)| Found::look(disk, dir, wal_dir.map(PathBuf::as_path)))
        .collect()
}

/// The WAL directory, if it is given or linked outside `member`.
fn separate_wal(found: &Found) -> Option<PathBuf> {
    let (real, member) = (found.wal_dir.canonicalize().ok()?, found.dir.join("member").canonicalize());
    let is_linked = found.wal_dir == wal_dir(&found.dir);
    let is_inside = member.is_ok_and(|member| real.starts_with(member));
    (!is_inside).then(|| if is_linked { real } else { found.wal_dir.clone() })
}

/// Writes the new data directory, and returns its description for the report.
fn build(
    disk: &DynDisk,
    choice: &Choice<'_>,
    own: &Member,
    output: &Path,
    bump_revision: u64,
    origin: Option<backup::state::State>,
    tell: Tell,
) -> Result<String, Failure> {
    let name = if own.name.is_empty() { "default" } else { &own.name };
    let initial: Vec<String> = own.peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    let restore = Restore {
        snapshot: files::database_of(&choice.database.dir),
        until: Until::Newest,
        name: name.to_owned(),
        data_dir: Some(output.to_owned()),
        wal_dir: None,
        initial_cluster: initial.join(","),
        // A new token gives a new cluster ID, so that no member of the old cluster mistakes this one for its own.
        initial_cluster_token: format!("recovered-{}-{}-{}", own.id, choice.reach.term, choice.reach.index),
        initial_advertise_peer_urls: own.peer_urls.join(","),
        skip_hash_check: true,
        bump_revision,
        mark_compacted: bump_revision > 0,
    };
    let remains = Remains {
        database: restore.snapshot.clone(),
        log: choice.log.map(|found| found.wal_dir.clone()),
        origin,
    };
    let ready = restore_from(disk, &restore, remains, tell)?;
    Ok(format!(
        "{} holds a new one-member cluster: {name}, at revision {}",
        output.display(),
        ready.revision
    ))
}

/// What the operator must rule out before using the result.
fn doubts(disk: &DynDisk, found: &[Found], own: &Member, options: &Options) -> String {
    let without_wal = found
        .iter()
        .filter(|found| found.database.is_ok() && !has_wal(disk, &found.wal_dir));
    let warn = |found: &Found| {
        format!(
            "Warning: {} has no WAL, so its newest writes are missing. If the member has a --wal-dir, do not use this \
             result: recover again with --wal-dir or --compare-wal-dir.\n",
            found.dir.display()
        )
    };
    let mut text: String = without_wal.map(warn).collect();
    if found[0].member().is_none() && options.name.is_none() {
        let (dir, name) = (found[0].dir.display(), called(own));
        text += &format!(
            "Warning: no WAL identifies the member of {dir}. If it is not {name}, recover again with --name.\n"
        );
    }
    text
}

fn refuse_divergent(why: &str, ours: &[&Found], report: &str) -> Failure {
    let command = |found: &&Found| {
        let wal_dir = separate_wal(found).map(|dir| format!(" --wal-dir={}", shell_word(dir.display())));
        format!(
            "\n  etcdutl recover --data-dir={}{}",
            shell_word(found.dir.display()),
            wal_dir.unwrap_or_default()
        )
    };
    Failure::new(format!("the directories hold different histories: {why}")).advise(format!(
        "{report}Members were probably restarted on empty or rolled back disks. Do not start them together. Copy every \
         directory, then recover from the one whose revision shows the data that you want:{}",
        ours.iter().map(command).collect::<String>()
    ))
}

/// The member that becomes the new cluster: the owner of `--data-dir` if that is known, else the owner of the chosen
/// database, else the first member.
fn own<'f>(first: &Found, choice: &'f Choice<'_>) -> Option<&'f Member> {
    let before = choice.database.database.as_ref().ok().map(|database| &database.members);
    // A member that the WAL removes is still listed in the database.
    let known = |id: MemberId| choice.state.members.get(&id.0).or_else(|| before?.members.get(&id.0));
    let taken = || choice.database.member().and_then(known);
    first
        .member()
        .and_then(known)
        .or_else(taken)
        .or_else(|| choice.state.members.values().next())
}

fn called(member: &Member) -> String {
    match member.name.as_str() {
        "" => member.id().to_string(),
        name => name.to_owned(),
    }
}

fn listed(members: &[&Member]) -> String {
    let mut names: Vec<_> = members.iter().map(|member| called(member)).collect();
    names.sort_unstable();
    names.join(", ")
}

/// A paragraph for each directory.
fn report(found: &[Found], ours: &[&Found], state: &State) -> String {
    let describe = |found: &Found| {
        let who = match found.member() {
            _ if !ours.iter().any(|ours| std::ptr::eq(*ours, found)) => {
                "belongs to another cluster, ignored".to_owned()
            }
            None => "unknown member (no WAL identifies it)".to_owned(),
            Some(id) => match state.members.get(&id.0) {
                Some(member) if member.is_learner => format!("{} ({id}), a learner", called(member)),
                Some(member) => format!("{} ({id})", called(member)),
                None if state.removed.contains(&id.0) => format!("{id}, which was removed from the cluster"),
                None => id.to_string(),
            },
        };
        let log = match &found.log {
            Ok(log) => format!("intact, up to Raft index {} (term {})", log.last.index, log.last.term),
            Err(problem) => format!("not usable: {problem}"),
        };
        let database = match &found.database {
            Ok(database) => format!("intact, up to Raft index {}, revision {}", database.last.index, database.revision),
            Err(problem) => format!("not usable: {problem}"),
        };
        format!("{}: {who}\n  WAL       {log}\n  database  {database}\n", found.dir.display())
    };
    found.iter().map(describe).collect()
}

fn refuse_with_quorum(choice: &Choice<'_>, ours: &[&Found], report: &str) -> Failure {
    let (whole, voters) = (choice.whole.len(), choice.voters());
    let text = format!(
        "nothing is lost: {whole} of {voters} voters are intact, and {} are a quorum",
        choice.quorum()
    );
    let is_whole = |found: &&&Found| found.member().is_some_and(|id| choice.whole.contains(&id));
    let dirs: Vec<String> = ours.iter().filter(is_whole).map(|found| found.dir.display().to_string()).collect();
    let voters = choice.state.members.values().filter(|member| !member.is_learner);
    let others = voters.filter(|member| !choice.whole.contains(&member.id()));
    let replace = others.map(|member| {
        let urls = shell_word(member.peer_urls.join(","));
        format!("\n  etcdctl member replace {} --peer-urls={urls}", shell_word(called(member)))
    });
    let replace: String = replace.collect();
    let then = if replace.is_empty() {
        String::new()
    } else {
        format!(". Then replace the others:{replace}")
    };
    Failure::new(text).advise(format!(
        "{report}Start the members with these directories as usual: {}{then}",
        dirs.join(", ")
    ))
}

fn taken(choice: &Choice<'_>) -> String {
    let database = choice.database.dir.display();
    let end = format!("Raft index {} (term {})", choice.reach.index, choice.reach.term);
    match choice.log {
        Some(log) if log.dir == choice.database.dir => format!("{database} is the most up to date: it reaches {end}."),
        Some(log) => format!(
            "The WAL in {} is the most up to date: it reaches {end}, and is replayed onto the database in {database}.",
            log.dir.display()
        ),
        None => format!("The database in {database} is the most up to date: it reaches {end}."),
    }
}

fn lost(choice: &Choice<'_>) -> String {
    if !choice.may_lack() {
        return "No acknowledged write is lost: each one is in at least one of these WALs.".to_owned();
    }
    let written = choice.log.and_then(|found| found.log.as_ref().ok()?.written);
    let when = written.map_or_else(String::new, |millis| {
        format!(" (written at {})", Moment::from_millis(millis).rfc3339())
    });
    let lost: Vec<&Member> = choice.lost.iter().collect();
    format!(
        "Possible data loss: writes after that Raft index{when} that reached only {}.",
        listed(&lost)
    )
}

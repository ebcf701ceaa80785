//! Finds the directories that the flags name, and has each assessed.

use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId};
use lifecycle::{Assessment, Config, Lineage, LineageFiles, OpenError, Owner, unused_path};
use world::DynDisk;

use super::{Recover, RecoverOptions, refusals, steps};
use crate::print::shell_word;
use crate::{Failure, files};

/// A missing directory is an error, so that a mistyped path does not count as a lost member.
pub(crate) fn examine(disk: &DynDisk, request: &Recover, options: &RecoverOptions) -> Result<Vec<Assessment>, Failure> {
    let wal_dirs = &options.compare_wal_dirs;
    if !wal_dirs.is_empty() && wal_dirs.len() != request.compare.len() {
        return Err(Failure::arguments(
            "give one --compare-wal-dir for each --compare, in the same order",
        ));
    }
    let exists = |path: &Path| disk.exists(path).unwrap_or(false);
    let named = [&request.data_dir].into_iter().chain(&options.wal_dir).chain(wal_dirs);
    let missing: Vec<String> = named.filter(|dir| !exists(dir)).map(|dir| shell_word(dir.display())).collect();
    if let Some(dir) = missing.first() {
        return Err(Failure::new(format!("{dir} does not exist")).advise(format!(
            "Check the path. If its disk is lost, create the directory empty:\n  mkdir -p -- {}\n  {}",
            missing.join(" "),
            refusals::command(request, options)
        )));
    }
    let is_member_dir = |dir: &&PathBuf| !exists(&dir.join("member")) && exists(&dir.join("snap"));
    if let Some(dir) = [&request.data_dir].into_iter().chain(&request.compare).find(is_member_dir) {
        return Err(not_a_data_directory(disk, dir));
    }
    if let Some(dir) = request.compare.iter().find(|dir| !exists(&dir.join("member"))) {
        let text = format!("--compare={}: not a data directory: it has no member subdirectory", dir.display());
        return Err(Failure::new(text).advise("Check the path. If that member's data is lost, leave it out"));
    }
    let others = request.compare.iter().enumerate().map(|(at, dir)| (dir, wal_dirs.get(at)));
    let dirs = [(&request.data_dir, options.wal_dir.as_ref())].into_iter().chain(others);
    dirs.map(|(dir, wal_dir)| assess(disk, dir, wal_dir.cloned())).collect()
}

/// `dir` is `member`, or an original that the printed commands have renamed.
fn not_a_data_directory(disk: &DynDisk, dir: &Path) -> Failure {
    let dir = std::path::absolute(dir.components().as_path()).unwrap_or_else(|_| dir.to_owned());
    let advice = match dir.parent() {
        Some(parent) if dir.ends_with("member") => format!("Name {} instead", shell_word(parent.display())),
        _ => {
            let parent = shell_word(unused_path(disk, &steps::with_suffix(&dir, ".dir")).display());
            let dir = shell_word(dir.display());
            format!("Name {parent} instead, after:\n  mkdir {parent} && ln -s {dir} {parent}/member")
        }
    };
    Failure::new(format!("{} is not a data directory, but the subdirectory of one", dir.display())).advise(advice)
}

fn assess(disk: &DynDisk, dir: &Path, wal_dir: Option<PathBuf>) -> Result<Assessment, Failure> {
    let config = Config {
        wal_dir,
        ..Config::single("", dir.to_owned(), "", "")
    };
    let (given, own) = (identity(disk, &config.wal_dir()), identity(disk, &config.default_wal_dir()));
    if given.zip(own).is_some_and(|(given, own)| given != own) {
        let text = format!(
            "{} is another member's WAL: {} has its own",
            config.wal_dir().display(),
            dir.display()
        );
        return Err(Failure::new(text));
    }
    if let Some(owner) = Owner::of_wal(disk, &config.wal_dir())
        && let Ok(Some(advice)) = LineageFiles::new(disk, &config.member_dir()).mistaken_founding(owner)
    {
        let text = format!("the member of {} has founded a cluster beside one that lists it", dir.display());
        return Err(Failure::new(text).advise(advice));
    }
    Assessment::read(disk, &config).map_err(failure)
}

pub(crate) fn lineage(disk: &DynDisk, found: &Assessment) -> Option<Lineage> {
    LineageFiles::new(disk, &found.overview.config.member_dir()).lineage().ok()?
}

/// A forced member keeps its cluster ID and its backup state, but not its predecessor's later entries.
pub(crate) fn was_forced(disk: &DynDisk, found: &Assessment) -> bool {
    lineage(disk, found).is_some_and(|lineage| lineage.is_forced())
}

pub(crate) fn failure(error: OpenError) -> Failure {
    match error {
        OpenError::Disk { path, error } => Failure::new(compat::errno::at_path("access", &path, &error)),
        OpenError::DatabaseLocked(path) => files::open_failure(&bolt::OpenError::Locked, &path),
        error => Failure::new(error.to_string()),
    }
}

pub(crate) fn wal_dir(dir: &Path) -> PathBuf {
    dir.join("member/wal")
}

/// The WAL directory, if it is given or linked outside `member`.
pub(crate) fn separate_wal(config: &Config) -> Option<PathBuf> {
    let (real, member) = (config.wal_dir().canonicalize().ok()?, config.member_dir().canonicalize());
    let is_linked = config.wal_dir() == config.default_wal_dir();
    let is_inside = member.is_ok_and(|member| real.starts_with(member));
    (!is_inside).then(|| if is_linked { real } else { config.wal_dir() })
}

pub(crate) fn identity(disk: &DynDisk, wal_dir: &Path) -> Option<(ClusterId, MemberId)> {
    Owner::of_wal(disk, wal_dir).map(|owner| (owner.cluster, owner.member))
}

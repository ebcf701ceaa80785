//! The reasons not to recover, each with the commands to run instead.

use std::cmp::Reverse;
use std::path::PathBuf;

use lifecycle::{Assessment, Config, Plan, Remedy};
use world::DynDisk;

use super::choice::Choice;
use super::survivor::was_forced;
use super::{Recover, RecoverOptions, display_name, divergence};
use crate::Failure;
use crate::print::shell_word;

const CUT_OFF: &str = "Possible data loss: a WAL is damaged or cut off at its end. After a power failure, no write in \
    that part was acknowledged. After a bad copy or a disk fault, some may have been.\n";

/// The command line for these flags.
pub(crate) fn command(request: &Recover, options: &RecoverOptions) -> String {
    command_with(request, options, "")
}

/// `further` are more flags, each after a space.
pub(crate) fn command_with(request: &Recover, options: &RecoverOptions, further: &str) -> String {
    let in_place = options.in_place.as_ref();
    let mut text = "etcdutl recover".to_owned() + in_place.map_or("", |_| " --in-place");
    let paths: [(&str, &[PathBuf]); 5] = [
        ("data-dir", std::slice::from_ref(&request.data_dir)),
        ("wal-dir", options.wal_dir.as_slice()),
        ("compare", &request.compare),
        ("compare-wal-dir", &options.compare_wal_dirs),
        ("output-dir", request.output_dir.as_slice()),
    ];
    // In place, the settings have the first two.
    for (flag, paths) in paths.into_iter().skip(in_place.map_or(0, |_| 2)) {
        text.extend(paths.iter().map(|path| format!(" --{flag}={}", shell_word(path.display()))));
    }
    let values = [
        ("name", options.name.clone()),
        ("peer-urls", Some(options.peer_urls.join(",")).filter(|urls| !urls.is_empty())),
        ("backup", options.backup.as_deref().and_then(super::backup_check::printable)),
        (
            "bump-revision",
            (request.bump_revision != lifecycle::REVISION_BUMP).then(|| request.bump_revision.to_string()),
        ),
    ];
    text.extend(
        values
            .into_iter()
            .filter_map(|(flag, value)| Some(format!(" --{flag}={}", shell_word(value?)))),
    );
    text.extend(options.ignores_backup.then_some(" --ignore-backup"));
    text.extend(options.is_dry_run.then_some(" --dry-run"));
    text + further + in_place.map_or("", |it| &it.words)
}

/// A line with the command for only these directories.
pub(crate) fn only(config: &Config, others: &[&Config], request: &Recover, options: &RecoverOptions) -> String {
    let (name, peer_urls, in_place) = if config.data_dir == request.data_dir {
        (options.name.clone(), options.peer_urls.clone(), options.in_place.clone())
    } else {
        (None, Vec::new(), None)
    };
    let request = Recover {
        data_dir: config.data_dir.clone(),
        compare: others.iter().map(|other| other.data_dir.clone()).collect(),
        ..request.clone()
    };
    let mut options = RecoverOptions {
        wal_dir: config.wal_dir.clone(),
        compare_wal_dirs: Vec::new(),
        name,
        peer_urls,
        in_place,
        ..options.clone()
    };
    if others.iter().any(|other| other.wal_dir.is_some()) {
        options.compare_wal_dirs = others.iter().map(|other| other.wal_dir()).collect();
    }
    format!("\n  {}", command(&request, &options))
}

/// `later` is one of the `foreign` directories, which the recovery would ignore.
pub(crate) fn later_cluster(
    later: &Assessment,
    reason: &str,
    foreign: &[&Assessment],
    request: &Recover,
    options: &RecoverOptions,
    report: &str,
) -> Failure {
    let later = &later.overview.config;
    let others = foreign.iter().map(|found| &found.overview.config);
    let others: Vec<&Config> = others.filter(|other| other.data_dir != later.data_dir).collect();
    Failure::new(format!("{} {reason}", later.data_dir.display())).advise(format!(
        "{report}Its cluster may have writes that the other directories lack. To give them up, leave its directories \
         out. To keep them, start its cluster; if that has no quorum either, run:{}",
        only(later, &others, request, options)
    ))
}

pub(crate) fn divergent(
    disk: &DynDisk,
    reason: &str,
    ours: &[&Assessment],
    request: &Recover,
    options: &RecoverOptions,
    report: &str,
) -> Failure {
    let mut histories: Vec<_> = ours.iter().filter_map(|found| divergence::history_of(disk, found, ours)).collect();
    histories.sort_by_key(|(_, plan)| Reverse(plan.last.index));
    let commands = histories.iter().map(|(found, _)| {
        let configs: Vec<&Config> = found.iter().map(|found| &found.overview.config).collect();
        only(configs[0], &configs[1..], request, options)
    });
    let cause = match ours.iter().find(|found| was_forced(disk, found)) {
        Some(forced) => format!(
            "{} was once started with --force-new-cluster. If the others are from before that, only it has the later writes",
            forced.overview.config.data_dir.display()
        ),
        None => "Members were probably restarted on empty or rolled back disks".to_owned(),
    };
    Failure::new(format!("the directories hold different histories: {reason}")).advise(format!(
        "{report}{cause}. Do not start them together. Copy every directory, then recover from the one whose revision \
         shows the data that you want. They are sorted by Raft index, the highest first:{}",
        commands.collect::<String>()
    ))
}

/// With `has_rivals`, the report warns of a backup or another cluster that may have later writes.
pub(crate) fn intact_quorum(choice: &Choice, ours: &[&Assessment], has_rivals: bool, report: &str) -> Failure {
    let (intact, voters) = (choice.intact.len(), choice.voters());
    let (verdict, warning) = match choice.may_have_lost_writes() {
        true => ("a recovery would keep nothing more", CUT_OFF),
        false if has_rivals => ("a recovery would keep nothing more", ""),
        false => ("nothing is lost", ""),
    };
    let text = format!(
        "{verdict}: {intact} of {voters} voters are intact, and {} are a quorum",
        choice.quorum()
    );
    let intact = ours.iter().filter(|found| found.is_intact()).map(|found| &found.overview);
    let intact = intact.filter(|found| found.member().is_some_and(|id| choice.intact.contains(&id)));
    let dirs: Vec<String> = intact.map(|found| found.config.data_dir.display().to_string()).collect();
    let voters = choice.state.members.values().filter(|member| !member.is_learner);
    let others = voters.filter(|member| !choice.intact.contains(&member.id()));
    let replace = others.map(|member| {
        let (member, peer_urls) = (&display_name(member), &member.peer_urls.join(","));
        format!("\n  {}", Remedy::Replace { member, peer_urls })
    });
    let replace: String = replace.collect();
    let then = if replace.is_empty() {
        String::new()
    } else {
        format!(". Then replace the others:{replace}")
    };
    Failure::new(text).advise(format!(
        "{report}{warning}Start the members with these directories as usual: {}{then}",
        dirs.join(", ")
    ))
}

/// A line with the command to run once the damaged database is accepted. It leaves out the directories that contribute
/// nothing, and whose correct values would then look like another history.
pub(crate) fn after_acceptance(
    disk: &DynDisk,
    damaged: &Plan,
    ours: &[&Assessment],
    request: &Recover,
    options: &RecoverOptions,
) -> String {
    let contributes = |config: &Config| damaged.legs.iter().any(|leg| leg.owner.data_dir == config.data_dir);
    let mut kept: Vec<&Config> = ours.iter().map(|found| &found.overview.config).collect();
    kept.retain(|config| contributes(config) || !damaged.is_contradicted_by(disk, config));
    match kept.split_first() {
        Some((first, others)) if kept.len() < ours.len() => only(first, others, request, options),
        _ => format!("\n  {}", command(request, options)),
    }
}

/// Only the operator can weigh wrong values against lost writes. `trusted` is the best plan without that database.
pub(crate) fn damaged_database(damaged: &Plan, trusted: Option<&Plan>, again: &str, report: &str) -> Failure {
    let path = damaged.owner.db_path();
    let (text, instead) = match trusted {
        Some(plan) => (
            "only a damaged database has the latest writes",
            format!("move that file away, and recover up to Raft index {}", plan.last.index),
        ),
        None => (
            "no intact database was found",
            "restore a snapshot or backup (etcdutl snapshot restore; the recovery guide shows how to add the WAL to a snapshot)".to_owned(),
        ),
    };
    Failure::new(text).advise(format!(
        "{report}Possible data loss: {} leads to Raft index {}, but keys may be wrong or missing in it. Either {instead}, \
         or accept the damaged data as valid:\n  {}{again}",
        path.display(),
        damaged.last.index,
        Remedy::Accept(&damaged.owner.data_dir),
    ))
}

pub(crate) fn nothing_left(report: &str, backup: &str) -> Failure {
    Failure::new("no intact database was found").advise(format!(
        "{report}{backup}In these directories, no data is left that can be proven. Name any other data or WAL directory \
         with --compare or --wal-dir. If a WAL and a snapshot are left, follow \"Add a WAL to a snapshot\" in the \
         recovery guide. Otherwise, restore the last snapshot or backup: etcdutl snapshot restore. Without one, bbolt \
         surgery on a copy may save a part of a corrupt database. To begin again without data, move the data and WAL \
         directories aside"
    ))
}

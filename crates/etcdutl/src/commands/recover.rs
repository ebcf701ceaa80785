//! The command lines of `recover` and `rejoin`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use api::ClusterId;
use compat::cobra::{Command, Flag, Kind, Values};
use serde_json::json;

use super::backups::{self, IDENTITY, TO_INDEX, TO_REVISION, TO_TIME};
use super::{Run, disk, path, report};
use crate::in_place::{self, Data, Rejoin, Sources};
use crate::recover::{self, Recover, RecoverOptions};
use crate::{Failure, Until, log};

const ENV_FILE: Flag = Flag::new(
    "env-file",
    Kind::List,
    "",
    "Files with the member's ETCD_* variables; empty means those of the etcd service, unless its flags follow --",
);

pub(super) const RECOVER: Command<Run> = Command {
    long: "Creates a new cluster of one member, from surviving data directories, a snapshot or a backup.

With --in-place, it reads the settings of this host's stopped member, replaces its files, and keeps the old ones. It
prints the command for the other hosts. If it is interrupted, repeat it. For a member that the etcd service does not run,
give --env-file, or the member's flags after --.

With --data-dir, it writes a new directory instead, and prints the steps that put it in place.",
    flags: &[
        Flag::new(
            "in-place",
            Kind::Bool,
            "false",
            "Recover this host's member in its own directories",
        ),
        Flag::new(
            "undo",
            Kind::Text,
            "",
            "Put back this host's files from before the recovery with this cluster ID, and keep the new ones",
        ),
        ENV_FILE,
        Flag::new(
            "from-snapshot",
            Kind::Text,
            "",
            "With --in-place: use this snapshot file in place of the data directories",
        ),
        Flag::new(
            "skip-hash-check",
            Kind::Bool,
            "false",
            "With --from-snapshot: accept a database that was copied from a data directory",
        ),
        TO_REVISION,
        TO_TIME,
        TO_INDEX,
        Flag::new("data-dir", Kind::Text, "", "The member's data directory, without --in-place"),
                Flag::new(
                    "compare",
                    Kind::List,
                    "",
                    "Data directories of other surviving members; the most up-to-date data is used (repeatable)",
                ),
                Flag::new("wal-dir", Kind::Text, "", "The member's --wal-dir, if it has one"),
                Flag::new(
                    "compare-wal-dir",
                    Kind::List,
                    "",
                    "The --wal-dir of each --compare directory, in the same order",
                ),
                Flag::new(
                    "name",
                    Kind::Text,
                    "",
                    "The member to recover as; empty means the one that the WAL names",
                ),
                Flag::new(
                    "peer-urls",
                    Kind::List,
                    "",
                    "With --name: the member's peer URLs; the cluster then need not list it",
                ),
                Flag::new(
                    "backup",
                    Kind::Text,
                    "",
                    "The cluster's --backup-to; empty means the one that the data directory names",
                ),
                Flag::new(
                    "from-backup",
                    Kind::Text,
                    "",
                    "Use the backup history at this URL in place of the databases",
                ),
                IDENTITY,
                Flag::new(
                    "discard-newer",
                    Kind::Bool,
                    "false",
                    "With --in-place and --from-backup, set this host's data aside even if the backup lacks it",
                ),
                Flag::new(
                    "ignore-backup",
                    Kind::Bool,
                    "false",
                    "Recover even if the backup holds later writes",
                ),
                Flag::new(
                    "dry-run",
                    Kind::Bool,
                    "false",
                    "Examine the directories and print the plan; write nothing",
                ),
                Flag::new(
                    "output-dir",
                    Kind::Text,
                    "",
                    "The new data directory; empty means DATA-DIR.recovered, or DATA-DIR/recovered for a mount point",
                ),
                Flag::new(
                    "bump-revision",
                    Kind::Uint64,
                    "1000000000",
                    "Add this number to the latest revision, so that clients never see revisions decrease; 0 adds \
                     nothing",
                ),
    ],
    run: Some(run_recover),
    ..Command::new(
        "recover",
        "Creates a new cluster after a disaster, from surviving data directories, a snapshot or a backup",
    )
};

pub(super) const REJOIN: Command<Run> = Command {
    long: "Sets this host's data aside, so that its member joins a recovered cluster at its next start.

etcdutl recover --in-place prints this command. It reads the member's settings as that one does.",
    is_unabbreviated: true,
    flags: &[
        Flag::new("cluster-id", Kind::Text, "", "The ID of the recovered cluster").required(),
        Flag::new("peer-urls", Kind::List, "", "The peer URLs of all its hosts").required(),
        Flag::new(
            "recovered-to",
            Kind::Text,
            "",
            "How far the recovered data reached; the command refuses if this host has newer data",
        ),
        Flag::new("discard-newer", Kind::Bool, "false", "Set the data aside even if it is newer"),
        ENV_FILE,
    ],
    run: Some(run_rejoin),
    ..Command::new("rejoin", "Has this host's member join a cluster that was recovered on another host")
};

/// The flags that apply to only some of the three uses of `recover`.
const ONLY_IN_PLACE: [&str; 6] = ["from-snapshot", "skip-hash-check", "to-revision", "to-time", "to-index", "in-place"];
const ONLY_WITH_DATA_DIR: [&str; 6] = ["data-dir", "wal-dir", "name", "peer-urls", "dry-run", "output-dir"];
const OF_DIRECTORIES: [&str; 4] = ["compare", "compare-wal-dir", "backup", "ignore-backup"];

fn reject(flags: &Values, names: &[&str], reason: &str) -> Result<(), Failure> {
    match names.iter().find(|name| flags.given(name)) {
        Some(name) => Err(Failure::arguments(format!("--{name} {reason}"))),
        None => Ok(()),
    }
}

fn sources(arguments: &[OsString], flags: &Values) -> Sources {
    Sources {
        env_files: flags.list("env-file").to_vec(),
        flags: arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect(),
    }
}

fn cluster_id(flags: &Values, name: &str) -> Result<ClusterId, Failure> {
    let text = flags.text(name);
    let invalid =
        |_| Failure::arguments(format!("--{name}={text:?}: give the cluster ID that the recovery has printed"));
    u64::from_str_radix(text, 16).map(ClusterId).map_err(invalid)
}

fn survive_read_errors() -> Result<(), Failure> {
    world::survive_read_errors().map_err(|error| Failure::new(format!("cannot handle SIGBUS: {error}")))
}

/// An empty value is an unset shell variable, and must not select the data directories.
fn data(flags: &Values) -> Result<Data, Failure> {
    if !flags.given("from-backup") || !flags.flag("in-place") {
        reject(flags, &["discard-newer"], "needs --in-place and --from-backup")?;
    }
    if flags.given("from-snapshot") {
        let others = [&OF_DIRECTORIES[..], &["from-backup", "to-revision", "to-time", "to-index"]].concat();
        reject(flags, &others, "cannot be combined with --from-snapshot")?;
        return Ok(Data::Snapshot {
            path: path(flags.text("from-snapshot"))
                .ok_or_else(|| Failure::arguments("--from-snapshot needs a file"))?,
            skips_hash_check: flags.flag("skip-hash-check"),
        });
    }
    reject(flags, &["skip-hash-check"], "needs --from-snapshot")?;
    match flags.text("from-backup") {
        "" if flags.given("from-backup") => Err(Failure::arguments("--from-backup needs a backup's URL")),
        "" => reject(flags, &["to-revision", "to-time", "to-index"], "needs --from-backup").map(|()| Data::Directories),
        url => {
            let (url, until) = (backups::url(url.as_ref(), flags), backups::until(flags)?);
            if until != Until::Newest {
                reject(flags, &OF_DIRECTORIES, "cannot be combined with a restore point")?;
            }
            let discards_newer = flags.flag("discard-newer") || until != Until::Newest;
            Ok(Data::Backup {
                url,
                until,
                asked: match until {
                    Until::Time(_) => flags.text("to-time").to_owned(),
                    _ => until.to_string(),
                },
                discards_newer,
            })
        }
    }
}

fn run_recover(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    survive_read_errors()?;
    if flags.given("undo") {
        let others = [
            &ONLY_IN_PLACE[..],
            &ONLY_WITH_DATA_DIR,
            &OF_DIRECTORIES,
            &["from-backup", "bump-revision"],
        ];
        reject(flags, &others.concat(), "cannot be combined with --undo")?;
        let cluster = cluster_id(flags, "undo")?;
        let text = in_place::undo(&disk(), &sources(arguments, flags), cluster)?;
        return Ok(report(flags, json!({"undoneClusterId": cluster.to_string()}), text));
    }
    let request = Recover {
        // Drops a trailing slash, so that a suffix can be appended to the name.
        data_dir: Path::new(flags.text("data-dir")).components().collect(),
        compare: flags.list("compare").iter().map(PathBuf::from).collect(),
        output_dir: path(flags.text("output-dir")),
        bump_revision: flags.uint("bump-revision"),
    };
    let options = RecoverOptions {
        wal_dir: path(flags.text("wal-dir")),
        compare_wal_dirs: flags.list("compare-wal-dir").iter().map(PathBuf::from).collect(),
        name: Some(flags.text("name").to_owned()).filter(|name| !name.is_empty()),
        peer_urls: flags.list("peer-urls").to_vec(),
        is_dry_run: flags.flag("dry-run"),
        backup: Some(flags.text("backup").to_owned()).filter(|url| !url.is_empty()),
        ignores_backup: flags.flag("ignore-backup"),
        in_place: None,
    };
    if flags.flag("in-place") {
        reject(
            flags,
            &ONLY_WITH_DATA_DIR,
            "cannot be combined with --in-place, which reads the member's settings",
        )?;
        let sources = sources(arguments, flags);
        let (cluster, text) = in_place::recover(&disk(), &sources, &data(flags)?, (request, options), log::log_line)?;
        // A repeated command has only the stored text.
        let rejoin = text
            .lines()
            .find_map(|line| line.strip_prefix("  ").filter(|it| it.contains("etcdutl rejoin")));
        return Ok(report(
            flags,
            json!({"clusterId": cluster.to_string(), "rejoinCommand": rejoin}),
            text,
        ));
    }
    if !flags.given("data-dir") {
        return Err(Failure::new("required flag(s) \"data-dir\" not set")
            .advise("To recover this host's member in its own directories, give --in-place instead"));
    }
    reject(flags, &[&ONLY_IN_PLACE[..5], &["env-file"]].concat(), "needs --in-place")?;
    if options.name.is_none() {
        reject(flags, &["peer-urls"], "needs --name")?;
    }
    if let Some(extra) = arguments.first() {
        let text = format!("unexpected argument {extra:?}: give further data directories with --compare");
        return Err(Failure::arguments(text));
    }
    let built = match data(flags)? {
        Data::Backup { url, .. } => recover::from_backup::recover(&disk(), &request, &options, &url, log::log_line),
        _ => recover::from_directories(&disk(), &request, &options, log::log_line),
    }?;
    let facts = json!({"name": built.own.name, "reachedRevision": built.point.revision});
    Ok(report(flags, facts, built.with_steps()))
}

fn run_rejoin(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    survive_read_errors()?;
    let recovered_to = match (flags.flag("discard-newer"), flags.text("recovered-to").parse()) {
        (true, _) => None,
        (false, Ok(point)) => Some(point),
        (false, Err(())) => {
            return Err(Failure::arguments(
                "give --recovered-to as the recovery has printed it, or --discard-newer",
            ));
        }
    };
    let request = Rejoin {
        cluster: cluster_id(flags, "cluster-id")?,
        peer_urls: flags.list("peer-urls").to_vec(),
        recovered_to,
    };
    let text = in_place::rejoin(&disk(), &sources(arguments, flags), &request)?;
    Ok(report(flags, json!({"clusterId": request.cluster.to_string()}), text))
}

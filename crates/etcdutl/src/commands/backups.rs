//! The command line for continuous backups: `backup`, and the flags that choose a restore point.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::backup::{Moment, with_identity};
use compat::cobra::{Arguments, Command, Flag, Kind, Values};
use compat::duration::GoDuration;
use compat::gojson;
use compat::zap::{Level, field};

use super::{Run, disk, report};
use crate::backup::{self, Changes, Until};
use crate::print::Format;
use crate::restore::{Restore, restore_backup};
use crate::{Failure, log};

/// A history with a write this recent may belong to a running cluster.
const RECENT: Duration = Duration::from_secs(60);

pub const IDENTITY: Flag = Flag::new(
    "identity",
    Kind::List,
    "",
    "File or pipe with the secret age keys of an encrypted backup (repeatable)",
);
pub(crate) const TO_REVISION: Flag = Flag::new(
    "to-revision",
    Kind::Int64,
    "0",
    "Backups only: restore to the last point at which this was the latest revision; 0 means the latest point",
);
pub(crate) const TO_TIME: Flag = Flag::new(
    "to-time",
    Kind::Text,
    "",
    "Backups only: restore to this time, such as 2026-12-18T08:00:00Z, or to a duration ago, such as 3h or 2d",
);
pub(crate) const TO_INDEX: Flag = Flag::new(
    "to-index",
    Kind::Uint64,
    "0",
    "Backups only: restore to this Raft index, as printed by an earlier restore",
);

pub(crate) const BACKUP: Command<Run> = Command {
    commands: &[
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[IDENTITY],
            run: Some(run_list),
            ..Command::new(
                "list <URL>",
                "Lists the histories of a backup and the time range that each can restore",
            )
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[IDENTITY],
            run: Some(run_verify),
            ..Command::new("verify <URL>", "Reads the whole backup and reports corrupt or missing objects")
        },
        Command {
            arguments: Arguments::Exactly(2),
            flags: &[
                IDENTITY,
                Flag::new("prefix", Kind::Bool, "false", "Show every key with the given prefix"),
                Flag::new(
                    "since",
                    Kind::Text,
                    "",
                    "Show only changes from this revision or time on, or within a duration such as 3h or 2d; empty shows all",
                ),
            ],
            run: Some(run_history),
            ..Command::new(
                "history <URL> <key>",
                "Shows the revision, time and operation of each change of a key",
            )
        },
        Command {
            arguments: Arguments::Exactly(2),
            flags: &[IDENTITY, TO_REVISION, TO_TIME, TO_INDEX],
            run: Some(run_export),
            ..Command::new("export <URL> <filename>", "Exports a restore point of a backup as a snapshot file")
        },
        Command {
            long: "Restores a point of a backup into a temporary file in TMPDIR, and checks the result against what the \
                   cluster has recorded. It only reads the target.\n\nIt exits with 1 unless every check succeeds.",
            arguments: Arguments::Exactly(1),
            flags: &[
                IDENTITY,
                TO_REVISION,
                TO_TIME,
                TO_INDEX,
                Flag::new(
                    "max-age",
                    Kind::Text,
                    "",
                    "Fail if the restore point is older than this duration, such as 5m or 2d",
                ),
            ],
            run: Some(run_drill),
            ..Command::new("drill <URL>", "Proves that a backup can be restored, and reports its age")
        },
        Command {
            long: "Deletes one history, which the URL must name. Members never delete that of another cluster, because it may \
                   still run.\n\nIt refuses the last history of a target that can be restored.",
            arguments: Arguments::Exactly(1),
            run: Some(run_retire),
            ..Command::new("retire <URL>", "Deletes the history of a cluster that is gone")
        },
    ],
    run: Some(run_unknown),
    ..Command::new("backup <subcommand>", "Inspects and exports continuous backups (etcd --backup-to)")
};

/// The restore point that the `--to-*` flags select.
pub(crate) fn until(flags: &Values) -> Result<Until, Failure> {
    // An empty time is an unset shell variable, not a request for the newest state.
    let to_time = flags.given("to-time").then(|| flags.text("to-time"));
    match (flags.int("to-revision"), flags.uint("to-index"), to_time) {
        (0, 0, None) if flags.given("to-index") => Err(Failure::arguments("--to-index=0: there is no such index")),
        (0, 0, None) => {
            if flags.given("to-revision") {
                log::log_line(Level::Warn, "--to-revision=0 means the latest restore point", &[]);
            }
            Ok(Until::Newest)
        }
        (revision, 0, None | Some("")) if revision > 0 => Ok(Until::Revision(revision)),
        (0, index, None) => Ok(Until::Index(index)),
        (0, 0, Some(text)) => time("to-time", text).map(Until::Time),
        (revision, 0, None) => Err(Failure::arguments(format!("--to-revision={revision}: there is no such revision"))),
        _ => Err(Failure::arguments("--to-revision, --to-time and --to-index: give one of them")),
    }
}

/// A backup's URL, with the key files of `--identity` added.
pub fn url(argument: &std::ffi::OsStr, flags: &Values) -> String {
    let files = flags.list("identity");
    // The flag splits at commas, which a file name may contain.
    let joined = [files.join(",")];
    let files = if Path::new(&joined[0]).exists() { &joined } else { files };
    files
        .iter()
        .fold(argument.to_string_lossy().into_owned(), |url, file| with_identity(&url, file))
}

pub(crate) fn run_restore(request: Restore, flags: &Values) -> Result<(), Failure> {
    let start_revision = Some(flags.int("start-revision")).filter(|revision| *revision != 0);
    if start_revision.is_some() && flags.given("bump-revision") {
        return Err(Failure::arguments("--start-revision and --bump-revision: give one of them"));
    }
    let target = backup::open(&url(request.snapshot.as_os_str(), flags), log::log_line)?;
    let (ready, reached) = restore_backup(&disk(), &request, &target, start_revision, log::log_line)?;
    let fields = reached.fields().into_iter().chain([field("start-revision", ready.revision)]);
    let message = match request.mark_compacted {
        true => {
            "restored the backup. The revision was bumped and earlier ones are marked compacted, so that clients \
             resync"
        }
        false => "restored the backup",
    };
    log::log_line(Level::Info, message, &fields.collect::<Vec<_>>());
    if request.initial_cluster.contains(',') {
        if Some(reached.time) > millis_ago(RECENT) {
            let message = "this history was written moments ago. If its cluster runs, this member cannot join it: \
                           use etcdctl member replace, or the flags that its first member's restore printed";
            log::log_line(Level::Warn, message, &[]);
        }
        let start = match request.mark_compacted {
            true => format!("--start-revision={}", ready.revision),
            false => "--bump-revision=0".to_owned(),
        };
        let arguments = format!("--to-index={} {start}", reached.index);
        let message = "restore the other members from this history with these flags: a member that is restored to \
                       another point gets another cluster ID, and is rejected";
        let history = format!("{target}/{}{}", reached.history, target.parameters());
        log::log_line(Level::Info, message, &[field("url", history), field("flags", arguments)]);
    }
    Ok(())
}

/// A scheduled job with a mistyped subcommand must not succeed.
fn run_unknown(_: &[OsString], _: &Values) -> Result<String, Failure> {
    Err(
        Failure::arguments("etcdutl backup needs a subcommand: list, verify, drill, history, export or retire")
            .advise("See also etcdutl snapshot restore, etcdctl backup status and etcdctl backup now"),
    )
}

fn run_retire(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (deleted, text) = backup::retire(&arguments[0].to_string_lossy())?;
    Ok(report(flags, serde_json::json!({"deletedBytes": deleted}), text))
}

fn run_list(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let format = Format::parse(flags.text("write-out"))?;
    backup::list_backups(&url(&arguments[0], flags), format)
}

fn run_verify(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let format = Format::parse(flags.text("write-out"))?;
    let intact = backup::verify_backup(&url(&arguments[0], flags))?;
    Ok(match format {
        Format::Json => gojson::encode(&intact) + "\n",
        _ => intact.iter().map(ToString::to_string).collect(),
    })
}

fn run_drill(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let print = match Format::parse(flags.text("write-out"))? {
        Format::Simple => backup::Report::to_text,
        Format::Json => backup::Report::to_json,
        Format::Fields | Format::Table => return Err(Failure::format("a drill prints only simple or json")),
    };
    // An empty age is an unset shell variable, and must not switch the check off.
    let max_age = flags.given("max-age").then(|| flags.text("max-age")).map(|text| {
        let age = GoDuration::parse_with_days(text)
            .ok()
            .map(|age| age.to_std())
            .filter(|age| !age.is_zero());
        age.ok_or_else(|| Failure::arguments(format!("--max-age={text:?}: expected a duration such as 5m or 2d")))
    });
    let url = url(&arguments[0], flags);
    let report = backup::drill(&temporary_disk(), &url, until(flags)?, max_age.transpose()?, log::log_line);
    let text = print(&report);
    if report.passed {
        return Ok(text);
    }
    // The exit status tells the verdict also if nobody reads the report.
    let _ = compat::output::to_stdout(text.as_bytes());
    Err(Failure::new("the drill has failed"))
}

fn run_history(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let format = Format::parse(flags.text("write-out"))?;
    let (since, first_revision) = match (flags.text("since"), flags.text("since").parse()) {
        ("", _) => (None, 0),
        (_, Ok(revision @ 1..)) => (None, revision),
        (text, _) => (Some(time("since", text)?), 0),
    };
    let filter = Changes {
        key: arguments[1].as_bytes(),
        is_prefix: flags.flag("prefix"),
        since,
        first_revision,
    };
    backup::backup_changes(&url(&arguments[0], flags), &filter, format, log::log_line)
}

/// A temporary database needs no fsync.
fn temporary_disk() -> world::DynDisk {
    std::sync::Arc::new(world::OsDisk::without_sync())
}

fn millis_ago(time: Duration) -> Option<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(now.saturating_sub(time).as_millis()).ok()
}

/// A time with its zone, or a duration before now, in milliseconds since 1970.
pub fn time_or_duration(text: &str) -> Option<u64> {
    // A negative duration would mean now.
    let duration = || Some(GoDuration::parse_with_days(text).ok()?.to_std()).filter(|it| !it.is_zero());
    Moment::read_millis(text).or_else(|| millis_ago(duration()?))
}

fn time(flag: &str, text: &str) -> Result<u64, Failure> {
    time_or_duration(text).ok_or_else(|| {
        Failure::arguments(format!(
            "--{flag}={text:?}: give a time with its zone, such as 2026-12-18T08:00:00Z or ...T10:00:00+02:00, or a \
             duration such as 3h or 2d"
        ))
    })
}

fn run_export(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let format = Format::parse(flags.text("write-out"))?;
    let (url, file) = (url(&arguments[0], flags), Path::new(&arguments[1]));
    let reached = backup::export_backup(&disk(), &url, until(flags)?, file, log::log_line)?;
    Ok(match format {
        Format::Json => gojson::encode(&reached) + "\n",
        _ => format!("Exported {reached}, to {}\n", file.display()),
    })
}

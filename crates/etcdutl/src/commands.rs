//! The command line of `etcdutl`: its commands and flags as data, and their implementations.

mod backups;
mod cluster;
mod recover;

use std::ffi::OsString;
use std::io::{IsTerminal, stderr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ::backup::Target;
use compat::cobra::{self, Arguments, Command, Flag, Kind, SHELLS, Values};
use compat::output;
use compat::zap::{Level, field};
use world::{DynDisk, OsDisk};

use crate::print::{self, Format};
use crate::restore::{Restore, restore};
use crate::{Failure, Ticker, defrag, disk_test, files, hashkv, log, migrate, status};

pub use backups::{IDENTITY, time_or_duration, url as with_identities};
use backups::{TO_INDEX, TO_REVISION, TO_TIME};

/// A command's implementation. Returns the text for stdout.
pub type Run = fn(&[OsString], &Values) -> Result<String, Failure>;

/// The flags of `snapshot restore`, here and in etcdctl.
pub const RESTORE_FLAGS: &[Flag] = &[
    Flag::new(
        "data-dir",
        Kind::Text,
        "",
        "Data directory to create; it must be empty or not exist",
    ),
    Flag::new(
        "wal-dir",
        Kind::Text,
        "",
        "WAL directory to create; empty means member/wal in --data-dir",
    ),
    Flag::new(
        "initial-cluster",
        Kind::Text,
        "default=http://localhost:2380",
        "Members of the new cluster, as NAME=PEER-URL, comma-separated; use the same value for every member",
    ),
    Flag::new(
        "initial-cluster-token",
        Kind::Text,
        "etcd-cluster",
        "Token of the new cluster; all of its members need the same one",
    ),
    Flag::new(
        "initial-advertise-peer-urls",
        Kind::Text,
        "http://localhost:2380",
        "Peer URLs of this member, comma-separated",
    ),
    Flag::new("name", Kind::Text, "default", "Name of this member"),
    Flag::new(
        "skip-hash-check",
        Kind::Bool,
        "false",
        "Skip the integrity hash check; required for a database copied from a data directory",
    ),
    Flag::new(
        "bump-revision",
        Kind::Uint64,
        "1000000000",
        "Add this number to the latest revision, so that clients never see revisions decrease; 0 adds nothing",
    ),
    Flag::new(
        "mark-compacted",
        Kind::Bool,
        "false",
        "Mark all earlier revisions as compacted, so that watchers resync; implied unless --bump-revision is 0",
    ),
    TO_REVISION,
    TO_TIME,
    TO_INDEX,
    Flag::new(
        "start-revision",
        Kind::Int64,
        "0",
        "Backups only: the new cluster's first revision, as printed for its first member; 0 uses --bump-revision",
    ),
    IDENTITY,
    Flag::new(
        "initial-memory-map-size",
        Kind::Uint64,
        "10737418240",
        "No effect: the memory map is sized automatically",
    ),
];

const DATA_DIR: Flag = Flag::new("data-dir", Kind::Text, "", "The member's data directory").required();

/// The root of the command tree.
pub static ETCDUTL: Command<Run> = Command {
    persistent: &[
        Flag::new("write-out", Kind::Text, "simple", "Output format: fields, json, simple, table").letter('w'),
        Flag::new(
            "timeout",
            Kind::Duration,
            "10s",
            "How long defrag, migrate and hashkv wait for the database lock; 0 waits forever",
        ),
    ],
    commands: &[
        Command {
            flags: &[DATA_DIR],
            run: Some(run_defrag),
            ..Command::new("defrag", "Defragments the database of a stopped member to reclaim free space")
        },
        Command {
            commands: &[
                Command {
                    flags: RESTORE_FLAGS,
                    run: Some(run_restore),
                    ..Command::new(
                        "restore <filename> --data-dir {output dir} [options]",
                        "Restores a member's data directory from a snapshot file, or from a backup URL (point-in-time \
                         recovery)",
                    )
                },
                Command {
                    run: Some(run_status),
                    ..Command::new(
                        "status <filename>",
                        "Verifies a snapshot file and prints its hash, revision, key count and size",
                    )
                },
                Command {
                    arguments: Arguments::Exactly(1),
                    flags: &[Flag::new(
                        "prefix",
                        Kind::Text,
                        "",
                        "Count only keys with this prefix; a Kubernetes resource is then split by namespace",
                    )],
                    run: Some(run_usage),
                    ..Command::new(
                        "usage <filename>",
                        "Prints the live and history bytes of each prefix, largest first",
                    )
                },
            ],
            ..Command::new("snapshot <subcommand>", "Restores and inspects snapshot files")
        },
        backups::BACKUP,
        cluster::CLUSTER,
        Command {
            long: "Measures the latency of fdatasync in a directory, with 10,000 writes like those of a WAL.

It needs 23 MB of space, and leaves no file. Run it before the member's first start, because it competes for the disk.

Exit status: 0 if the 99th percentile is under etcd's limit of 10 ms, otherwise 1.",
            is_unabbreviated: true,
            arguments: Arguments::Exactly(1),
            flags: &[Flag::new(
                "duration",
                Kind::Duration,
                "30s",
                "Stop after this long, even with fewer writes; at least 1s",
            )],
            run: Some(run_disk_test),
            ..Command::new(
                "disk-test <directory>",
                "Tests whether a directory's disk is fast enough for a member",
            )
        },
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[Flag::new(
                "rev",
                Kind::Int64,
                "0",
                "Hash the key history up to this revision; 0 means the latest",
            )],
            run: Some(run_hashkv),
            ..Command::new("hashkv <filename>", "Prints a hash of the key history in a database file")
        },
        Command {
            flags: &[
                DATA_DIR,
                Flag::new(
                    "target-version",
                    Kind::Text,
                    "",
                    "Storage version to migrate to, such as 3.6; the minimum is 3.5",
                )
                .required(),
                Flag::new(
                    "force",
                    Kind::Bool,
                    "false",
                    "Migrate even if the target version cannot read the WAL (not recommended)",
                ),
            ],
            run: Some(run_migrate),
            ..Command::new("migrate", "Migrates a data directory to the storage schema of another etcd version")
        },
        recover::RECOVER,
        recover::REJOIN,
        Command {
            run: Some(run_version),
            ..Command::new("version", "Prints the version of etcdutl")
        },
        Command {
            arguments: Arguments::OneOf(SHELLS),
            run: Some(run_completion),
            ..Command::new("completion [bash|zsh|fish|powershell]", "Prints a completion script")
        },
    ],
    ..Command::new("etcdutl", "Offline tool for etcd data directories, snapshots and backups")
};

/// Runs the tool, and returns its exit status.
pub fn main(arguments: &[OsString]) -> u8 {
    let run = |call: &cobra::Call<Run>| {
        let _ticker = Ticker::new("working");
        (call.run)(&call.arguments, &call.flags)
    };
    match ETCDUTL.call(arguments) {
        Ok(call) => match run(&call) {
            Ok(outcome) => print_stdout(&outcome),
            Err(failure) => {
                // Scripts may compare the whole stderr of `status` and `hashkv`, so those add advice only on a
                // terminal. The other commands write log lines there anyway.
                let logs = !call.path.ends_with("status") && !call.path.ends_with("hashkv");
                print_stderr(&failure.to_stderr(logs || stderr().is_terminal()));
                failure.status
            }
        },
        Err(outcome) => {
            print_stderr(&outcome.stderr);
            let status = print_stdout(&outcome.stdout);
            // etcd's etcdutl repeats the error at the end.
            if let Some(error) = &outcome.error {
                print_stderr(&format!("Error: {}\n", error.first_line()));
            }
            status.max(u8::from(outcome.error.is_some()))
        }
    }
}

/// Returns exit status 1 if the write fails, so that a script never takes partial output for success.
fn print_stdout(text: &str) -> u8 {
    u8::from(output::to_stdout(text.as_bytes()).is_err())
}

fn print_stderr(text: &str) {
    output::to_stderr(text.as_bytes());
}

pub(crate) fn disk() -> DynDisk {
    Arc::new(OsDisk::default())
}

/// The output of a command that reports to a person. JSON has that text as `report`, beside the facts.
fn report(flags: &Values, mut facts: serde_json::Value, text: String) -> String {
    if flags.text("write-out") != "json" {
        return text;
    }
    facts["report"] = text.into();
    format!("{facts}\n")
}

fn path(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| PathBuf::from(text))
}

/// `snapshot restore`, here and in etcdctl: takes [`RESTORE_FLAGS`].
pub fn run_restore(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let [snapshot] = arguments else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    // Each of the two flags implies the other.
    let (bump_revision, mark_compacted) = match (flags.uint("bump-revision"), flags.flag("mark-compacted")) {
        (bump, _) if !flags.given("mark-compacted") => (bump, bump > 0),
        (_, false) if !flags.given("bump-revision") => (0, false),
        given => given,
    };
    let request = Restore {
        snapshot: snapshot.into(),
        until: backups::until(flags)?,
        name: flags.text("name").to_owned(),
        data_dir: path(flags.text("data-dir")),
        wal_dir: path(flags.text("wal-dir")),
        initial_cluster: flags.text("initial-cluster").to_owned(),
        initial_cluster_token: flags.text("initial-cluster-token").to_owned(),
        initial_advertise_peer_urls: flags.text("initial-advertise-peer-urls").to_owned(),
        skip_hash_check: flags.flag("skip-hash-check"),
        bump_revision,
        mark_compacted,
    };
    match snapshot.to_str().is_some_and(Target::is_url) {
        true => backups::run_restore(request, flags),
        false if flags.given("start-revision") => Err(Failure::arguments("--start-revision needs a backup's URL")),
        false => restore(&disk(), &request, log::log_line).map(drop),
    }?;
    Ok(String::new())
}

/// `snapshot status`, here and in etcdctl: takes `--write-out`.
pub fn run_status(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let [file] = arguments else {
        return Err(Failure::arguments("snapshot status requires exactly one argument"));
    };
    let format = Format::parse(flags.text("write-out"))?;
    let status = status::status(&disk(), Path::new(file))?;
    Ok(print::status(&status, format))
}

fn run_usage(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let format = Format::parse(flags.text("write-out"))?;
    let keys = crate::keys::Keys::open(Path::new(&arguments[0]))?;
    Ok(print::usage(
        &keys.space(&compat::strconv::parse_escaped(flags.text("prefix"))),
        format,
    ))
}

fn wait_for_lock(database: &Path, flags: &Values) {
    let timeout = flags.duration("timeout").to_std();
    files::wait_until_unlocked(&disk(), database, timeout, || {
        log::log_line(
            Level::Info,
            "waiting for the database lock",
            &[field("path", database.display().to_string()), field("timeout", timeout)],
        )
    });
}

fn run_hashkv(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let format = Format::parse(flags.text("write-out"))?;
    wait_for_lock(Path::new(&arguments[0]), flags);
    let hash = hashkv::hashkv(&disk(), Path::new(&arguments[0]), flags.int("rev"))?;
    Ok(print::hashkv(&hash, format))
}

fn run_defrag(_: &[OsString], flags: &Values) -> Result<String, Failure> {
    let data_dir = Path::new(flags.text("data-dir"));
    wait_for_lock(&files::database_of(data_dir), flags);
    defrag::defrag(&disk(), data_dir, log::log_line)?;
    Ok(String::new())
}

fn run_migrate(_: &[OsString], flags: &Values) -> Result<String, Failure> {
    let data_dir = Path::new(flags.text("data-dir"));
    wait_for_lock(&files::database_of(data_dir), flags);
    migrate::migrate(&disk(), data_dir, flags.text("target-version"), flags.flag("force"), log::log_line)?;
    Ok(String::new())
}

fn run_disk_test(arguments: &[OsString], flags: &Values) -> Result<String, Failure> {
    let (format, duration) = (Format::parse(flags.text("write-out"))?, flags.duration("duration").to_std());
    if duration.as_secs() == 0 {
        return Err(Failure::arguments("--duration must be at least 1s"));
    }
    let latencies = disk_test::measure(Path::new(&arguments[0]), duration)?;
    let text = print::disk_test(&latencies, format);
    if latencies.passed {
        return Ok(text);
    }
    print_stdout(&text);
    Err(Failure::new("this disk is too slow")
        .advise("Use an SSD that no other program writes to, or more provisioned IOPS"))
}

fn run_version(_: &[OsString], _: &Values) -> Result<String, Failure> {
    let version = api::SERVER_VERSION;
    let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
    let quorate = api::release::version_line();
    Ok(format!("etcdutl version: {version}\nAPI version: {minor}\n{quorate}"))
}

fn run_completion(arguments: &[OsString], _: &Values) -> Result<String, Failure> {
    let shell = arguments[0].to_string_lossy();
    Ok(cobra::script("etcdutl", &shell).unwrap_or_default())
}

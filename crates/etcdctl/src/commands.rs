//! Every command and flag of `etcdctl`, as data. Parsing, help and completion derive from it.

mod chart;
mod cluster;
mod diagnose;
mod keys;
mod past;
mod users;

use compat::cobra::{Arguments, Command, Flag, Kind, SHELLS};

use crate::{Run, check, lock, mirror, utility};
use cluster::{ALARM, BACKUP, DEFRAG, DOWNGRADE, ENDPOINT, MEMBER, MOVE_LEADER, QUOTA, SNAPSHOT};
use keys::{COMPACTION, LEASE, TXN};
use users::{AUTH, ROLE, USER};

pub(crate) use keys::{DEL, GET, PUT, WATCH};

const KEYS: &str = "Key-value commands:";
const MAINTENANCE: &str = "Cluster maintenance commands:";
const CONCURRENCY: &str = "Concurrency commands:";
const AUTHENTICATION: &str = "Authentication commands:";
const UTILITY: &str = "Utility commands:";

const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag::new(name, kind, default, help)
}

/// A boolean flag that defaults to false.
const fn switch(name: &'static str, help: &'static str) -> Flag {
    Flag::new(name, Kind::Bool, "false", help)
}

const fn text(name: &'static str, help: &'static str) -> Flag {
    Flag::new(name, Kind::Text, "", help)
}

const fn revision(name: &'static str, help: &'static str) -> Flag {
    Flag::new(name, Kind::Int64, "0", help)
}

/// The flags that every command takes.
const GLOBAL: &[Flag] = &[
    text("auth-jwt-token", "JWT to authenticate with, instead of a user name and password"),
    text("cacert", "CA file for verifying server certificates"),
    text("cert", "client certificate file for mutual TLS (mTLS)"),
    flag("command-timeout", Kind::Duration, "5s", "timeout for short-running commands"),
    switch("debug", "print the effective settings as environment variables"),
    flag("dial-timeout", Kind::Duration, "2s", "timeout for establishing a connection"),
    text("discovery-srv", "domain whose DNS SRV records list the endpoints").letter('d'),
    text("discovery-srv-name", "suffix of the service name in DNS SRV queries"),
    flag(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "client URLs of the members, comma-separated",
    ),
    switch("hex", "print keys, values and IDs in hexadecimal"),
    flag(
        "insecure-discovery",
        Kind::Bool,
        "true",
        "also accept SRV records of endpoints without TLS",
    ),
    switch(
        "insecure-skip-tls-verify",
        "do not verify server certificates (insecure; for tests only)",
    ),
    flag(
        "insecure-transport",
        Kind::Bool,
        "true",
        "connect without TLS to endpoints without https://, unless a certificate is given",
    ),
    flag(
        "keepalive-time",
        Kind::Duration,
        "2s",
        "idle time before a keepalive ping is sent to the server",
    ),
    flag(
        "keepalive-timeout",
        Kind::Duration,
        "6s",
        "timeout for the server's response to a keepalive ping",
    ),
    text("key", "private key file for --cert"),
    flag("max-recv-bytes", Kind::Int, "0", "maximum response size in bytes; 0 means 2 GiB"),
    flag("max-request-bytes", Kind::Int, "0", "maximum request size in bytes; 0 means 2 MiB"),
    text("password", "password, if --user does not include one"),
    text(
        "user",
        "user[:password] to authenticate as; prompts for the password if none is given",
    ),
    flag(
        "write-out",
        Kind::Text,
        "simple",
        "output format: simple, json, fields, protobuf or table",
    )
    .letter('w'),
];

/// The root of the command tree.
pub static ROOT: Command<Run> = Command {
    groups: &[KEYS, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY],
    persistent: GLOBAL,
    // In the order of etcd's etcdctl, because suggestions for a mistyped command are listed in this order.
    commands: &[
        GET,
        PUT,
        DEL,
        TXN,
        COMPACTION,
        ALARM,
        DEFRAG,
        ENDPOINT,
        MOVE_LEADER,
        WATCH,
        VERSION,
        LEASE,
        MEMBER,
        SNAPSHOT,
        MAKE_MIRROR,
        LOCK,
        ELECT,
        AUTH,
        USER,
        ROLE,
        CHECK,
        COMPLETION,
        DOWNGRADE,
        OPTIONS,
        BACKUP,
        QUOTA,
        diagnose::DOCTOR,
        diagnose::TOP,
        diagnose::CONSOLE,
        chart::CHART,
        past::HISTORY,
        past::UNDO,
    ],
    ..Command::new("etcdctl", "Command-line client for an etcd cluster.")
};

const LOCK: Command<Run> = Command {
    group: CONCURRENCY,
    flags: &[flag(
        "ttl",
        Kind::Int,
        "10",
        "TTL of the lock's lease in seconds; the lock is released this long after its holder dies",
    )],
    run: Some(lock::LOCK),
    ..Command::new(
        "lock <lockname> [exec-command arg1 arg2 ...]",
        "Acquires a distributed lock, and holds it until interrupted or until the command exits",
    )
};

const ELECT: Command<Run> = Command {
    group: CONCURRENCY,
    flags: &[switch("listen", "observe the election: print each leader without campaigning").letter('l')],
    run: Some(lock::ELECT),
    ..Command::new("elect <election-name> [proposal]", "Campaigns in a leader election, or observes it")
};

const MAKE_MIRROR: Command<Run> = Command {
    group: UTILITY,
    flags: &[
        text("dest-cacert", "CA file for verifying the destination's server certificates"),
        text("dest-cert", "client certificate file for the destination"),
        flag(
            "dest-insecure-transport",
            Kind::Bool,
            "true",
            "like --insecure-transport, for the destination",
        ),
        text("dest-key", "private key file for --dest-cert"),
        text("dest-password", "password, if --dest-user does not include one"),
        text("dest-prefix", "prefix that replaces --prefix in the destination's keys"),
        text("dest-user", "user[:password] to authenticate as at the destination"),
        flag(
            "max-txn-ops",
            Kind::Uint,
            "128",
            "maximum number of operations per transaction at the destination",
        ),
        switch("no-dest-prefix", "strip --prefix from the destination's keys"),
        text("prefix", "mirror only keys with this prefix; empty means all keys"),
        revision(
            "rev",
            "replay changes from this revision on; 0 copies the current keys, then follows changes",
        ),
    ],
    run: Some(mirror::MAKE_MIRROR),
    ..Command::new(
        "make-mirror [options] <destination>",
        "Continuously mirrors keys to another cluster",
    )
};

const AUTO_COMPACT: Flag = switch("auto-compact", "compact the history after the test");
const AUTO_DEFRAG: Flag = switch("auto-defrag", "defragment the endpoints after the test");
const LOAD: Flag = flag(
    "load",
    Kind::Text,
    "s",
    "workload size: s (small), m (medium), l (large) or xl (extra large)",
);

const CHECK: Command<Run> = Command {
    group: UTILITY,
    commands: &[
        Command {
            flags: &[
                AUTO_COMPACT,
                AUTO_DEFRAG,
                LOAD,
                flag(
                    "prefix",
                    Kind::Text,
                    "/etcdctl-check-perf/",
                    "prefix of the keys that the test writes",
                ),
            ],
            run: Some(check::PERF),
            ..Command::new(
                "perf [options]",
                "Checks the cluster's write throughput and latency under a workload",
            )
        },
        Command {
            flags: &[
                AUTO_COMPACT,
                AUTO_DEFRAG,
                LOAD,
                flag(
                    "prefix",
                    Kind::Text,
                    "/etcdctl-check-datascale/",
                    "prefix of the keys that the test writes",
                ),
            ],
            run: Some(check::DATASCALE),
            ..Command::new(
                "datascale [options]",
                "Measures the memory that a workload's keys use on the first endpoint",
            )
        },
    ],
    ..Command::new("check <subcommand>", "Runs load tests that write to the cluster")
};

const COMPLETION: Command<Run> = Command {
    group: UTILITY,
    long: "Prints a script that lets a shell complete commands and flags.

  $ source <(etcdctl completion bash)
  $ etcdctl completion zsh > \"${fpath[1]}/_etcdctl\"
  $ etcdctl completion fish > ~/.config/fish/completions/etcdctl.fish
  PS> etcdctl completion powershell | Out-String | Invoke-Expression",
    arguments: Arguments::OneOf(SHELLS),
    run: Some(utility::COMPLETION),
    ..Command::new("completion [bash|zsh|fish|powershell]", "Prints a completion script")
};

const VERSION: Command<Run> = Command {
    group: UTILITY,
    run: Some(utility::VERSION),
    ..Command::new("version", "Prints the version")
};

const OPTIONS: Command<Run> = Command {
    group: UTILITY,
    run: Some(utility::OPTIONS),
    ..Command::new("options", "Lists the global flags")
};

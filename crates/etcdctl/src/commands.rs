//! Every command and flag of `etcdctl`, as data: help, completion and parsing come from here.

mod cluster;
mod keys;
mod users;

use compat::cobra::{Arguments, Command, Flag, Kind, SHELLS};

use crate::{Run, check, lock, mirror, utility};
use cluster::{ALARM, BACKUP, DEFRAG, DOWNGRADE, ENDPOINT, MEMBER, MOVE_LEADER, SNAPSHOT};
use keys::{COMPACTION, LEASE, TXN};
use users::{AUTH, ROLE, USER};

pub use keys::{DEL, GET, PUT, WATCH};

const KEYS: &str = "Key-value commands:";
const MAINTENANCE: &str = "Cluster maintenance commands:";
const CONCURRENCY: &str = "Concurrency commands:";
const AUTHENTICATION: &str = "Authentication commands:";
const UTILITY: &str = "Utility commands:";

const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag::new(name, kind, default, help)
}

/// Off unless given.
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
    text("auth-jwt-token", "token to authenticate with, instead of a user and a password"),
    text("cacert", "file with the authorities that may vouch for the servers' certificates"),
    text("cert", "file with the certificate to show to the servers"),
    flag("command-timeout", Kind::Duration, "5s", "time after which a short command gives up"),
    switch("debug", "print the settings, with their variables"),
    flag("dial-timeout", Kind::Duration, "2s", "time after which a connection is given up"),
    text("discovery-srv", "domain whose SRV records name the endpoints").letter('d'),
    text("discovery-srv-name", "suffix of the service in those SRV records"),
    flag(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "client URLs of the members, with commas between them",
    ),
    switch("hex", "print keys, values and ids in hexadecimal"),
    flag(
        "insecure-discovery",
        Kind::Bool,
        "true",
        "take SRV records of endpoints without TLS, too",
    ),
    switch(
        "insecure-skip-tls-verify",
        "take whatever certificate a server shows (for tests only)",
    ),
    flag(
        "insecure-transport",
        Kind::Bool,
        "true",
        "no TLS for endpoints without https://, unless a certificate is given",
    ),
    flag(
        "keepalive-time",
        Kind::Duration,
        "2s",
        "silence after which a server is asked whether it is still there",
    ),
    flag("keepalive-timeout", Kind::Duration, "6s", "time that it has to answer that"),
    text("key", "file with the key of the certificate"),
    flag("max-recv-bytes", Kind::Int, "0", "largest answer in bytes; 0 for no limit"),
    flag("max-request-bytes", Kind::Int, "0", "largest request in bytes; 0 for 2 MiB"),
    text("password", "password of the user, if --user does not have it"),
    text(
        "user",
        "user[:password] to log in with; the password is asked for if it is not given",
    ),
    flag(
        "write-out",
        Kind::Text,
        "simple",
        "output format: simple, json, fields, protobuf or table",
    )
    .letter('w'),
];

/// The whole command line.
pub static ROOT: Command<Run> = Command {
    groups: &[KEYS, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY],
    persistent: GLOBAL,
    // In etcdctl's order: that is the order in which mistyped names are answered.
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
    ],
    ..Command::new("etcdctl", "Asks and changes an etcd cluster.")
};

const LOCK: Command<Run> = Command {
    group: CONCURRENCY,
    flags: &[flag(
        "ttl",
        Kind::Int,
        "10",
        "seconds after which the lock of a process that is gone is free",
    )],
    run: Some(lock::LOCK),
    ..Command::new(
        "lock <lockname> [exec-command arg1 arg2 ...]",
        "Holds a lock, while a command runs if there is one",
    )
};

const ELECT: Command<Run> = Command {
    group: CONCURRENCY,
    flags: &[switch("listen", "only print who leads").letter('l')],
    run: Some(lock::ELECT),
    ..Command::new("elect <election-name> [proposal]", "Stands for an election, or watches it")
};

const MAKE_MIRROR: Command<Run> = Command {
    group: UTILITY,
    flags: &[
        text("dest-cacert", "as --cacert, for the destination"),
        text("dest-cert", "as --cert, for the destination"),
        flag(
            "dest-insecure-transport",
            Kind::Bool,
            "true",
            "as --insecure-transport, for the destination",
        ),
        text("dest-key", "as --key, for the destination"),
        text("dest-password", "as --password, for the destination"),
        text("dest-prefix", "what the keys begin with there, instead of --prefix"),
        text("dest-user", "as --user, for the destination"),
        flag("max-txn-ops", Kind::Uint, "128", "most keys to write at once"),
        switch("no-dest-prefix", "the keys lose their prefix there"),
        text("prefix", "only keys that begin so"),
        revision(
            "rev",
            "copy the history from this revision on; 0 for the keys as they are, and what follows",
        ),
    ],
    run: Some(mirror::MAKE_MIRROR),
    ..Command::new("make-mirror [options] <destination>", "Keeps a copy of the keys in another cluster")
};

const CHECK: Command<Run> = Command {
    group: UTILITY,
    commands: &[
        Command {
            flags: &[
                switch("auto-compact", "compact what was written"),
                switch("auto-defrag", "defragment the endpoints afterwards"),
                flag("load", Kind::Text, "s", "s(mall), m(edium), l(arge) or xl(arge)"),
                flag("prefix", Kind::Text, "/etcdctl-check-perf/", "what the written keys begin with"),
            ],
            run: Some(check::PERF),
            ..Command::new("perf [options]", "Says whether the cluster is fast enough for a load")
        },
        Command {
            flags: &[
                switch("auto-compact", "compact what was written"),
                switch("auto-defrag", "defragment the endpoints afterwards"),
                flag("load", Kind::Text, "s", "s(mall), m(edium), l(arge) or xl(arge)"),
                flag(
                    "prefix",
                    Kind::Text,
                    "/etcdctl-check-datascale/",
                    "what the written keys begin with",
                ),
            ],
            run: Some(check::DATASCALE),
            ..Command::new(
                "datascale [options]",
                "Says how much memory a load of keys takes on the first endpoint",
            )
        },
    ],
    ..Command::new("check <subcommand>", "Checks a cluster by writing to it")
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
    ..Command::new("options", "Lists the flags that every command takes")
};

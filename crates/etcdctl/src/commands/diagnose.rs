//! Definitions of the diagnostic commands.

use compat::cobra::{Arguments, Command, Kind};

use super::{MAINTENANCE, flag, switch, text};
use crate::{Run, diagnose};

/// These commands cannot be abbreviated, so `etcdctl do` and `etcdctl t` keep meaning `downgrade` and `txn`.
const fn command(usage: &'static str, short: &'static str, run: Run) -> Command<Run> {
    Command {
        group: MAINTENANCE,
        is_unabbreviated: true,
        arguments: Arguments::Exactly(0),
        run: Some(run),
        ..Command::new(usage, short)
    }
}

pub(crate) const DOCTOR: Command<Run> = Command {
    flags: &[
        text("from", "diagnose a saved support bundle instead of a cluster"),
        text(
            "save",
            "also write a support bundle to this file; it has key names, but no values or secrets",
        ),
    ],
    long: "Examines all members for two seconds, and lists findings with their evidence, root cause first. It also works on \
           etcd, and without a quorum. --endpoints may include metrics URLs.\n\nExit status: 0 healthy, 1 warning, 2 critical, 3 no verdict.",
    ..command("doctor", "Examines the cluster and names what is wrong", diagnose::DOCTOR)
};

pub(crate) const TOP: Command<Run> = Command {
    flags: &[
        flag("by", Kind::Text, "prefix", "group by prefix, user, address or key"),
        flag("interval", Kind::Duration, "2s", "length of a sample, from 100ms to 1m"),
        switch("once", "print one sample, busiest first, instead of the live view"),
        switch("wide", "with --once, also print errors, watchers and lease grants"),
        text(
            "prefix",
            "count only keys with this prefix; a Kubernetes resource is then split by namespace",
        ),
    ],
    ..command(
        "top",
        "Shows which prefixes, users, addresses or keys cause the load",
        diagnose::TOP,
    )
};

pub(crate) const CONSOLE: Command<Run> = Command {
    flags: &[
        super::past::BACKUP,
        etcdutl::IDENTITY,
        flag("port", Kind::Uint, "0", "port on 127.0.0.1; 0 picks a free one"),
    ],
    ..command("console", "Serves a read-only web console on loopback", diagnose::CONSOLE)
};

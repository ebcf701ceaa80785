//! Definitions of `history` and `undo`. They cannot be abbreviated, so `h` and `u` keep meaning `help` and `user`.

use compat::cobra::{Command, Flag};
use etcdutl::IDENTITY;

use super::{KEYS, revision, switch, text};
use crate::{Run, past};

pub(super) const BACKUP: Flag = text(
    "backup",
    "URL of the cluster's backup; empty asks the cluster, which answers only root",
);
const NAMESPACE: Flag = text(
    "kubernetes-namespace",
    "select this namespace and its objects; <key> is then the API server's prefix, by default /registry",
);
const PREFIX: Flag = switch("prefix", "select all keys with the given prefix");
pub(super) const UNUSED_KEY: Flag = switch(
    "allow-unused-encryption-key",
    "also write values under a Kubernetes encryption key that no current value uses",
);
const SECRETS: Flag = switch("show-secrets", "show the data of Secrets");

pub(super) const HISTORY: Command<Run> = Command {
    group: KEYS,
    is_unabbreviated: true,
    long: "Lists the changes of keys, oldest first, and then the period that the list covers.

It reads the cluster, and the backup for compacted revisions. Only a backup has times.

  $ etcdctl history /app/config --diff
  $ etcdctl history --kubernetes-namespace shop --deletions --since 3h",
    flags: &[
        BACKUP,
        switch("deletions", "list only deletions"),
        switch("diff", "show how each value has changed"),
        IDENTITY,
        NAMESPACE,
        PREFIX,
        SECRETS,
        text("since", "begin at this revision or time, or a duration ago, such as 3h or 2d"),
        switch("summary", "count the changes and the net bytes by prefix"),
        text("until", "end at this revision or time, or a duration ago"),
        switch("values", "show each value; for a deletion, the deleted one"),
    ],
    run: Some(past::HISTORY),
    ..Command::new("history [options] <key>", "Lists the changes of keys, also of deleted ones")
};

pub(super) const UNDO: Command<Run> = Command {
    group: KEYS,
    is_unabbreviated: true,
    long: "Returns keys to their values at an earlier point, while the cluster runs.

It shows a plan, and writes only after a confirmation. Without a terminal, it prints the command that writes the plan.
A key that has changed since the plan is skipped.

  $ etcdctl undo /app/config
  $ etcdctl undo --prefix /app/ --to 10m
  $ etcdctl undo --kubernetes-namespace shop",
    flags: &[
        UNUSED_KEY,
        BACKUP,
        switch(
            "controllers-stopped",
            "confirm that Kubernetes' controllers and operators are stopped",
        ),
        switch("delete-later", "also delete the keys that did not exist at that point"),
        text(
            "from",
            "change only keys that are still as an undo to this revision or time has left them",
        ),
        IDENTITY,
        NAMESPACE,
        text(
            "plan-checksum",
            "the checksum that a plan has printed; the undo refuses any other writes",
        ),
        revision("plan-revision", "the revision that a plan has printed; 0 makes a new plan"),
        PREFIX,
        switch("recreate-leased", "also recreate keys that had a lease, if it still exists"),
        SECRETS,
        text(
            "to",
            "a revision, a time, or a duration ago; by default, before the last change or the namespace's deletion",
        ),
        switch("yes", "write without asking; requires --plan-revision"),
    ],
    run: Some(past::UNDO),
    ..Command::new("undo [options] <key>", "Returns keys to an earlier revision or time")
};

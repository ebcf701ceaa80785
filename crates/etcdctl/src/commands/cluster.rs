//! Definitions of the cluster maintenance commands.

use compat::cobra::{Arguments, Command, Flag, Kind};

use super::{MAINTENANCE, flag, revision, switch, text};
use crate::{Run, backup, cluster, diagnose, endpoint, maintenance, past, quota, replace, snapshot};

pub(crate) const ALARM: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            run: Some(maintenance::ALARM_DISARM),
            ..Command::new("disarm", "Clears all alarms")
        },
        Command {
            run: Some(maintenance::ALARM_LIST),
            ..Command::new("list", "Lists the active alarms")
        },
    ],
    ..Command::new("alarm <subcommand>", "Lists and clears alarms")
};

pub(crate) const DEFRAG: Command<Run> = Command {
    group: MAINTENANCE,
    persistent: &[ALL_MEMBERS],
    run: Some(maintenance::DEFRAG),
    ..Command::new("defrag", "Defragments the endpoints' databases to reclaim free space")
};

const ALL_MEMBERS: Flag = switch("cluster", "use every member of the cluster instead of --endpoints");

pub(crate) const ENDPOINT: Command<Run> = Command {
    group: MAINTENANCE,
    persistent: &[ALL_MEMBERS],
    commands: &[
        Command {
            run: Some(endpoint::HEALTH),
            ..Command::new("health", "Checks the health of each endpoint")
        },
        Command {
            long: "Prints the status of each endpoint.

With --write-out=simple the columns are: endpoint, ID, version, storage version, database size, size in use,
percentage not in use, quota, is leader, is learner, Raft term, Raft index, applied index, errors,
downgrade target, downgrade enabled.",
            run: Some(endpoint::STATUS),
            ..Command::new("status", "Prints the status of each endpoint")
        },
        Command {
            persistent: &[revision("rev", "hash the key history up to this revision; 0 means the latest")],
            run: Some(endpoint::HASHKV),
            ..Command::new("hashkv", "Prints a hash of each endpoint's key history")
        },
    ],
    ..Command::new("endpoint <subcommand>", "Inspects individual endpoints")
};

pub(crate) const MOVE_LEADER: Command<Run> = Command {
    group: MAINTENANCE,
    run: Some(cluster::MOVE_LEADER),
    ..Command::new(
        "move-leader <transferee-member-id>",
        "Transfers leadership to the member with this ID or name",
    )
};

pub(crate) const MEMBER: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            flags: &[
                switch("learner", "add the member as a learner, which does not vote until it is promoted"),
                text("peer-urls", "peer URLs of the new member, comma-separated"),
            ],
            run: Some(cluster::MEMBER_ADD),
            ..Command::new("add <memberName> [options]", "Adds a member")
        },
        Command {
            run: Some(cluster::MEMBER_REMOVE),
            ..Command::new("remove <memberID>", "Removes the member with this ID or name")
        },
        Command {
            flags: &[text("peer-urls", "new peer URLs of the member, comma-separated")],
            run: Some(cluster::MEMBER_UPDATE),
            ..Command::new(
                "update <memberID> [options]",
                "Changes the peer URLs of the member with this ID or name",
            )
        },
        Command {
            long: "Lists the members.

With --write-out=simple the columns are: ID, status, name, peer URLs, client URLs, is learner.",
            flags: &[flag(
                "consistency",
                Kind::Text,
                "l",
                "l (linearizable), or s (serializable: served locally, possibly stale)",
            )],
            run: Some(cluster::MEMBER_LIST),
            ..Command::new("list", "Lists the members")
        },
        Command {
            long: "Checks that the cluster keeps a working quorum without these members.

It examines the cluster as etcdctl doctor does, and also works on etcd. It changes and reserves nothing, so stop
members from one place only.

Exit status: 0 if they may stop, 1 if not or if that is unknown, 128 for an unknown name.",
            is_unabbreviated: true,
            flags: &[
                switch("self", "include the member at the only endpoint"),
                switch("wait", "examine the cluster again until the members may stop"),
                flag(
                    "wait-timeout",
                    Kind::Duration,
                    "10m0s",
                    "give up waiting after this long; 0 waits forever",
                ),
            ],
            run: Some(diagnose::OK_TO_STOP),
            ..Command::new(
                "ok-to-stop <memberName|memberID>...",
                "Checks that the cluster keeps a working quorum without these members",
            )
        },
        Command {
            run: Some(cluster::MEMBER_PROMOTE),
            ..Command::new("promote <memberID>", "Promotes the learner with this ID or name to a voting member")
        },
        Command {
            long: "Removes the members with these peer URLs, names or IDs, one at a time.

One that no member has is skipped, so the command can be repeated. It stops unless every voter that would remain
is healthy.",
            is_unabbreviated: true,
            flags: &[flag(
                "min-voters",
                Kind::Uint,
                "1",
                "remove nothing unless at least this many voters would remain",
            )],
            run: Some(replace::prune::MEMBER_PRUNE),
            ..Command::new("prune <peerURL|name|ID>...", "Removes several members, one at a time")
        },
        Command {
            long: "Replaces a member with a new one.

Adds the new member as a learner, prints its startup settings, waits until it has caught up, promotes it, and
removes the old member. If the command is interrupted, run it again with the same arguments to resume.",
            flags: &[
                switch(
                    "dry-run",
                    "check the arguments and the members, print the steps, and change nothing",
                ),
                text("name", "name of the new member; empty means the old member's name"),
                text("peer-urls", "peer URLs of the new member, comma-separated"),
            ],
            run: Some(replace::MEMBER_REPLACE),
            ..Command::new("replace <memberName|memberID> [options]", "Replaces a member with a new one")
        },
    ],
    ..Command::new("member <subcommand>", "Manages cluster membership")
};

pub(crate) const SNAPSHOT: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            run: Some(snapshot::SAVE),
            ..Command::new("save <filename>", "Saves a snapshot of an endpoint's database to a file")
        },
        Command {
            long: "Imports missing keys from a snapshot file into a running cluster.

Existing keys are kept unless --overwrite is given. Imported keys get new revisions. A key whose lease has expired is \
skipped.",
            flags: &[
                super::past::UNUSED_KEY,
                switch(
                    "controllers-stopped",
                    "confirm that Kubernetes' controllers and operators are stopped",
                ),
                switch("dry-run", "print what would be written, and write nothing"),
                text(
                    "kubernetes-namespace",
                    "import only this Kubernetes namespace and the objects in it",
                ),
                switch("overwrite", "also replace keys that exist with another value"),
                text(
                    "prefix",
                    "import the keys with this prefix, or all if it is empty; required unless a namespace is in /registry/",
                ),
                switch("skip-hash-check", "accept a database that was copied from a data directory"),
            ],
            run: Some(past::IMPORT),
            ..Command::new(
                "import <filename> --prefix <prefix> [options]",
                "Imports missing keys from a snapshot into a running cluster",
            )
        },
        // These run etcdutl's code. etcdctl had them up to 3.5, and runbooks still use them.
        Command {
            flags: etcdutl::RESTORE_FLAGS,
            run: Some(snapshot::RESTORE),
            ..Command::new("restore <filename> [options]", "Restores a member's data directory from a snapshot")
        },
        Command {
            run: Some(snapshot::STATUS),
            ..Command::new(
                "status <filename>",
                "Verifies a snapshot file and prints its hash, revision, key count and size",
            )
        },
    ],
    ..Command::new("snapshot <subcommand>", "Saves, inspects and restores snapshots")
};

pub(crate) const DOWNGRADE: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            run: Some(cluster::DOWNGRADE_VALIDATE),
            ..Command::new(
                "validate <TARGET_VERSION>",
                "Checks whether the cluster can be downgraded to a version",
            )
        },
        Command {
            run: Some(cluster::DOWNGRADE_ENABLE),
            ..Command::new("enable <TARGET_VERSION>", "Starts a downgrade to a version")
        },
        Command {
            run: Some(cluster::DOWNGRADE_CANCEL),
            ..Command::new("cancel", "Cancels a downgrade in progress")
        },
    ],
    ..Command::new("downgrade <TARGET_VERSION>", "Manages a downgrade of the cluster version")
};

pub(crate) const BACKUP: Command<Run> = Command {
    group: MAINTENANCE,
    persistent: &[ALL_MEMBERS],
    commands: &[
        Command {
            arguments: Arguments::Exactly(0),
            run: Some(backup::NOW),
            ..Command::new(
                "now",
                "Uploads a snapshot and all pending writes, and waits until the target has them",
            )
        },
        Command {
            arguments: Arguments::Exactly(0),
            run: Some(backup::STATUS),
            ..Command::new("status", "Shows what is restorable; fails if the backup is more than 60 s behind")
        },
    ],
    run: Some(backup::UNKNOWN),
    ..Command::new("backup <subcommand>", "Manages the continuous backup (etcd --backup-to)")
};

pub(crate) const QUOTA: Command<Run> = Command {
    group: MAINTENANCE,
    is_unabbreviated: true,
    commands: &[
        Command {
            arguments: Arguments::Exactly(1),
            flags: &[
                text("bytes", "maximum size of live keys plus values, such as 100MB or 1Gi"),
                text("keys", "maximum number of keys"),
                switch("warn", "only report writes beyond the limits, and accept them"),
            ],
            long: "Limits the keys that start with PREFIX, and replaces its previous quota. At a limit, new keys are \
                   rejected. Deletes always pass, and updates have 10% of headroom (small ones 20%).",
            run: Some(quota::SET),
            ..Command::new("set <PREFIX>", "Sets the quota of a key prefix")
        },
        Command {
            arguments: Arguments::Exactly(0),
            run: Some(quota::LIST),
            ..Command::new("list", "Lists the quotas with their usage")
        },
        Command {
            arguments: Arguments::Exactly(1),
            run: Some(quota::REMOVE),
            ..Command::new("remove <PREFIX>", "Removes the quota of a key prefix")
        },
    ],
    run: Some(quota::UNKNOWN),
    ..Command::new("quota <subcommand>", "Limits the size of key prefixes")
};

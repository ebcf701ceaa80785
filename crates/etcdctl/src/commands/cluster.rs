//! Commands for members and what they keep.

use compat::cobra::{Arguments, Command, Flag, Kind};

use super::{MAINTENANCE, flag, revision, switch, text};
use crate::{Run, backup, cluster, endpoint, import, maintenance, replace, snapshot};

pub const ALARM: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            run: Some(maintenance::ALARM_DISARM),
            ..Command::new("disarm", "Ends all alarms")
        },
        Command {
            run: Some(maintenance::ALARM_LIST),
            ..Command::new("list", "Lists the alarms")
        },
    ],
    ..Command::new("alarm <subcommand>", "Alarms")
};

pub const DEFRAG: Command<Run> = Command {
    group: MAINTENANCE,
    persistent: &[ALL_MEMBERS],
    run: Some(maintenance::DEFRAG),
    ..Command::new("defrag", "Gives the free space of the endpoints' databases back")
};

const ALL_MEMBERS: Flag = switch("cluster", "all members, not only --endpoints");

pub const ENDPOINT: Command<Run> = Command {
    group: MAINTENANCE,
    persistent: &[ALL_MEMBERS],
    commands: &[
        Command {
            run: Some(endpoint::HEALTH),
            ..Command::new("health", "Says whether each endpoint works")
        },
        Command {
            long: "Prints the state of each endpoint.

Without a table the columns are: endpoint, id, version, storage version, size of the database, what of it is in use, \
what is not,
quota, is leader, is learner, raft term, raft index, applied index, errors, downgrade target, downgrade enabled.",
            run: Some(endpoint::STATUS),
            ..Command::new("status", "Prints the state of each endpoint")
        },
        Command {
            persistent: &[revision("rev", "hash the state at this revision; 0 for the newest")],
            run: Some(endpoint::HASHKV),
            ..Command::new("hashkv", "Prints a hash of each endpoint's keys")
        },
    ],
    ..Command::new("endpoint <subcommand>", "Endpoints, each by itself")
};

pub const MOVE_LEADER: Command<Run> = Command {
    group: MAINTENANCE,
    run: Some(cluster::MOVE_LEADER),
    ..Command::new("move-leader <transferee-member-id>", "Makes another member the leader")
};

pub const MEMBER: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            flags: &[
                switch("learner", "the member gets all data before it has a vote"),
                text("peer-urls", "peer URLs of the new member, with commas between them"),
            ],
            run: Some(cluster::MEMBER_ADD),
            ..Command::new("add <memberName> [options]", "Adds a member")
        },
        Command {
            run: Some(cluster::MEMBER_REMOVE),
            ..Command::new("remove <memberID>", "Removes a member")
        },
        Command {
            flags: &[text("peer-urls", "new peer URLs of the member, with commas between them")],
            run: Some(cluster::MEMBER_UPDATE),
            ..Command::new("update <memberID> [options]", "Changes a member's peer URLs")
        },
        Command {
            long: "Lists the members.

Without a table the columns are: id, status, name, peer URLs, client URLs, is learner.",
            flags: &[flag(
                "consistency",
                Kind::Text,
                "l",
                "l: the newest state (linearizable), s: what the member has (serializable)",
            )],
            run: Some(cluster::MEMBER_LIST),
            ..Command::new("list", "Lists the members")
        },
        Command {
            run: Some(cluster::MEMBER_PROMOTE),
            ..Command::new("promote <memberID>", "Gives a learner its vote")
        },
        Command {
            long: "Has a new member take the place of another one.

Adds the new one as a learner, prints what to start it with, waits until it has all data, gives it its vote, and \
removes the
old one. Stopped anywhere, it goes on where it was when it is given again with the same words.",
            flags: &[
                switch(
                    "dry-run",
                    "check the arguments and the members, print the steps, and change nothing",
                ),
                text("name", "name of the new member, if it is not to be that of the old one"),
                text("peer-urls", "peer URLs of the new member, with commas between them"),
            ],
            run: Some(replace::MEMBER_REPLACE),
            ..Command::new(
                "replace <memberName|memberID> [options]",
                "Has a new member take the place of another one",
            )
        },
    ],
    ..Command::new("member <subcommand>", "Members")
};

pub const SNAPSHOT: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            run: Some(snapshot::SAVE),
            ..Command::new("save <filename>", "Saves an endpoint's database to a file")
        },
        Command {
            long: "Puts missing keys of a snapshot file back into a running cluster.

Existing keys are kept unless --overwrite is given. Imported keys get new revisions. A key whose lease has expired is \
skipped.",
            flags: &[
                switch("dry-run", "print what would be written, and write nothing"),
                text(
                    "kubernetes-namespace",
                    "import only this Kubernetes namespace and the objects in it",
                ),
                switch("overwrite", "also replace keys that exist with another value"),
                text("prefix", "import the keys that begin with this (required; empty means all keys)"),
            ],
            run: Some(import::IMPORT),
            ..Command::new(
                "import <filename> --prefix <prefix> [options]",
                "Puts missing keys back from a snapshot",
            )
        },
        // etcdutl's, under the names that they had in etcdctl up to 3.5 and still have in handbooks.
        Command {
            flags: etcdutl::commands::RESTORE_FLAGS,
            run: Some(snapshot::RESTORE),
            ..Command::new("restore <filename> [options]", "Makes a member's data directory from a snapshot")
        },
        Command {
            run: Some(snapshot::STATUS),
            ..Command::new("status <filename>", "Checks a snapshot and says what is in it")
        },
    ],
    ..Command::new("snapshot <subcommand>", "Snapshots")
};

pub const DOWNGRADE: Command<Run> = Command {
    group: MAINTENANCE,
    commands: &[
        Command {
            run: Some(cluster::DOWNGRADE_VALIDATE),
            ..Command::new("validate <TARGET_VERSION>", "Says whether the cluster can be downgraded")
        },
        Command {
            run: Some(cluster::DOWNGRADE_ENABLE),
            ..Command::new("enable <TARGET_VERSION>", "Begins a downgrade")
        },
        Command {
            run: Some(cluster::DOWNGRADE_CANCEL),
            ..Command::new("cancel", "Gives up a downgrade that has begun")
        },
    ],
    ..Command::new("downgrade <TARGET_VERSION>", "Downgrades")
};

pub const BACKUP: Command<Run> = Command {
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
    ..Command::new("backup <subcommand>", "Continuous backups (etcd --backup-to)")
};

//! Definitions of the key-value and lease commands.

use compat::cobra::{Command, Kind};

use super::{KEYS, flag, revision, switch, text};
use crate::{Run, kv, lease, txn, watch};

pub(crate) const GET: Command<Run> = Command {
    group: KEYS,
    flags: &[
        flag(
            "consistency",
            Kind::Text,
            "l",
            "l (linearizable), or s (serializable: served locally, possibly stale)",
        ),
        switch("count-only", "print only the number of keys; requires --write-out=fields"),
        switch("from-key", "select all keys greater than or equal to the given key, in byte order"),
        switch("keys-only", "return only the keys, without values"),
        flag("limit", Kind::Int64, "0", "maximum number of keys to return; 0 means no limit"),
        revision(
            "max-create-rev",
            "return only keys created at or before this revision; 0 means no limit",
        ),
        revision(
            "max-mod-rev",
            "return only keys last modified at or before this revision; 0 means no limit",
        ),
        revision(
            "min-create-rev",
            "return only keys created at or after this revision; 0 means no limit",
        ),
        revision(
            "min-mod-rev",
            "return only keys last modified at or after this revision; 0 means no limit",
        ),
        text("order", "sort order: ASCEND or DESCEND"),
        switch("prefix", "select all keys with the given prefix"),
        switch("print-value-only", "print only the values; requires --write-out=simple"),
        revision("rev", "read at this revision; 0 means the latest"),
        text("sort-by", "sort by CREATE, KEY, MODIFY, VALUE or VERSION"),
        switch("stream", "stream the response in chunks"),
    ],
    run: Some(kv::GET),
    ..Command::new("get [options] <key> [range_end]", "Reads a key or a range of keys")
};

pub(crate) const PUT: Command<Run> = Command {
    group: KEYS,
    long: "Writes a key.

If the value begins with a dash, put -- before it:

  $ etcdctl put <key> -- <value>

If no value is given, it is read from standard input:

  $ cat file | etcdctl put <key>",
    flags: &[
        switch("ignore-lease", "keep the key's current lease"),
        switch("ignore-value", "keep the key's current value"),
        flag(
            "lease",
            Kind::Text,
            "0",
            "ID of the lease to attach the key to, in hexadecimal; 0 means no lease",
        ),
        switch("prev-kv", "also print the previous key-value pairs"),
    ],
    run: Some(kv::PUT),
    ..Command::new("put [options] <key> <value> (<value> can also be given from stdin)", "Writes a key")
};

pub(crate) const DEL: Command<Run> = Command {
    group: KEYS,
    flags: &[
        switch("from-key", "select all keys greater than or equal to the given key, in byte order"),
        switch("prefix", "select all keys with the given prefix"),
        switch("prev-kv", "also print the previous key-value pairs"),
        switch("range", "delete the range from <key> to [range_end] without the 2 s safety delay"),
    ],
    run: Some(kv::DEL),
    ..Command::new("del [options] <key> [range_end]", "Deletes a key or a range of keys")
};

pub(crate) const TXN: Command<Run> = Command {
    group: KEYS,
    long: "Runs an atomic transaction: comparisons, then the success or failure requests.

Reads three sections from standard input, each followed by an empty line: comparisons such as mod(\"key\") > \"0\";
the requests to run if all comparisons are true (get, put and del, as on the command line); the requests to run
otherwise.",
    flags: &[switch("interactive", "prompt for each section of the transaction").letter('i')],
    run: Some(txn::TXN),
    ..Command::new(
        "txn [options]",
        "Runs an atomic transaction: comparisons, then the success or failure requests",
    )
};

pub(crate) const COMPACTION: Command<Run> = Command {
    group: KEYS,
    flags: &[switch(
        "physical",
        "wait until the compacted revisions are removed from the database",
    )],
    run: Some(kv::COMPACTION),
    ..Command::new(
        "compaction [options] <revision>",
        "Compacts the key history: discards superseded revisions before the given one",
    )
};

pub(crate) const WATCH: Command<Run> = Command {
    group: KEYS,
    flags: &[
        switch("interactive", "read watch requests from standard input, one per line").letter('i'),
        switch("prefix", "select all keys with the given prefix"),
        switch("prev-kv", "also print the previous key-value pairs"),
        switch("progress-notify", "request periodic progress notifications from the server"),
        revision("rev", "start at this revision; 0 watches only future changes"),
    ],
    run: Some(watch::WATCH),
    ..Command::new(
        "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        "Watches a key or a range of keys and prints each change",
    )
};

pub(crate) const LEASE: Command<Run> = Command {
    group: KEYS,
    commands: &[
        Command {
            run: Some(lease::GRANT),
            ..Command::new("grant <ttl>", "Creates a lease with a TTL in seconds")
        },
        Command {
            run: Some(lease::REVOKE),
            ..Command::new("revoke <leaseID>", "Revokes a lease and deletes its keys")
        },
        Command {
            flags: &[switch("keys", "also print the keys attached to the lease")],
            run: Some(lease::TIME_TO_LIVE),
            ..Command::new("timetolive <leaseID> [options]", "Prints the remaining TTL of a lease")
        },
        Command {
            run: Some(lease::LIST),
            ..Command::new("list", "Lists all leases")
        },
        Command {
            flags: &[switch("once", "renew the lease once and exit")],
            run: Some(lease::KEEP_ALIVE),
            ..Command::new("keep-alive [options] <leaseID>", "Renews a lease until interrupted")
        },
    ],
    ..Command::new("lease <subcommand>", "Manages leases")
};

//! The fuzz targets. Each covers a parser whose input can be corrupt or malicious.

mod backups;
mod certificates;
mod checksums;
mod database;
mod diagnostics;
mod json;
mod lifecycle;
#[path = "../../../tests/suites/integration/member/node.rs"]
#[allow(dead_code)] // The member's own tests use the rest.
mod node;
mod parts;
mod reports;
mod sample;
mod snapshot;
mod texts;
mod transport;
mod uploader;
mod wal_files;

use anyhow::Context;

use crate::mutate::FuzzRng;

/// Generates one input and runs the target on it. A failure is a panic.
pub(crate) type Iteration = Box<dyn FnMut(&mut FuzzRng<'_>)>;

pub(crate) struct Target {
    pub name: &'static str,
    pub about: &'static str,
    /// Loads the seed corpus, once per process.
    pub prepare: fn() -> Iteration,
}

pub(crate) const ALL: &[Target] = &[
    Target {
        name: "wal",
        about: "WAL segments with corrupt bytes",
        prepare: wal_files::bytes,
    },
    Target {
        name: "wal-records",
        about: "WAL segments with corrupt records and valid checksums",
        prepare: wal_files::records,
    },
    Target {
        name: "snap",
        about: "corrupt .snap files, with and without valid checksums",
        prepare: wal_files::snap,
    },
    Target {
        name: "v2store",
        about: "the v2 store's JSON in .snap files",
        prepare: wal_files::v2store,
    },
    Target {
        name: "request",
        about: "the requests in Raft entries",
        prepare: wal_files::request,
    },
    Target {
        name: "bolt",
        about: "database files: opened, checked, walked, written",
        prepare: database::pages,
    },
    Target {
        name: "member",
        about: "data directories whose database holds corrupt values",
        prepare: database::values,
    },
    Target {
        name: "snapshot",
        about: "snapshot files: status, hashkv, restore, and member startup",
        prepare: snapshot::files,
    },
    Target {
        name: "http2-server",
        about: "HTTP/2 server input: frames, header blocks, gRPC messages",
        prepare: transport::server,
    },
    Target {
        name: "http2-client",
        about: "HTTP/2 client input",
        prepare: transport::client,
    },
    Target {
        name: "dns",
        about: "DNS responses",
        prepare: texts::dns,
    },
    Target {
        name: "protojson",
        about: "the gateway's JSON",
        prepare: json::decode,
    },
    Target {
        name: "proto-to-json",
        about: "protobuf messages to encode as JSON",
        prepare: json::encode,
    },
    Target {
        name: "texts",
        about: "durations, numbers, URLs, flags",
        prepare: texts::values,
    },
    Target {
        name: "jwt",
        about: "JSON Web Tokens (JWTs)",
        prepare: texts::tokens,
    },
    Target {
        name: "certificates",
        about: "TLS handshake certificates, CA files and CRLs",
        prepare: certificates::chains,
    },
    Target {
        name: "yaml",
        about: "configuration files",
        prepare: texts::yaml,
    },
    Target {
        name: "doctor",
        about: "support bundles and /metrics output",
        prepare: diagnostics::bundles,
    },
    Target {
        name: "quotas",
        about: "prefix quota settings",
        prepare: texts::quotas,
    },
    Target {
        name: "backup-segments",
        about: "backup segments of both formats, with and without valid checksums and names",
        prepare: backups::segments,
    },
    Target {
        name: "backup-names",
        about: "listings of a backup's objects, in both formats",
        prepare: backups::names,
    },
    Target {
        name: "backup-uploader",
        about: "the names in a backup's target, as a running member lists them",
        prepare: uploader::listings,
    },
    Target {
        name: "checksums",
        about: "checksum files of both versions, and member startup",
        prepare: checksums::files,
    },
    Target {
        name: "snapshot-parts",
        about: "snapshots in parts, from the requests to the verified database",
        prepare: parts::transfers,
    },
    Target {
        name: "join",
        about: "status and join messages, and the decisions of the applicant and the leader",
        prepare: lifecycle::joins,
    },
    Target {
        name: "repair",
        about: "status messages, offers and their parts, and the decisions of a damaged member",
        prepare: lifecycle::repairs,
    },
    Target {
        name: "reports",
        about: "status reports between three members",
        prepare: reports::cluster,
    },
];

pub(crate) fn find(name: &str) -> anyhow::Result<&'static Target> {
    let found = ALL.iter().find(|target| target.name == name);
    found.with_context(|| format!("unknown target {name}; run `fuzz list` to see the targets"))
}

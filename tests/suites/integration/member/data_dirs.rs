//! Opens data directories that etcd 3.5.33, 3.6.14 and 3.7.1 wrote: after a clean stop, a kill or corruption. Each must
//! match what etcd served from it, or be refused. tests/data holds a selection; the full set is used if
//! `QUORATE_SHARED` is set.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::LeaseId;
use api::pb::etcdserverpb as pb;
use lifecycle::Config;
use member::{AuthResponse, Body, Response};
use prost::Message;
use serde_json::{Value, json};
use world::{DynDisk, OsDisk};

use super::json::{data, value};
use super::node::Node;

/// The fixtures that startup refuses, each with a part of its error. etcd starts on some of them, and then hangs or has
/// lost acknowledged writes.
const REFUSED: &[(&str, &str)] = &[
    ("db-both-metas-bad", "checksum"),
    ("db-truncated", "file size too small"),
    ("snapdb-missing", "failed to recover v3 backend from snapshot"),
    ("snaps-db-missing", "failed to recover v3 backend from snapshot"),
    ("wal-crc-last-entry", "crc mismatch"),
    ("wal-crc-middle", "crc mismatch"),
    ("wal-middle-segment-missing", "crc mismatch"),
    ("wal-dir-missing", "there is no WAL"),
    ("wal-file-missing", "there is no WAL"),
    ("wal-length-garbage", "a record's length cannot be decoded"),
    ("wal-length-zero-middle", "a record's length cannot be decoded"),
    ("wal-torn-cut-entry", "acknowledged entries are lost"),
    ("wal-torn-sector-zero", "acknowledged entries are lost"),
    ("wal-zero-tail", "acknowledged entries are lost"),
];

pub(crate) fn disk() -> DynDisk {
    Arc::new(OsDisk::without_sync())
}

/// The directory with the full set of fixtures, if `QUORATE_SHARED` is set.
fn shared() -> Option<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("QUORATE_SHARED")?).join("fixtures/data-dirs");
    assert!(dir.is_dir(), "QUORATE_SHARED is set, and {} is missing", dir.display());
    Some(dir)
}

fn fixture(name: &str, kind: &str) -> PathBuf {
    let selected = data(&format!("data-dirs/{name}.{kind}"));
    match shared() {
        Some(dir) if !selected.exists() => dir.join(format!("{name}.{kind}")),
        _ => selected,
    }
}

pub(crate) fn is_available(name: &str) -> bool {
    fixture(name, "tar.gz").exists()
}

/// Unpacks a fixture. Zero blocks, such as the preallocated end of a WAL segment, become holes.
pub(crate) fn unpack(name: &str, to: &Path) -> PathBuf {
    let packed = File::open(fixture(name, "tar.gz")).expect("a fixture");
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(packed));
    for entry in archive.entries().expect("a tar") {
        let mut entry = entry.expect("an entry");
        let path = to.join(entry.path().expect("a path"));
        if entry.header().entry_type().is_dir() {
            fs::create_dir_all(&path).expect("a directory");
            continue;
        }
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        let mut file = File::create(&path).expect("a file");
        let mut block = vec![0; 64 << 10];
        loop {
            let n = entry.read(&mut block).expect("content");
            if n == 0 {
                break;
            }
            if block[..n].iter().all(|byte| *byte == 0) {
                file.seek(SeekFrom::Current(n as i64)).expect("seeks");
            } else {
                file.write_all(&block[..n]).expect("writes");
            }
        }
        let len = file.stream_position().expect("a position");
        file.set_len(len).expect("sets the length");
    }
    to.join(name)
}

pub(crate) fn expectation(name: &str) -> Value {
    let text = fs::read(fixture(name, "expect.json")).expect("an expectation");
    serde_json::from_slice(&text).expect("JSON")
}

fn config(dir: PathBuf, expect: &Value) -> Config {
    let mut config = Config::single("m0", dir, "http://127.0.0.1:14002", "http://127.0.0.1:14001");
    let flags: Vec<&str> = expect["server_flags"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let flag = |name: &str| {
        let at = flags.iter().position(|flag| *flag == name)?;
        flags.get(at + 1).copied()
    };
    if let Some(name) = flag("--name") {
        config.name = name.into();
    }
    if let Some(url) = flag("--advertise-client-urls") {
        config.client_urls = vec![url.into()];
    }
    if flags.is_empty()
        && let Some(member) = expect["go_start"]
            .as_object()
            .and_then(|all| all.values().next())
            .map(|etcd| &etcd["members"][0])
    {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        config.name = text(&member["name"]).unwrap_or(config.name);
        config.client_urls = text(&member["clientURLs"][0]).map_or(config.client_urls, |url| vec![url]);
    }
    if let Some(count) = flag("--snapshot-count") {
        config.snapshot_count = count.parse().expect("a number");
    }
    config
}

fn check(name: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = unpack(name, dir.path());
    let expect = expectation(name);
    let (version, kind) = name.split_once('-').expect("version and kind");
    let config = config(path, &expect);
    let started = Node::start(&disk(), &config, 1_800_000_000_000);
    if let Some((_, text)) = REFUSED.iter().find(|(refused, _)| *refused == kind) {
        let error = started.err().unwrap_or_else(|| panic!("{name} was not refused"));
        assert!(error.contains(text), "{name}: {error}");
        return;
    }
    let mut node = started.unwrap_or_else(|error| panic!("{name}: {error}"));
    let etcd = expect["go_start"].get("3.7.1").unwrap_or(&expect["go_start"][version]);
    assert_eq!(etcd["starts"], true, "{name}: does etcd start on it?");
    // The storage version is checked every 4 s.
    for _ in 0..50 {
        node.tick().expect("keeps running");
    }
    compare(name, &node, etcd);
    if etcd.get("users").is_some() {
        compare_auth(name, &mut node, etcd);
    }
    if expect["go_start"].get("3.7.1").is_some() {
        let state = node.parts.cluster.state();
        assert_eq!(
            json!(state.version.expect("agreed").to_string()),
            etcd["version_endpoint"]["etcdcluster"],
            "{name}"
        );
        assert_eq!(
            json!(state.storage_version.expect("known").to_string()),
            etcd["version_endpoint"]["storage"],
            "{name}"
        );
    }
    node.stop().expect("stops");
    let again = Node::start(&disk(), &config, 1_900_000_000_000)
        .unwrap_or_else(|error| panic!("{name}, second start: {error}"));
    check_hash(name, &again, etcd);
}

/// etcd 3.5 does not report the revision of its hash.
fn check_hash(name: &str, node: &Node, etcd: &Value) {
    let mut hash = hash(node);
    if etcd["hashkv"].get("hash_revision").is_none() {
        hash.as_object_mut().expect("an object").remove("hash_revision");
    }
    assert_eq!(hash, etcd["hashkv"], "{name}");
}

fn hash(node: &Node) -> Value {
    let hash = node.parts.store.hash_kv(0).expect("a hash");
    let response = pb::HashKvResponse {
        header: None,
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision: hash.revision,
    };
    value("HashKVResponse", &response)
}

fn compare(name: &str, node: &Node, etcd: &Value) {
    let parts = &node.parts;
    assert_eq!(json!(parts.cluster_id.to_string()), etcd["cluster_id_hex"], "{name}");
    assert_eq!(json!(parts.member_id.to_string()), etcd["member_id_hex"], "{name}");
    assert_eq!(json!(parts.progress.term().0), etcd["raft_term_now"], "{name}: one election");
    assert_eq!(json!(parts.store.revision()), etcd["current_revision"], "{name}");
    check_hash(name, node, etcd);
    let members: Vec<Value> = parts.cluster.members().iter().map(|m| value("Member", &m.to_pb())).collect();
    assert_eq!(json!(members), etcd["members"], "{name}");
    let alarms = parts.alarms.list(pb::AlarmType::None);
    let alarms: Vec<Value> = alarms.iter().map(|alarm| value("AlarmMember", alarm)).collect();
    assert_eq!(json!(alarms), etcd["alarms"], "{name}");
    let mut expected = etcd["leases"].clone();
    for lease in expected.as_array_mut().into_iter().flatten() {
        // etcd returns the keys in map order, so both lists are sorted.
        if let Some(keys) = lease.get_mut("keys").and_then(Value::as_array_mut) {
            keys.sort_by_key(Value::to_string);
        }
    }
    assert_eq!(leases(node), expected, "{name}");
    let everything = pb::RangeRequest {
        key: bytes::Bytes::from_static(b"\0"),
        range_end: bytes::Bytes::from_static(b"\0"),
        ..Default::default()
    };
    let found = parts
        .store
        .range(&everything)
        .and_then(|found| found.into_message())
        .expect("a range");
    assert_eq!(json!(found.count), etcd["key_count"], "{name}");
    if let Some(expected) = etcd.get("kvs").and_then(Value::as_array) {
        assert_eq!(found.kvs.len(), expected.len(), "{name}");
        for (kv, expected) in found.kvs.iter().zip(expected) {
            let mut got = value("mvccpb.KeyValue", kv);
            if let Some(digest) = expected["value"].as_str().filter(|text| text.starts_with("#sha256:")) {
                assert_eq!(digest.split(':').nth(1), Some(kv.value.len().to_string().as_str()), "{name}");
                got["value"] = expected["value"].clone();
            }
            assert_eq!(&got, expected, "{name}");
        }
    }
}

/// Compares the users and roles, as root reads them.
fn compare_auth(name: &str, node: &mut Node, etcd: &Value) {
    let enabled = etcd["auth_status"]["enabled"] == true;
    assert_eq!(node.parts.auth.is_enabled(), enabled, "{name}");
    assert_eq!(
        json!(node.parts.auth.revision().to_string()),
        etcd["auth_status"]["authRevision"],
        "{name}"
    );
    for (user, roles) in etcd["users"].as_object().expect("users") {
        let get = pb::AuthUserGetRequest { name: user.clone() };
        let AuthResponse::Names(found) = auth_response(node, Body::AuthUserGet, &get) else {
            panic!("{name}: user {user}")
        };
        assert_eq!(&json!(found), roles, "{name}: user {user}");
    }
    // etcd 3.5 does not list the root role's permissions.
    let is_listed = |(role, permissions): &(&String, &Value)| {
        *role != "root" || permissions.as_array().is_some_and(|all| !all.is_empty())
    };
    for (role, permissions) in etcd["roles"].as_object().expect("roles").iter().filter(is_listed) {
        let get = pb::AuthRoleGetRequest { role: role.clone() };
        let AuthResponse::Permissions(found) = auth_response(node, Body::AuthRoleGet, &get) else {
            panic!("{name}: role {role}")
        };
        let found: Vec<Value> = found.iter().map(|permission| value("authpb.Permission", permission)).collect();
        assert_eq!(&json!(found), permissions, "{name}: role {role}");
    }
}

fn auth_response(node: &mut Node, body: Body, request: &impl Message) -> AuthResponse {
    match node.request_as_root(body, request) {
        Ok(Response::Auth(_, response)) => response,
        other => panic!("{other:?}"),
    }
}

fn leases(node: &Node) -> Value {
    let mut ids: Vec<LeaseId> = node.parts.lessor.leases();
    ids.sort_unstable();
    let all = ids.into_iter().map(|id| {
        let info = node.parts.lessor.lookup(id, node.now, true).expect("a lease");
        let response = pb::LeaseTimeToLiveResponse {
            id: id.0,
            granted_ttl: info.granted_ttl,
            keys: info.keys,
            ..Default::default()
        };
        let mut response = value("LeaseTimeToLiveResponse", &response);
        if let Some(keys) = response.get_mut("keys").and_then(Value::as_array_mut) {
            keys.sort_by_key(Value::to_string);
        }
        response
    });
    json!(all.collect::<Vec<_>>())
}

/// The names of all available single-member fixtures.
fn names() -> BTreeSet<String> {
    std::iter::once(data("data-dirs"))
        .chain(shared())
        .flat_map(|dir| fs::read_dir(dir).expect("fixtures"))
        .filter_map(|entry| {
            let file = entry.expect("an entry").file_name();
            file.to_str()?.strip_suffix(".tar.gz").map(str::to_owned)
        })
        .filter(|name| !name.contains("-set-"))
        .collect()
}

fn check_all(wanted: impl Fn(&str) -> bool) {
    let names: Vec<String> = names().into_iter().filter(|name| wanted(name)).collect();
    assert!(!names.is_empty());
    for name in names {
        check(&name);
    }
}

fn is_corrupt(name: &str) -> bool {
    name.contains("-wal-") || name.contains("-db-")
}

#[test]
fn directories_of_3_5_match_etcd() {
    check_all(|name| name.starts_with("3.5.") && !is_corrupt(name));
}

#[test]
fn directories_of_3_6_match_etcd() {
    check_all(|name| name.starts_with("3.6.") && !is_corrupt(name));
}

#[test]
fn directories_of_3_7_match_etcd() {
    check_all(|name| name.starts_with("3.7.") && !is_corrupt(name));
}

#[test]
fn corrupt_wals_are_repaired_or_refused() {
    check_all(|name| name.contains("-wal-"));
}

#[test]
fn corrupt_databases_are_recovered_or_refused() {
    check_all(|name| name.contains("-db-"));
}

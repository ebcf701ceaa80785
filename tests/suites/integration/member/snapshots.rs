//! Snapshots from a leader to another member: their content, their install, and a power loss at each step.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::RaftIndex;
use api::pb::etcdserverpb as pb;
use api::pb::raftpb::{self, MessageType};
use backend::{Batch, Bucket};
use bytes::Bytes;
use lifecycle::{Config, ExistingCluster, Scrub, ScrubProgress};
use member::{
    Body, DatabaseFile, EntryKind, Incoming, Input, Member, MemberChange, Outgoing, ReceiveError, write_part,
};
use world::sim::{Fault, SimDisk};
use world::{DynDisk, OpenMode, Rng, SplitMix};

use super::crash::{member_state, random_request};
use super::node::{Node, Stopped};

const LEARNER: u64 = 0x1ea2;

fn config(name: &str, port: u16) -> Config {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let mut config = Config::single(name, PathBuf::from("/data"), &url(port), &url(port + 1));
    config.wal_options.segment_bytes = 16 << 10;
    config.compaction_batch_limit = 7;
    config
}

/// A single voter that has added a learner.
fn leader() -> Node {
    let mut node = Node::start(&SimDisk::new().dyn_disk(), &config("m0", 1000), 1_000_000).expect("starts");
    let learner = Member {
        id: LEARNER,
        peer_urls: vec!["http://127.0.0.1:2000".into()],
        is_learner: true,
        ..Member::default()
    };
    let id = node.parts.ids.next();
    let added = node.propose(id, EntryKind::ConfChange, MemberChange::Add(learner).to_entry(id, None));
    added.expect("keeps running").expect("is added");
    node
}

/// The learner's settings, for its first and later startups.
fn learner_config(leader: &Node) -> Config {
    let mut config = config("m1", 2000);
    config.initial_cluster.push(("m0".into(), "http://127.0.0.1:1000".into()));
    config.join_existing = true;
    config.existing = Some(ExistingCluster {
        cluster_id: leader.parts.cluster_id,
        birth: None,
        members: leader.parts.cluster.members(),
        is_restored: false,
    });
    config
}

fn file(disk: &DynDisk, config: &Config) -> DatabaseFile {
    DatabaseFile {
        disk: disk.clone(),
        snap_dir: config.snap_dir(),
        options: backend::Options::default(),
    }
}

fn send_random_requests(leader: &mut Node, rng: &mut SplitMix, requests: usize) {
    for _ in 0..requests {
        let (body, raw) = random_request(rng, leader.parts.store.revision());
        if matches!(body, Body::Alarm) {
            // A NOSPACE alarm would block the tests' later writes.
            continue;
        }
        let _ = leader.try_request(body, &raw).expect("the leader keeps running");
    }
    leader.finish_compactions();
}

fn put(node: &mut Node, key: &str) {
    let put = pb::PutRequest {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from_static(b"v"),
        ..Default::default()
    };
    node.request(Body::Put, &put).expect("is put");
}

/// As the leader's driver does: commits, and takes a snapshot of that commit.
fn take(leader: &mut Node) -> Outgoing {
    leader.commit().expect("commits");
    Outgoing::take(&leader.parts.backend).expect("a snapshot")
}

/// Stores the image as the receiver's transport does.
fn index_of(outgoing: &Outgoing) -> api::RaftIndex {
    api::RaftIndex(outgoing.snapshot().metadata.as_ref().expect("metadata").index())
}

/// The context and the parts that the product's sender makes of an image.
fn split(outgoing: &Outgoing) -> (bytes::Bytes, Vec<bytes::Bytes>) {
    let (size, mut image) = (outgoing.image_size(), backend::VerifiedImage::new(outgoing.view()).expect("intact"));
    let digest = std::iter::repeat_with(|| image.prepare(size).expect("intact"))
        .flatten()
        .next()
        .expect("a digest");
    let free = image.long_free_runs(member::PART_BYTES).expect("intact");
    let parts = member::part_places(size, &free).into_iter().map(|place| {
        let mut bytes = vec![0; (place.end - place.start) as usize];
        image.read(place.start, &mut bytes).expect("intact");
        member::encode_part(place.start, &bytes).expect("compresses")
    });
    (Outgoing::context(digest), parts.collect())
}

fn write_image(disk: &DynDisk, outgoing: &Outgoing, config: &Config) -> std::io::Result<()> {
    let (tmp, index) = (config.snap_dir().join("tmp1"), index_of(outgoing).0);
    let image = disk.open(&tmp, OpenMode::CreateIfMissing(0o600))?;
    let mut at = 0;
    let mut write = |chunk: &[u8]| {
        image.write_at(chunk, at)?;
        at += chunk.len() as u64;
        Ok(())
    };
    outgoing.view().write_image(&mut write).map_err(std::io::Error::other)?;
    assert_eq!(at, outgoing.image_size());
    image.sync_data()?;
    disk.rename(&tmp, &wal::snap::database_path(&config.snap_dir(), index))?;
    disk.sync_dir(&config.snap_dir())
}

fn message(leader: &Node, outgoing: &Outgoing) -> Input {
    Input::FromPeer(Box::new(raftpb::Message {
        r#type: Some(MessageType::MsgSnap as i32),
        to: Some(LEARNER),
        from: Some(leader.parts.member_id.0),
        term: Some(leader.parts.progress.term().0),
        snapshot: Some(outgoing.snapshot().clone()),
        ..raftpb::Message::default()
    }))
}

fn receive(
    node: &mut Node,
    disk: &DynDisk,
    config: &Config,
    leader: &Node,
    outgoing: &Outgoing,
) -> Result<(), Stopped> {
    let failed = |error: &dyn std::fmt::Display| Stopped(error.to_string());
    write_image(disk, outgoing, config).map_err(|error| failed(&error))?;
    let incoming = Incoming::new(outgoing.snapshot().clone());
    incoming.check(&file(disk, config)).map_err(|error| failed(&error))?;
    node.step(message(leader, outgoing))
}

#[test]
fn a_snapshot_reflects_exactly_one_commit() {
    let (mut leader, mut rng) = (leader(), SplitMix(5));
    send_random_requests(&mut leader, &mut rng, 30);
    let outgoing = take(&mut leader);
    let applied = leader.parts.progress.applied();
    assert_eq!(index_of(&outgoing), applied);
    let metadata = outgoing.snapshot().metadata.clone().expect("metadata");
    assert_eq!(metadata.term, Some(leader.parts.progress.term().0));
    let conf_state = metadata.conf_state.expect("a conf state");
    assert_eq!(
        (conf_state.voters, conf_state.learners),
        (vec![leader.parts.member_id.0], vec![LEARNER])
    );
    assert!(outgoing.is_for(api::MemberId(LEARNER)) && !outgoing.is_for(api::MemberId(7)));
    let v2 = wal::v2store::decode(&outgoing.snapshot().data.clone().expect("data")).expect("a v2 store");
    assert_eq!(v2.members.len(), 2);
    // The snapshot excludes later entries, whether or not the database has committed them.
    put(&mut leader, "later");
    leader.commit().expect("commits");
    put(&mut leader, "later still");
    let disk = SimDisk::new();
    let mut image = Vec::new();
    let mut keep = |chunk: &[u8]| {
        image.extend_from_slice(chunk);
        Ok(())
    };
    outgoing.view().write_image(&mut keep).expect("an image");
    disk.install_file(Path::new("/db"), &image).expect("a file");
    let (backend, _committer) =
        backend::Backend::open(&disk.dyn_disk(), Path::new("/db"), backend::Options::default()).expect("opens");
    assert_eq!(backend.consistent_index(), applied);
    // A new snapshot also excludes the entries that the database has not committed yet.
    let stale = Outgoing::take(&leader.parts.backend).expect("a snapshot");
    assert_eq!(index_of(&stale), RaftIndex(applied.0 + 1));
}

#[test]
fn every_handle_sees_the_installed_snapshot() {
    let (mut leader, mut rng) = (leader(), SplitMix(7));
    send_random_requests(&mut leader, &mut rng, 40);
    let (disk, config) = (SimDisk::new(), learner_config(&leader));
    let mut node = Node::open(&disk.dyn_disk(), &config, 1).expect("opens");
    let first = take(&mut leader);
    receive(&mut node, &disk.dyn_disk(), &config, &leader, &first).expect("keeps running");
    assert_eq!(node.parts.progress.applied(), index_of(&first));
    let response = node
        .sent
        .iter()
        .find(|message| message.r#type == Some(MessageType::MsgAppResp as i32));
    assert_eq!(
        response.and_then(|message| message.index),
        Some(index_of(&first).0),
        "the snapshot is acknowledged"
    );
    assert_eq!(member_state(&mut node), member_state(&mut leader));

    let stream = node.parts.store.watch_hub().open_stream(Arc::new(|| {}));
    let watch = pb::WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..Default::default()
    };
    let create = pb::watch_request::RequestUnion::CreateRequest(watch);
    stream.handle(pb::WatchRequest {
        request_union: Some(create),
    });
    let poll_watch = |node: &Node| {
        let mut responses = Vec::new();
        node.parts.store.watch_hub().dispatch();
        let header = pb::ResponseHeader::default();
        while let mvcc::Polled::More = stream.poll(&node.parts.store, &header, &mut responses).expect("history") {}
        responses
    };
    poll_watch(&node);
    put(&mut leader, "while it was away");
    let second = take(&mut leader);
    receive(&mut node, &disk.dyn_disk(), &config, &leader, &second).expect("keeps running");
    assert_eq!(member_state(&mut node), member_state(&mut leader));
    let (own, other) = (&node.parts, &leader.parts);
    assert_eq!(own.cluster.members(), other.cluster.members());
    assert_eq!(own.cluster.version(), other.cluster.version());
    assert_eq!(own.backend.consistent_index(), index_of(&second));
    assert_eq!(
        own.backend.view().hash().expect("a hash"),
        other.backend.view().hash().expect("a hash")
    );
    let seen: Vec<i64> = poll_watch(&node).iter().map(|response| response.revision).collect();
    let revision = node.parts.store.revision();
    assert_eq!(seen.last(), Some(&revision), "the watcher has seen what it missed");

    // Entries after the snapshot are written to the new file.
    let entry = member::Committed {
        index: RaftIndex(index_of(&second).0 + 1),
        term: node.parts.progress.applied_term(),
        kind: EntryKind::Normal,
        data: wrapped_put(&leader, "behind"),
    };
    let mut outcome = member::ApplyOutcome::default();
    node.parts.applier.apply(Duration::ZERO, &[entry], &mut outcome).expect("applies");
    node.commit().expect("commits");
    assert_eq!(node.parts.backend.committed_index(), RaftIndex(index_of(&second).0 + 1));
    drop(node);
    let (backend, _committer) =
        backend::Backend::open(&disk.kill().dyn_disk(), &config.db_path(), backend::Options::default()).expect("opens");
    assert_eq!(backend.consistent_index(), RaftIndex(index_of(&second).0 + 1));
}

fn wrapped_put(leader: &Node, key: &str) -> Bytes {
    use prost::Message;
    let header = pb::RequestHeader {
        id: leader.parts.ids.next(),
        ..Default::default()
    };
    let put = pb::PutRequest {
        key: Bytes::from(key.to_owned()),
        ..Default::default()
    };
    member::wrap_request(&header, Body::Put, &put.encode_to_vec())
}

/// After a power loss at any disk call, the member starts with its old state or with the snapshot. It has the snapshot
/// if it acknowledged it, and can otherwise receive it again.
#[test]
fn receiving_a_snapshot_survives_power_loss() {
    let (mut leader, mut rng) = (leader(), SplitMix(11));
    send_random_requests(&mut leader, &mut rng, 40);
    let config = learner_config(&leader);
    let (first, before) = (take(&mut leader), member_state(&mut leader));
    send_random_requests(&mut leader, &mut rng, 40);
    let (second, after) = (take(&mut leader), member_state(&mut leader));
    let set_up = || {
        let disk = SimDisk::new();
        let mut node = Node::open(&disk.dyn_disk(), &config, 1).expect("opens");
        receive(&mut node, &disk.dyn_disk(), &config, &leader, &first).expect("keeps running");
        node.sent.clear();
        (disk, node)
    };
    let (intact, mut node) = set_up();
    let from = intact.calls();
    receive(&mut node, &intact.dyn_disk(), &config, &leader, &second).expect("keeps running");
    assert_eq!(member_state(&mut node), after);
    let (mut old, mut new) = (0, 0);
    for at in from + 1..=intact.calls() {
        let (disk, mut node) = set_up();
        assert_eq!(disk.calls(), from);
        disk.fault_at(at, Fault::PowerCut);
        let received = receive(&mut node, &disk.dyn_disk(), &config, &leader, &second);
        assert!(
            received.is_err() || node.parts.backend.take_checksum_failure().is_some(),
            "call {at}"
        );
        let was_acknowledged = !node.sent.is_empty();
        drop(node);
        let disk = disk.crash(at);
        let mut node = Node::open(&disk.dyn_disk(), &config, 2).unwrap_or_else(|error| panic!("call {at}: {error}"));
        node.tick().unwrap_or_else(|error| panic!("call {at}: {error:?}"));
        let found = member_state(&mut node);
        if found == after {
            new += 1;
            continue;
        }
        assert_eq!(found, before, "call {at}");
        assert!(!was_acknowledged, "call {at}: an acknowledged snapshot was lost");
        old += 1;
        receive(&mut node, &disk.dyn_disk(), &config, &leader, &second)
            .unwrap_or_else(|error| panic!("call {at}: {error:?}"));
        assert_eq!(member_state(&mut node), after, "call {at}");
    }
    assert!(old > 5 && new > 2, "{old} ended before the snapshot, {new} with it");
}

#[test]
fn a_second_image_of_an_index_replaces_the_first_only_if_it_is_valid() {
    let (mut leader, mut rng) = (leader(), SplitMix(3));
    send_random_requests(&mut leader, &mut rng, 20);
    let (disk, config) = (SimDisk::new(), learner_config(&leader));
    let _node = Node::open(&disk.dyn_disk(), &config, 1).expect("opens");
    let (outgoing, file) = (take(&mut leader), file(&disk.dyn_disk(), &config));
    let (index, incoming) = (index_of(&outgoing).0, Incoming::new(outgoing.snapshot().clone()));
    let mut bytes = vec![0; outgoing.image_size() as usize];
    outgoing.view().read_image(0, &mut bytes).expect("reads");
    let accept = |bytes: &[u8]| {
        let mut image = wal::ReceivedDatabase::begin(&file.disk, config.snap_dir(), index, 1).expect("begins");
        image.write(bytes).expect("writes");
        incoming.accept(&file, image)
    };
    disk.install_file(&file.received(index), b"a leftover").expect("installs");
    assert_eq!(accept(&bytes).expect("it is valid"), outgoing.image_size());
    assert!(accept(&bytes[..8192]).is_err());
    assert!(disk.read_file(&file.received(index)).expect("it exists") == bytes);
}

/// A digest covers only entries, so it does not change if an empty bucket loses its name or its flag.
#[test]
fn an_image_with_a_corrupt_list_of_buckets_is_rejected() {
    const PAGE: usize = 4096;
    let mut leader = leader();
    let (config, outgoing) = (learner_config(&leader), take(&mut leader));
    let hash = leader.parts.backend.view().hash().expect("a hash");
    let mut intact = vec![0; outgoing.image_size() as usize];
    outgoing.view().read_image(0, &mut intact).expect("reads");
    // Each list starts its page, and this is its last empty bucket. Free pages hold older lists.
    let ends = (0..intact.len()).filter(|at| intact[*at..].starts_with(b"members_removed"));
    let offsets: Vec<usize> = ends.flat_map(|end| end - end % PAGE..=end).collect();

    for context in [Some(Outgoing::context(outgoing.view().verify().expect("a digest"))), None] {
        let has_digest = context.is_some();
        let incoming = Incoming::of(&raftpb::Message {
            snapshot: Some(outgoing.snapshot().clone()),
            context,
            ..raftpb::Message::default()
        });
        let mut rejected = 0;
        for offset in &offsets {
            let disk = SimDisk::new();
            let file = file(&disk.dyn_disk(), &config);
            let path = file.received(index_of(&outgoing).0);
            disk.install_file(&path, &intact).expect("installs");
            disk.flip_bits(&path, *offset as u64, 1);
            if incoming.check(&file).is_err() {
                rejected += 1;
                continue;
            }
            let opened = backend::Backend::open(&file.disk, &path, file.options.clone());
            let (backend, _) = opened.unwrap_or_else(|error| panic!("byte {offset}: {error}"));
            if has_digest {
                assert_eq!(backend.view().hash().expect("a hash"), hash, "byte {offset}");
            }
        }
        assert!(rejected > 100, "{rejected}");
    }
}

/// A running member, in whose file an empty bucket has lost its name since it took the snapshot.
fn with_corrupt_bucket_name(disk: &SimDisk, config: &Config) -> (Node, Outgoing) {
    const NAME: &[u8] = b"members_removed";
    let mut node = Node::start(&disk.dyn_disk(), config, 1).expect("starts");
    let outgoing = take(&mut node);
    let file = disk.read_file(&config.db_path()).expect("reads");
    for at in (0..outgoing.image_size() as usize).filter(|at| file[*at..].starts_with(NAME)) {
        // The last byte, so that the names stay in order.
        disk.flip_bits(&config.db_path(), (at + NAME.len() - 1) as u64, 1);
    }
    (node, outgoing)
}

#[test]
fn a_member_that_has_lost_an_empty_bucket_sends_no_snapshot() {
    let (_node, outgoing) = with_corrupt_bucket_name(&SimDisk::new(), &config("m0", 1000));
    let error = outgoing.view().verify().expect_err("is damaged").to_string();
    assert!(error.contains("is missing"), "{error}");
}

#[test]
fn the_scrubber_finds_the_loss_of_an_empty_bucket() {
    let (disk, config) = (SimDisk::new(), config("m0", 1000));
    let (node, _) = with_corrupt_bucket_name(&disk, &config);
    let mut scrub = Scrub::new(&disk.dyn_disk(), &config.snap_dir(), &config.wal_dir());
    let handles = node.parts.handles();
    let end = std::iter::repeat_with(|| scrub.step(&handles)).find(|progress| *progress != ScrubProgress::More);
    assert!(
        matches!(&end, Some(ScrubProgress::Damaged(found)) if found.detail.contains("bucket")),
        "{end:?}"
    );
}

/// An etcd leader neither verifies its database nor sends a digest.
#[test]
fn an_image_with_an_undecodable_lease_user_role_or_alarm_is_rejected() {
    for bucket in [Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles, Bucket::Alarm] {
        let mut leader = leader();
        let mut batch = Batch::new();
        batch.put(bucket, vec![0xff; 8], vec![0xff; 8]);
        leader.parts.backend.append(batch);
        let (disk, config) = (SimDisk::new().dyn_disk(), learner_config(&leader));
        let _node = Node::open(&disk, &config, 1).expect("opens");
        let outgoing = take(&mut leader);
        write_image(&disk, &outgoing, &config).expect("writes");
        let checked = Incoming::new(outgoing.snapshot().clone()).check(&file(&disk, &config));
        let error = checked.expect_err("is rejected").to_string();
        assert!(error.starts_with(&format!("bucket {}, key", bucket.title())), "{error}");
    }
}

/// After a failed sync of the `snap` directory, every later one fails too. A member that kept running would refuse all
/// snapshots, and stay behind for good.
#[test]
fn only_a_failed_sync_of_the_snap_directory_is_fatal() {
    let mut leader = leader();
    let (config, outgoing) = (learner_config(&leader), take(&mut leader));
    let incoming = Incoming::new(outgoing.snapshot().clone());
    let mut bytes = vec![0; outgoing.image_size() as usize];
    outgoing.view().read_image(0, &mut bytes).expect("reads");
    let mut fatal = Vec::new();
    for call in 1.. {
        let disk = SimDisk::new();
        let _node = Node::open(&disk.dyn_disk(), &config, 1).expect("opens");
        let file = file(&disk.dyn_disk(), &config);
        let mut image =
            wal::ReceivedDatabase::begin(&file.disk, config.snap_dir(), index_of(&outgoing).0, 1).expect("begins");
        image.write(&bytes).expect("writes");
        let failing_call = disk.calls() + call;
        disk.fault_at(failing_call, Fault::Errno(world::sim::EIO));
        match incoming.accept(&file, image) {
            Err(error) if error.is_fatal() => fatal.push(error.to_string()),
            Ok(_) if disk.calls() < failing_call => break,
            _ => {}
        }
    }
    assert_eq!(fatal.len(), 1, "{fatal:?}");
    assert!(fatal[0].contains("sync /data/member/snap failed"), "{fatal:?}");
}

#[test]
fn parts_omit_free_pages_and_are_accepted_in_any_order_but_only_complete() {
    let (mut leader, mut rng) = (leader(), SplitMix(3));
    send_random_requests(&mut leader, &mut rng, 20);
    // Large values that do not compress, of which those in the middle are deleted again.
    let keys = [Bucket::Auth, Bucket::Alarm, Bucket::Cluster].map(|bucket| (bucket, "large"));
    let change = |leader: &mut Node, (bucket, key): (Bucket, &'static str), value: Option<Vec<u8>>| {
        let mut batch = Batch::new();
        match value {
            Some(value) => batch.put(bucket, key, value),
            None => batch.delete(bucket, key),
        }
        leader.parts.backend.append(batch);
        leader.commit().expect("commits");
    };
    for key in keys {
        change(
            &mut leader,
            key,
            Some((0..5 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect()),
        );
    }
    change(&mut leader, keys[1], None);
    let (disk, config) = (SimDisk::new(), learner_config(&leader));
    let _node = Node::open(&disk.dyn_disk(), &config, 1).expect("opens");
    let (outgoing, file) = (take(&mut leader), file(&disk.dyn_disk(), &config));
    let (size, (context, parts)) = (outgoing.image_size(), split(&outgoing));
    let sent: usize = parts.iter().map(Bytes::len).sum();
    assert!(
        size > 15 << 20 && parts.len() < 8 && sent < (10 << 20) + (64 << 10),
        "{sent} of {size}"
    );

    let (snapshot, context) = (Some(outgoing.snapshot().clone()), Some(context));
    let incoming = Incoming::of(&raftpb::Message {
        snapshot,
        context,
        ..raftpb::Message::default()
    });
    let begin =
        || wal::ReceivedDatabase::begin(&file.disk, config.snap_dir(), index_of(&outgoing).0, 1).expect("begins");
    let accept = |parts: Vec<&Bytes>| {
        let mut image = begin();
        parts
            .into_iter()
            .for_each(|part| write_part(&mut image, size, part).expect("writes"));
        image.extend_to(size).expect("writes");
        incoming.accept(&file, image)
    };
    assert_eq!(accept(parts.iter().rev().chain(&parts[..2]).collect()).expect("valid"), size);
    for lost in &parts {
        assert!(accept(parts.iter().filter(|part| *part != lost).collect()).is_err());
    }
    let beyond = [&u64::MAX.to_le_bytes()[..], &parts[0][8..]].concat();
    for invalid in [&parts[0][..5], &parts[0][..50], &beyond] {
        assert!(write_part(&mut begin(), size, invalid).is_err());
    }
}

#[test]
fn a_missing_stale_or_corrupt_image_is_rejected() {
    let (mut leader, mut rng) = (leader(), SplitMix(3));
    send_random_requests(&mut leader, &mut rng, 20);
    let (disk, config) = (SimDisk::new(), learner_config(&leader));
    let node = Node::open(&disk.dyn_disk(), &config, 1).expect("opens");
    let outgoing = take(&mut leader);
    write_image(&disk.dyn_disk(), &outgoing, &config).expect("written");
    let file = file(&disk.dyn_disk(), &config);
    let mut newer = outgoing.snapshot().clone();
    if let Some(metadata) = &mut newer.metadata {
        metadata.index = Some(index_of(&outgoing).0 + 1);
    }
    let newer = Incoming::new(newer);
    assert!(matches!(newer.check(&file), Err(ReceiveError::Snap(_))), "no such file");
    let path = file.received(index_of(&outgoing).0);
    file.disk.rename(&path, &file.received(newer.index().0)).expect("renames");
    assert!(matches!(newer.check(&file), Err(ReceiveError::Behind { .. })));
    file.disk.rename(&file.received(newer.index().0), &path).expect("renames");
    let incoming = Incoming::new(outgoing.snapshot().clone());
    assert!(incoming.check(&file).is_ok());
    // Corrupt every page after the two meta pages.
    for page in 2..outgoing.image_size() / 4096 {
        disk.flip_bits(&path, page * 4096 + 8, 0xff);
    }
    assert!(matches!(incoming.check(&file), Err(ReceiveError::Backend(_))));
    drop(node);
}

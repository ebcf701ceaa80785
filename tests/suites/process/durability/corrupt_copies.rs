//! A corrupt copy of the database is neither produced nor accepted.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;

use aws_lc_rs::digest::{SHA256, digest};
use etcdutl::Keys;
use serde_json::json;

use super::strace::{self, Kind};
use super::{DATABASE, back_up_now, find, post, put, tempdir, wait_for_backup, with_backup};
use testkit::member::{Member, MemberSpec};

const PART_OF_VALUE: &[u8] = &[b'x'; 30];

/// Writes a value, and corrupts it in the database file.
fn put_and_corrupt(spec: &MemberSpec, member: &Member) {
    // The value has its own pages, which no later commit moves.
    assert!(put(member, 9000));
    // This commits it.
    assert!(post(member, "maintenance/defragment", &json!({})).contains("200 OK"));
    let path = spec.data.join(DATABASE);
    let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path).unwrap());
    for at in (0..bytes.len()).step_by(1000).filter(|at| bytes[*at..].starts_with(PART_OF_VALUE)) {
        file.write_all_at(b"y", at as u64).unwrap();
    }
}

#[test]
fn a_member_serves_no_snapshot_of_a_corrupt_database() {
    let dir = tempdir();
    let spec = MemberSpec::new(dir.path()).with(&["--scrub-interval=0"]);
    let member = spec.start();
    put_and_corrupt(&spec, &member);
    let response = post(&member, "maintenance/snapshot", &json!({}));
    assert!(
        response.contains("does not match its checksum") && !response.contains("blob"),
        "{response:.500}"
    );
}

#[test]
#[ignore = "long"]
fn a_snapshot_stops_at_corrupt_data_and_the_next_one_sends_nothing() {
    let dir = tempdir();
    let spec = MemberSpec::new(dir.path()).with(&["--scrub-interval=0"]);
    let member = spec.start();
    assert!((0..20).all(|_| put(&member, 45_000)));
    // This commits them.
    assert!(post(&member, "maintenance/hash", &json!({})).contains("200 OK"));
    let path = spec.data.join(DATABASE);
    let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path).unwrap());
    // The first slice of the file stays intact.
    for at in (750_000..bytes.len())
        .step_by(1000)
        .filter(|at| bytes[*at..].starts_with(PART_OF_VALUE))
    {
        file.write_all_at(b"y", at as u64).unwrap();
    }
    for sends_data in [true, false] {
        let response = post(&member, "maintenance/snapshot", &json!({}));
        assert!(response.contains("does not match its checksum"), "{response:.500}");
        assert_eq!(response.contains("blob"), sends_data);
    }
}

#[tokio::test]
async fn a_member_backs_up_no_snapshot_of_a_corrupt_database() {
    let dir = tempdir();
    let spec = with_backup(dir.path(), "backups").with(&["--scrub-interval=0"]);
    let member = spec.start();
    wait_for_backup(&spec, &member).await;
    put_and_corrupt(&spec, &member);
    let refusal = back_up_now(&member).await.unwrap_err();
    assert!(member.log_text().contains("does not match its checksum"), "{refusal:?}");
}

#[test]
fn no_keys_are_read_from_a_snapshot_file_with_a_wrong_hash() {
    let dir = tempdir();
    let spec = MemberSpec::new(dir.path());
    spec.start().terminate();
    let (path, database) = (dir.path().join("saved.db"), fs::read(spec.data.join(DATABASE)).unwrap());
    let open_with_hash = |hash: &[u8]| {
        fs::write(&path, [&database[..], hash].concat()).unwrap();
        Keys::open(&path).map(drop).map_err(|failure| failure.text)
    };
    assert_eq!(open_with_hash(digest(&SHA256, &database).as_ref()), Ok(()));
    assert!(open_with_hash(&[0; 32]).unwrap_err().contains("its SHA-256 is wrong"));
}

/// Relays one connection to the member, and corrupts the values in its responses.
fn relay_and_corrupt(listener: &TcpListener, endpoint: &str) -> std::io::Result<()> {
    let (mut client, mut member) = (listener.accept()?.0, TcpStream::connect(endpoint)?);
    let (mut from, mut to) = (client.try_clone()?, member.try_clone()?);
    std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    let mut buffer = [0; 4096];
    while let len @ 1.. = member.read(&mut buffer)? {
        if let Some(at) = find(&buffer[..len], PART_OF_VALUE) {
            buffer[at + PART_OF_VALUE.len() / 2] = b'y';
        }
        client.write_all(&buffer[..len])?;
    }
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn needs_strace_a_corrupt_download_never_gets_the_snapshots_name() {
    let dir = tempdir();
    let member = MemberSpec::new(dir.path()).start();
    assert!(put(&member, 9000));
    let (listener, endpoint) = (TcpListener::bind("127.0.0.1:0").unwrap(), member.endpoint.clone());
    let command = format!("etcdctl --endpoints={} snapshot save $DIR/saved.db", listener.local_addr().unwrap());
    std::thread::spawn(move || relay_and_corrupt(&listener, &endpoint));
    let (output, trace) = strace::try_run(dir.path(), &command, &[]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && error.contains("the downloaded snapshot is corrupt"),
        "{error}"
    );
    assert!(trace.all(Kind::Rename, "saved.db").is_empty());
}

//! A hash reads pending values, but takes the verified checksums of large committed ones.

use api::pb::etcdserverpb::PutRequest;
use backend::Options;
use mvcc::StoreOptions;

use super::common::{Member, checksums, options};

#[test]
fn a_commit_changes_no_hash() {
    let options = Options {
        checksums: Some(checksums()),
        ..options()
    };
    let disk = Member::new().disk;
    let mut member = Member::open_with(disk, options, StoreOptions::default());
    for len in [0, 100, 900, 1100, 70_000] {
        let put = PutRequest {
            key: len.to_string().into(),
            value: Vec::from_iter((0..len).map(|n| (n % 251) as u8)).into(),
            ..PutRequest::default()
        };
        member.writer.put(&put, &mut member.lessor).unwrap();
        member.finish();
    }
    let hashes = |member: &Member| (member.backend.view().hash().unwrap(), member.store.hash_kv(0).unwrap());
    let pending = hashes(&member);
    member.committer.commit().unwrap();
    assert_eq!(hashes(&member), pending);
}

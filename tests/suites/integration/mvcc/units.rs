//! Tests Go's sort, the stored form of a pair, request validation and operation counts.

use api::Error;
use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request;
use api::pb::mvccpb::KeyValue;
use bytes::{Bytes, BytesMut};
use mvcc::check;
use mvcc::kv::{self, Kv};
use proptest::prelude::*;
use prost::Message;
use world::{Rng, SplitMix};

use super::common;

/// A rank and its original position.
type Item = (u32, u32);

fn crc(items: &[Item]) -> u32 {
    let bytes: Vec<u8> = items.iter().flat_map(|(_, position)| position.to_le_bytes()).collect();
    crc32c::crc32c(&bytes)
}

fn ranks(kind: &str, n: usize, distinct: usize, seed: u64) -> Vec<Item> {
    let mut rng = SplitMix(seed);
    let rank = |i: usize| match kind {
        "chance" => rng.below(distinct as u64) as usize,
        "up" => i * distinct / n,
        "down" => (n - i) * distinct / n,
        "saw" => i % distinct,
        "pipe" => i.min(n - i) % distinct,
        "nearly" => {
            let v = if rng.one_in(20) { rng.below(n as u64) as usize } else { i };
            v * distinct / n
        }
        _ => panic!("{kind}"),
    };
    (0..n).map(rank).zip(0..).map(|(rank, position)| (rank as u32, position)).collect()
}

/// McIlroy's quicksort adversary: assigns ranks during the comparisons, so that every pivot is a bad one.
fn killer(n: u32) -> Vec<Item> {
    let mut ranks = vec![n; n as usize];
    let (mut solid, mut candidate) = (0, 0);
    let mut positions: Vec<u32> = (0..n).collect();
    mvcc::go_sort(&mut positions, |&x, &y| {
        let (a, b) = (x as usize, y as usize);
        if ranks[a] == n && ranks[b] == n {
            ranks[if x == candidate { a } else { b }] = solid;
            solid += 1;
        }
        if ranks[a] == n {
            candidate = x;
        } else if ranks[b] == n {
            candidate = y;
        }
        ranks[a] < ranks[b]
    });
    ranks.into_iter().zip(0..).collect()
}

#[test]
fn gosort_orders_ties_like_go() {
    let text = std::fs::read_to_string(common::data("golden/gosort.tsv")).unwrap();
    let mut cases = 0;
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let parts: Vec<&str> = line.split('\t').collect();
        let n: usize = parts[1].parse().unwrap();
        let mut items = match parts[0] {
            "killer" => killer(n as u32),
            kind => ranks(kind, n, parts[2].parse().unwrap(), parts[3].parse().unwrap()),
        };
        mvcc::go_sort(&mut items, |a, b| a.0 < b.0);
        assert!(items.is_sorted_by_key(|(rank, _)| *rank), "{line}");
        assert_eq!(crc(&items).to_string(), parts[4], "{line}");
        cases += 1;
    }
    assert!(cases > 500, "{cases}");
}

fn pair() -> impl Strategy<Value = KeyValue> {
    let number = || prop_oneof![Just(0i64), Just(-1), Just(i64::MAX), any::<i64>(), 0i64..300];
    let bytes = || prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    (bytes(), number(), number(), number(), bytes(), number()).prop_map(
        |(key, create, modified, version, value, lease)| KeyValue {
            key,
            create_revision: create,
            mod_revision: modified,
            version,
            value,
            lease,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pairs_are_canonical(pair in pair()) {
        let kv = Kv {
            key: &pair.key,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            version: pair.version,
            value: &pair.value,
            lease: pair.lease,
        };
        let stored = kv.encode();
        prop_assert_eq!(&stored[..], &pair.encode_to_vec()[..]);
        prop_assert_eq!(stored.len(), kv.encoded_len());
        prop_assert_eq!(Kv::parse(&stored).unwrap(), kv);
        prop_assert_eq!(kv::message(&stored).unwrap(), pair.clone());
        prop_assert_eq!(kv::key_of(&stored).unwrap(), &pair.key);
        let mut without = BytesMut::new();
        kv::put_without_value(&stored, &mut without).unwrap();
        let keyed = KeyValue { value: Bytes::new(), ..pair };
        prop_assert_eq!(&without[..], &keyed.encode_to_vec()[..]);
    }

    #[test]
    fn parsing_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        // If both parsers accept the input, they must agree.
        if let Ok(kv) = Kv::parse(&bytes) {
            let message = KeyValue::decode(&bytes[..]);
            if let Ok(message) = message {
                prop_assert_eq!(kv.key, &message.key[..]);
                prop_assert_eq!(kv.lease, message.lease);
            }
            let _ = kv::put_without_value(&bytes, &mut BytesMut::new());
        }
    }

    #[test]
    fn overlaps_are_found(ops in prop::collection::vec((any::<bool>(), 0u8..8, prop::option::of(0u8..10)), 0..8)) {
        let name = |n: u8| Bytes::from(vec![b'a' + n]);
        let requests: Vec<Request> = ops
            .iter()
            .map(|(put, key, end)| match put {
                true => Request::RequestPut(pb::PutRequest { key: name(*key), ..Default::default() }),
                false => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: name(*key),
                    range_end: end.map(|end| if end == 9 { vec![0].into() } else { name(end) }).unwrap_or_default(),
                    ..Default::default()
                }),
            })
            .collect();
        let mut overlap = false;
        for (i, (put, key, _)) in ops.iter().enumerate().filter(|(_, op)| op.0) {
            overlap |= ops[..i].iter().any(|(other, k, _)| *other && *put && k == key);
            overlap |= ops.iter().any(|(other, from, end)| !*other && match end {
                None => from == key,
                // etcd does not detect an overlap with an unbounded delete either.
                Some(9) => false,
                Some(end) => from <= key && key < end,
            });
        }
        let txn = branch(requests);
        prop_assert_eq!(check::txn(&txn, 128).err(), overlap.then_some(Error::DuplicateKey));
        // The same in a nested transaction.
        let nested = branch(vec![Request::RequestTxn(txn.into())]);
        prop_assert_eq!(check::txn(&nested, 128).err(), overlap.then_some(Error::DuplicateKey));
    }
}

fn branch(requests: Vec<Request>) -> pb::TxnRequest {
    pb::TxnRequest {
        success: requests.into_iter().map(|r| pb::RequestOp { request: Some(r) }).collect(),
        ..Default::default()
    }
}

fn put(key: &'static str) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.into(),
        ..Default::default()
    })
}

fn both(success: Vec<Request>, failure: Vec<Request>) -> Request {
    let txn = pb::TxnRequest {
        failure: branch(failure).success,
        ..branch(success)
    };
    Request::RequestTxn(txn.into())
}

#[test]
fn branches_of_one_nested_transaction_may_put_the_same_key() {
    assert_eq!(check::txn(&branch(vec![both(vec![put("a")], vec![put("a")])]), 128), Ok(()));
    let twice = branch(vec![both(vec![put("a")], vec![]), both(vec![], vec![put("a")])]);
    assert_eq!(check::txn(&twice, 128), Err(Error::DuplicateKey));
    let above = branch(vec![both(vec![put("a")], vec![]), put("a")]);
    assert_eq!(check::txn(&above, 128), Err(Error::DuplicateKey));
}

#[test]
fn nested_transactions_share_the_limit() {
    // Each level has one operation, and uses up one of the limit.
    let mut txn = branch(vec![put("a")]);
    for level in 2..=6 {
        txn = branch(vec![Request::RequestTxn(txn.into())]);
        assert_eq!(check::txn(&txn, level), Ok(()));
        assert_eq!(check::txn(&txn, level - 1), Err(Error::TooManyOps));
    }
}

/// The expected values are from etcd 3.7.4's metrics: ranges, puts, deletes, transactions.
#[test]
fn operation_counts_match_etcd() {
    let mut member = common::Member::new();
    let put = |key: &'static str| pb::PutRequest {
        key: key.into(),
        ..Default::default()
    };
    let op = |request| pb::RequestOp { request: Some(request) };
    let read = |key: &'static str| {
        op(Request::RequestRange(pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        }))
    };
    let compare = pb::Compare {
        key: "a".into(),
        ..Default::default()
    };
    let delete = |prev_kv| pb::DeleteRangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        prev_kv,
    };
    let mut assert_counts =
        |what: &str, expected: [u64; 4], apply: &mut dyn FnMut(&mut mvcc::Writer, &mut common::Lessor)| {
            apply(&mut member.writer, &mut member.lessor);
            let mvcc::Work {
                ranges,
                puts,
                deletes,
                txns,
            } = member.writer.take_work();
            assert_eq!([ranges, puts, deletes, txns], expected, "{what}");
            member.finish();
        };
    for key in ["a", "b", "c"] {
        assert_counts("a put", [0, 1, 0, 0], &mut |writer, lessor| drop(writer.put(&put(key), lessor)));
    }
    let kept = pb::PutRequest { prev_kv: true, ..put("a") };
    assert_counts("a put with prev_kv", [1, 1, 0, 1], &mut |writer, lessor| {
        drop(writer.put(&kept, lessor));
    });
    let missing = pb::PutRequest {
        ignore_value: true,
        ..put("none")
    };
    assert_counts("a rejected put", [1, 0, 0, 0], &mut |writer, lessor| {
        assert!(writer.put(&missing, lessor).is_err());
    });
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![],
        failure: vec![op(Request::RequestPut(put("a"))), read("a")],
    };
    assert_counts("a transaction", [2, 1, 0, 1], &mut |writer, lessor| {
        drop(writer.txn(&txn, lessor));
    });
    assert_counts("a lease revocation", [0, 0, 2, 1], &mut |writer, _| {
        writer.delete_keys(&["b".into(), "c".into()]).unwrap();
    });
    assert_counts("a range delete", [0, 0, 1, 0], &mut |writer, lessor| {
        drop(writer.delete_range(&delete(false), lessor));
    });
    assert_counts("a range delete with prev_kv", [1, 0, 1, 1], &mut |writer, lessor| {
        drop(writer.delete_range(&delete(true), lessor));
    });
}

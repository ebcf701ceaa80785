//! Prefix quota decisions: limits, headroom, transactions and writes in flight.

use std::path::Path;

use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use api::quotas::{KEY, Limits, Settings};
use api::{RaftIndex, Term};
use mvcc::{NoLeases, Store, StoreOptions, Writer};
use proptest::prelude::*;
use world::sim::SimDisk;

use super::*;

struct Member {
    writer: Writer,
    index: u64,
    quotas: PrefixQuotas,
    _committer: backend::Committer,
}

fn put(key: &str, value_bytes: usize) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: vec![b'x'; value_bytes].into(),
        ..Default::default()
    }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: false,
    }
}

fn if_exists(key: &str, success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
    let ops = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Greater as i32,
            target: CompareTarget::Version as i32,
            key: key.to_owned().into(),
            target_union: Some(TargetUnion::Version(0)),
            ..Default::default()
        }],
        success: ops(success),
        failure: ops(failure),
    }
}

impl Member {
    fn new() -> Member {
        let disk = SimDisk::with_page_size(4096).dyn_disk();
        disk.create_dir_all(Path::new("/snap"), 0o700).unwrap();
        let (backend, _committer) = backend::Backend::open(&disk, Path::new("/snap/db"), Default::default()).unwrap();
        let (_, writer) = Store::open(backend, StoreOptions::default(), &mut |_, _| {}).unwrap();
        Member {
            writer,
            index: 0,
            quotas: PrefixQuotas::default(),
            _committer,
        }
    }

    fn apply(&mut self, request: &Request) {
        match request {
            Request::Put(put) => drop(self.writer.put(put, &mut NoLeases).unwrap()),
            Request::DeleteRange(delete) => drop(self.writer.delete_range(delete, &mut NoLeases).unwrap()),
            Request::Txn(txn) => drop(self.writer.txn(txn, &mut NoLeases).unwrap()),
            other => panic!("{other:?}"),
        }
        self.index += 1;
        self.writer.finish(RaftIndex(self.index), Term(1));
    }

    fn set(&mut self, quotas: &[(&str, Option<u64>, Option<u64>)]) {
        let entry = |&(prefix, bytes, keys): &(&str, _, _)| (prefix.into(), Limits { bytes, keys, warn: false });
        self.store_settings(Settings(quotas.iter().map(entry).collect()).encode());
    }

    fn store_settings(&mut self, value: Vec<u8>) {
        self.apply(&Request::Put(PutRequest {
            value: value.into(),
            ..put(KEY, 0)
        }));
        self.quotas.load(&mut self.writer, true);
    }

    /// As the server checks it, in a cluster of this size.
    fn check(&self, request: &Request, members: u64) -> QuotaVerdict {
        let check = |view| decide(&self.quotas.table(), self.writer.store(), members, request, view, None).unwrap();
        match check(QuotaView::Local) {
            QuotaVerdict::Confirm => check(QuotaView::Confirmed),
            verdict => verdict,
        }
    }

    /// Returns whether the write was accepted.
    fn write(&mut self, request: Request) -> bool {
        let is_admitted = matches!(self.check(&request, 3), QuotaVerdict::Admit(..));
        if is_admitted {
            self.apply(&request);
        }
        is_admitted
    }

    fn put(&mut self, key: &str, value_bytes: usize) -> bool {
        self.write(Request::Put(put(key, value_bytes)))
    }

    fn usage(&self) -> Vec<(u64, u64)> {
        self.quotas.table().quotas().map(|quota| (quota.keys, quota.bytes)).collect()
    }
}

#[test]
fn every_enclosing_quota_applies_and_other_prefixes_are_free() {
    let mut member = Member::new();
    member.set(&[("/", None, Some(4)), ("/a/", Some(100), None), ("/a/b/", None, Some(1))]);
    assert!(member.put("/a/b/1", 4) && !member.put("/a/b/2", 0));
    assert!(!member.put("/a/c", 87) && member.put("/a/c", 86));
    assert!(member.put("/a0", 500) && member.put("/b", 500) && !member.put("/c", 0));
    assert!(member.put("outside", 500) && member.put(KEY, 500));
    assert_eq!(member.usage(), [(4, 1105), (2, 100), (1, 10)]);
}

#[test]
fn updates_have_headroom_and_small_ones_have_more() {
    let mut member = Member::new();
    member.set(&[("k", Some(10_000), None)]);
    assert!(member.put("k1", 9_998) && !member.put("k2", 0));
    assert!(!member.put("k1", 10_999) && member.put("k1", 10_998));
    let grown = (1..).take_while(|n| member.put("k1", 10_998 + 100 * n)).count();
    assert_eq!((grown, member.usage()), (5, vec![(1, 11_500)]));
    member.quotas = PrefixQuotas::default();
    member.quotas.load(&mut member.writer, false);
    assert!(member.put("k1", 11_748) && member.put("k1", 11_998));
    member.quotas = PrefixQuotas::default();
    member.quotas.load(&mut member.writer, false);
    assert!(!member.put("k1", 11_999), "a restart renews no headroom");
    assert!(member.put("k1", 11_998) && member.put("k1", 11_000));
}

#[test]
fn appends_to_one_key_leave_headroom_for_the_others() {
    let mut member = Member::new();
    member.set(&[("k", Some(10_000), None)]);
    assert!(member.put("k1", 4_000) && member.put("k2", 4_000));
    assert!((4_000..20_000).step_by(10).any(|size| !member.put("k1", size)));
    assert!(member.put("k2", 4_200));
    assert!(member.put("k1", 4_000) && member.put("k2", 6_990) && member.put("k1", 4_200));
}

#[test]
fn a_large_write_passes_small_ones_in_flight_and_small_ones_pass_large_ones() {
    let mut member = Member::new();
    member.set(&[("k", Some(20_000_000), None)]);
    let check = |key, bytes| member.check(&Request::Put(put(key, bytes)), 3);
    let in_flight = [check("k1", 10), check("k2", 400_000), check("k3", 10)];
    assert!(in_flight.iter().all(|verdict| matches!(verdict, QuotaVerdict::Admit(..))));
    assert!(matches!(check("k4", 400_000), QuotaVerdict::Wait));
}

#[test]
fn waiting_writes_go_in_order_and_an_overdue_one_goes_before_all() {
    let mut member = Member::new();
    member.set(&[("k", Some(1_000_000), None)]);
    let (table, store) = (member.quotas.table(), member.writer.store());
    let check = |bytes, ticket: Option<&mut Ticket>| {
        decide(&table, store, 3, &Request::Put(put("k", bytes)), QuotaView::Local, ticket).unwrap()
    };
    let woken = Arc::new(Mutex::new(Vec::new()));
    let [mut first, mut second] = [1, 2].map(|n| {
        let woken = woken.clone();
        member.quotas.ticket(move || woken.lock().push(n))
    });
    let large = check(300_000, None);
    assert!(matches!(check(100_000, Some(&mut second)), QuotaVerdict::Wait));
    assert!(matches!(check(999_990, Some(&mut first)), QuotaVerdict::Wait));
    let small = check(100, None);
    drop(large);
    assert_eq!(*woken.lock(), [1]);
    assert!(matches!(check(100_000, Some(&mut second)), QuotaVerdict::Wait));
    first.is_overdue = true;
    assert!(matches!(check(999_990, Some(&mut first)), QuotaVerdict::Wait), "both do not fit");
    assert!(matches!((check(100, None), small), (QuotaVerdict::Wait, QuotaVerdict::Admit(..))));
    assert!(matches!(check(999_990, Some(&mut first)), QuotaVerdict::Admit(..)));
    drop(first);
    assert_eq!(woken.lock().last(), Some(&2));
}

#[test]
fn a_prefix_far_beyond_a_new_quota_keeps_headroom_until_it_shrinks() {
    let mut member = Member::new();
    assert!(member.put("k1", 99_998));
    member.set(&[("k", Some(1_000), None)]);
    assert!(member.put("k1", 100_100) && !member.put("k1", 120_000) && !member.put("k2", 0));
    assert!(member.put("k1", 500) && !member.put("k1", 1_200) && !member.put("k1", 100_000));
}

#[test]
fn a_transaction_is_charged_the_net_change_of_the_branch_that_would_run() {
    let mut member = Member::new();
    member.set(&[("k", None, Some(2))]);
    assert!(member.put("k1", 0) && member.put("k2", 0));
    let create = |key| Op::RequestPut(put(key, 0));
    let remove = |key, end| Op::RequestDeleteRange(delete(key, end));
    let nested = Op::RequestTxn(if_exists("none", Vec::new(), vec![create("k3")]).into());
    assert!(!member.write(Request::Txn(if_exists("k1", vec![nested.clone()], Vec::new()))));
    assert!(member.write(Request::Txn(if_exists("none", vec![nested], Vec::new()))));
    let overlapping = vec![remove("k1", ""), remove("k1", "k2"), create("k3"), create("k4")];
    assert!(!member.write(Request::Txn(if_exists("k1", overlapping, Vec::new()))));
    assert!(member.write(Request::Txn(if_exists("k1", vec![remove("k1", ""), create("k3")], Vec::new()))));
    assert!(member.write(Request::Txn(if_exists("k2", vec![remove("k2", "")], vec![create("k2")]))));
    assert_eq!(member.usage(), [(1, 2)]);
}

#[test]
fn writes_in_flight_delay_others_beyond_the_members_share() {
    let mut member = Member::new();
    member.set(&[("k", None, Some(31))]);
    assert!(member.put("k", 0));
    let create = |n| member.check(&Request::Put(put(&format!("k{n}"), 0)), 3);
    let mut in_flight: Vec<QuotaVerdict> =
        (0..).map(create).take_while(|v| matches!(v, QuotaVerdict::Admit(..))).collect();
    assert_eq!(in_flight.len(), 10);
    assert!(matches!(create(10), QuotaVerdict::Wait));
    assert!(matches!(member.check(&Request::Put(put("k", 5)), 3), QuotaVerdict::Admit(..)));

    let Some(QuotaVerdict::Admit(reservation, _)) = in_flight.pop() else {
        panic!()
    };
    member.quotas.abandon(reservation, Duration::from_secs(1));
    member.quotas.release_abandoned(Duration::from_millis(999));
    assert!(matches!(create(10), QuotaVerdict::Wait));
    member.quotas.release_abandoned(Duration::from_secs(1));
    assert!(matches!(create(10), QuotaVerdict::Admit(..)));
}

#[test]
fn three_members_together_have_at_most_4_percent_in_flight() {
    let mut member = Member::new();
    member.set(&[("k", Some(100_000_000), None)]);
    let create = |n| member.check(&Request::Put(put(&format!("k{n:03}"), 99_996)), 3);
    let in_flight: Vec<QuotaVerdict> = (0..).map(create).take_while(|v| matches!(v, QuotaVerdict::Admit(..))).collect();
    assert_eq!(in_flight.len(), 13);
}

#[test]
fn a_warning_quota_and_unreadable_settings_reject_nothing() {
    let mut member = Member::new();
    member.store_settings(br#"{"version":1,"quotas":[{"prefix":"k","keys":1,"warn":true}]}"#.to_vec());
    assert!(member.put("k1", 0));
    let QuotaVerdict::Admit(_, warnings) = member.check(&Request::Put(put("k2", 0)), 1) else {
        panic!()
    };
    assert_eq!((warnings[0].resource, warnings[0].limit, warnings[0].used), (Resource::Keys, 1, 1));
    member.set(&[("k", None, Some(1))]);
    member.store_settings(br#"{"version":2}"#.to_vec());
    assert!(member.put("k2", 0) && member.quotas.table().error.is_some());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn meters_equal_a_scan(
        steps in prop::collection::vec((0..10, "[ab]{1,4}", 0..9usize, prop::collection::btree_set("[ab]{1,3}", 0..8)), 0..60),
    ) {
        let (mut member, mut model) = (Member::new(), std::collections::BTreeMap::new());
        for (kind, key, size, prefixes) in steps {
            match kind {
                0 | 1 => member.set(&Vec::from_iter(prefixes.iter().map(|prefix| (&**prefix, None, Some(1))))),
                2 => {
                    member.apply(&Request::DeleteRange(delete(&key, "bb")));
                    model.retain(|other: &String, _| !(key <= *other && other.as_str() < "bb"));
                }
                _ => {
                    member.apply(&Request::Put(put(&key, size)));
                    model.insert(key.clone(), (key.len() + size) as u64);
                }
            }
            for quota in member.quotas.table().quotas() {
                let inside = model.iter().filter(|(key, _)| key.as_bytes().starts_with(quota.prefix));
                let scanned = inside.fold((0, 0), |(keys, bytes), (_, size)| (keys + 1, bytes + size));
                prop_assert_eq!((quota.keys, quota.bytes), scanned);
            }
        }
    }
}

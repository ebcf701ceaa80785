//! Range responses that are encoded on demand, and estimates of what a compaction frees.

use super::common;

use api::pb::etcdserverpb as pb;
use common::Member;
use mvcc::{MvccError, NoLeases};

/// Writes 100 keys, not in key order.
fn write_all(member: &mut Member) {
    for n in 0..100 {
        let value = vec![member.index as u8; if n == 3 { 200_000 } else { 3000 }];
        let put = pb::PutRequest {
            key: format!("k{}", n * 37 % 100).into(),
            value: value.into(),
            ..Default::default()
        };
        member.writer.put(&put, &mut NoLeases).unwrap();
        member.finish();
    }
}

fn everything() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    }
}

fn expire_cursors(member: &Member) {
    (0..10).for_each(|_| member.store.sweep_cursors(0));
}

#[test]
fn cursor_reads_match_the_full_response() {
    let mut member = Member::new();
    write_all(&mut member);
    let variants: [fn(&mut pb::RangeRequest); 6] = [
        |_| {},
        |request| request.keys_only = true,
        |request| request.count_only = true,
        |request| request.revision = 50,
        |request| request.key = "kz".into(),
        |request| (request.sort_target, request.sort_order, request.limit) = (4, 2, 70),
    ];
    for vary in variants {
        let mut request = everything();
        vary(&mut request);
        let full = member.store.range(&request).unwrap().encode(Default::default());
        let open = member.store.open_range(request, Default::default(), |len| len).unwrap();
        assert!(open.first.concat() == full && open.len == full.len());
        write_all(&mut member);
        expire_cursors(&member);
        for offset in (0..open.len).step_by(9973).chain([open.len - 1, open.len]) {
            let part = open.cursor.read(offset, 70_000).unwrap().concat();
            assert!(full[offset..].starts_with(&part) && part.len() >= 70_000.min(open.len - offset));
        }
    }
}

#[test]
fn a_cursor_survives_compactions_until_it_is_idle() {
    let mut member = Member::new();
    write_all(&mut member);
    let full = member.store.range(&everything()).unwrap().encode(Default::default());
    let cursor = member.store.open_range(everything(), Default::default(), |_| 0).unwrap().cursor;
    for _ in 0..5 {
        write_all(&mut member);
        let job = member.writer.compact(member.writer.revision()).unwrap();
        member.finish();
        member.run_compaction(job);
        member.committer.commit().unwrap();
        member.store.sweep_cursors(0);
        assert!(cursor.read(0, usize::MAX).unwrap().concat() == full);
    }
    assert_eq!(member.backend.open_reads(), 2);
    expire_cursors(&member);
    assert_eq!(member.backend.open_reads(), 1);
    assert!(matches!(cursor.read(0, 1), Err(MvccError::Compacted)));
}

#[test]
fn the_estimated_compaction_keeps_as_much_history_as_it_can() {
    let mut member = Member::new();
    write_all(&mut member);
    assert_eq!(member.store.compaction_to_free(0.1).unwrap(), None);
    (0..3).for_each(|_| write_all(&mut member));
    let estimate = |share| {
        member
            .store
            .compaction_to_free(share)
            .unwrap()
            .map(|(revision, freed)| (revision, (freed * 100.0).round()))
    };
    assert_eq!(estimate(0.2495), Some((201, 25.0)));
    assert_eq!(estimate(0.9), Some((401, 75.0)));
}

#[test]
fn the_live_size_shows_a_compaction_while_a_view_holds_its_pages() {
    let mut member = Member::new();
    (0..4).for_each(|_| write_all(&mut member));
    member.committer.commit().unwrap();
    let before = member.backend.live_size();
    let _cursor = member.store.open_range(everything(), Default::default(), |_| 0).unwrap().cursor;
    let job = member.writer.compact(member.writer.revision()).unwrap();
    member.finish();
    member.run_compaction(job);
    member.committer.commit().unwrap();
    assert!(member.backend.size_in_use() >= before);
    assert!((before / 5..before / 3).contains(&member.backend.live_size()));
}

use super::*;
use crate::uploader::testing::Member;

#[test]
fn under_a_backlog_one_segment_is_built_during_the_upload_of_another() {
    let mut member = Member::new();
    member.applied = 31;
    for (range, reads) in [((2, 11), &[2, 12][..]), ((12, 21), &[2, 12, 22]), ((22, 31), &[2, 12, 22])] {
        member.step();
        assert!(member.upload.is_some(), "the upload of {range:?} begins at once");
        assert_eq!(member.await_upload(), range);
        (0..3).for_each(|_| member.step());
        assert_eq!(member.wal.reads, reads);
        member.finish();
    }
    assert_eq!(member.verify(), 31);
}

#[test]
fn after_a_backlog_segments_are_built_at_the_usual_interval() {
    let (mut member, mut built) = (Member::new(), Vec::new());
    member.applied = 21;
    for _ in 0..20 {
        let (reads, was_in_flight) = (member.wal.reads.len(), member.upload.is_some());
        member.step();
        member.applied += u64::from(built.len() >= 2);
        built.extend((member.wal.reads.len() > reads).then_some(member.now));
        if was_in_flight {
            member.finish();
        }
    }
    let gaps: Vec<u128> = built.windows(2).map(|pair| pair[1].abs_diff(pair[0]).as_millis()).collect();
    assert_eq!(gaps, [100, 500, 500, 500]);
}

#[test]
fn a_former_uploader_keeps_no_wal_for_its_last_merge() {
    let mut member = Member::new();
    member.applied = 2;
    member.await_upload();
    member.finish();
    (member.applied, member.rank) = (5, 1);
    let history = member.uploader.current.unwrap();
    let end = member.uploader.histories[&history].end.unwrap();
    let Ok((_, Request::Target(of_another_member))) =
        member.uploader.encode(&mut member.wal, history, end, 5, MAX_SEGMENT_BYTES)
    else {
        panic!("no segment was built")
    };
    of_another_member.execute(&member.target).unwrap();
    member.uploader.segments.is_active = false;
    for _ in 0..100 {
        member.step();
        if member.upload.is_some() {
            member.finish();
        }
    }
    assert_eq!(member.uploader.needed_index(), 6);
}

#[test]
fn a_segment_is_never_uploaded_before_one_that_failed() {
    for is_stored in [false, true] {
        let mut member = Member::new();
        member.applied = 31;
        assert_eq!(member.await_upload(), (2, 11));
        member.step();
        let put = member.upload.take().unwrap();
        if is_stored {
            put.execute(&member.target).unwrap();
        }
        member.uploader.finish(member.now, Lane::Segments, Err("timed out".to_owned()));
        for range in &[(2, 11), (12, 21), (22, 31)][usize::from(is_stored)..] {
            assert_eq!(member.await_upload(), *range);
            member.step();
            member.finish();
        }
        assert_eq!(member.verify(), 31);
    }
}

#[test]
fn segments_grow_while_they_are_full_and_quick_and_memory_allows() {
    let uploads = [(4, 600), (4, 100), (8, 100), (16, 100), (9, 100), (16, 1100), (8, 900), (1, 100)];
    let sizes = |memory: u64| {
        let (mut progress, interval) = (Progress::default(), Duration::from_millis(500));
        uploads.map(|(mebibytes, millis)| {
            progress.adapt_size(
                mebibytes << 20,
                Duration::from_millis(millis),
                interval,
                doublings_within(memory << 20),
            );
            progress.max_bytes() >> 20
        })
    };
    assert_eq!(sizes(192), [4, 8, 16, 16, 16, 8, 8, 4]);
    assert_eq!(sizes(95), [4, 8, 8, 8, 8, 4, 4, 4]);
    assert_eq!([sizes(47), sizes(12)], [[4; 8]; 2]);
}

#[test]
fn followers_rank_before_the_leader() {
    let ranks = |leader| [3, 1, 2].map(|own| uploader_rank(own, leader, [3, 1, 2].into_iter()));
    assert_eq!(ranks(1), [1, 2, 0]);
    assert_eq!(ranks(0), [2, 0, 1]);
}

#[test]
fn a_segment_is_built_again_if_segments_have_shrunk() {
    let mut member = Member::new();
    (member.applied, member.uploader.segments.doublings) = (41, 1);
    let reads = [2, 22, 22, 32];
    for (range, reads) in [((2, 21), &reads[..2]), ((22, 31), &reads), ((32, 41), &reads)] {
        assert_eq!(member.await_upload(), range);
        (0..11).for_each(|_| member.step());
        assert_eq!(member.wal.reads, reads);
        member.finish();
    }
    assert_eq!(member.verify(), 41);
}

#[test]
fn a_short_remainder_waits_for_the_writes_during_an_upload() {
    let mut member = Member::new();
    member.applied = 13;
    assert_eq!(member.await_upload(), (2, 11));
    member.step();
    member.applied = 14;
    member.uploader.stop();
    member.finish();
    assert_eq!(member.await_upload(), (12, 14));
}

/// A member of rank 1 that has applied 31 entries, of which the target has the first.
fn standby_with_backlog() -> Member {
    let mut member = Member::new();
    (member.applied, member.rank, member.uploader.segments.is_active) = (31, 1, false);
    member.step();
    member
}

#[test]
fn a_member_that_stops_uploads_its_last_entries_out_of_turn() {
    let mut member = standby_with_backlog();
    member.uploader.stop();
    assert!(!member.uploader.is_flushed());
    member.run(1);
    assert_eq!((member.verify(), member.uploader.is_flushed()), (31, true));
}

#[test]
fn a_large_segment_of_another_member_delays_the_takeover() {
    let mut member = standby_with_backlog();
    let history = member.uploader.current.unwrap();
    let end = member.uploader.histories[&history].end.unwrap();
    let (upload, _) = member.uploader.build(&mut member.wal, history, end).unwrap();
    // Members read only its name and its size, which takes 8 s at the minimum rate.
    let of_another_member = std::fs::File::create(member.directory.path().join(format!("{history}/{}", upload.file)));
    of_another_member.unwrap().set_len(8 * MIN_UPLOAD_RATE).unwrap();
    member.run(8);
    assert_eq!(member.histories()[0].tip(), 11);
    assert_eq!(member.await_upload(), (12, 21));
}

/// A bucket with versioning keeps every upload.
#[test]
fn steady_writes_are_uploaded_once_and_merged_once() {
    let mut member = Member::new();
    member.uploader.settings.timing.merge = Duration::from_secs(5);
    (0..12).for_each(|_| member.write_and_run(1));
    member.run(10);
    let segments = member.histories().remove(0).segments;
    let copies = |index| {
        segments
            .iter()
            .filter(|segment| (segment.first..=segment.last).contains(&index))
            .count()
    };
    assert_eq!((1..=member.applied).map(copies).max(), Some(2));
}

use api::pb::raftpb::Entry;

use super::*;
use crate::object::{Meta, Object};
use crate::state::State;
use crate::uploader::{Effect, Observation, Position, Settings, Timing};
use crate::{History, Target};

const STEP: Duration = Duration::from_millis(100);

/// Limits reads as if ten entries filled a segment of the usual size.
#[derive(Default)]
struct Wal {
    /// The first index of each read.
    reads: Vec<u64>,
}

impl Log for Wal {
    fn read(&mut self, first: u64, last: u64, max_bytes: usize) -> Result<Vec<Entry>, LogError> {
        self.reads.push(first);
        let entry = |index| Entry {
            r#type: Some(0),
            term: Some(2),
            index: Some(index),
            data: Some(format!("write {index}").into()),
        };
        Ok((first..=last).take(10 * max_bytes / MAX_SEGMENT_BYTES).map(entry).collect())
    }
}

/// A lone member that has uploaded entry 1. The test decides when the upload of a further segment ends.
struct Member {
    uploader: Uploader,
    wal: Wal,
    target: Target,
    now: Duration,
    applied: u64,
    upload: Option<TargetRequest>,
    _directory: tempfile::TempDir,
}

impl Member {
    fn new() -> Member {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("file://{}", directory.path().display());
        let settings = Settings {
            target: url.clone(),
            meta: Meta { cluster: 1, recipients: 0 },
            interval: Duration::from_secs(3600),
            keep: Duration::from_secs(3600),
            timing: Timing::default(),
            seed: 1,
        };
        let mut member = Member {
            uploader: Uploader::new(settings, State::default()),
            wal: Wal::default(),
            target: Target::open(&url).unwrap(),
            now: Duration::ZERO,
            applied: 1,
            upload: None,
            _directory: directory,
        };
        assert_eq!(member.await_upload(), (1, 1));
        member.finish();
        (0..10).for_each(|_| member.step());
        member.wal.reads.clear();
        member
    }

    fn step(&mut self) {
        self.now += STEP;
        self.uploader.observe(&Observation {
            at: self.now,
            wall: 1_800_000_000_000 + self.now.as_millis() as u64,
            applied: Position {
                index: self.applied,
                revision: 1,
            },
            confirmed: Some(self.now),
            rank: 0,
            is_alone: true,
        });
        for effect in self.uploader.step(self.now, &mut self.wal) {
            match effect {
                Effect::Start(Lane::Segments, Request::Target(put @ TargetRequest::Put { .. })) => {
                    self.upload = Some(put);
                }
                Effect::Start(lane, Request::Target(request)) => {
                    self.uploader.finish(self.now, lane, Ok(request.execute(&self.target).unwrap()));
                }
                _ => {}
            }
        }
    }

    /// Steps until a segment is in flight, and returns its first and last index.
    fn await_upload(&mut self) -> (u64, u64) {
        for _ in 0..100 {
            if let Some(TargetRequest::Put { file, .. }) = &self.upload {
                let item = Item {
                    name: file.clone(),
                    size: 1,
                };
                let Some(Object::Segment(segment)) = Object::parse(&item) else {
                    panic!("{file} is no segment")
                };
                return (segment.first, segment.last);
            }
            self.step();
        }
        panic!("no upload began")
    }

    fn finish(&mut self) {
        let response = self.upload.take().unwrap().execute(&self.target).unwrap();
        self.uploader.finish(self.now, Lane::Segments, Ok(response));
    }

    /// The last index of the stored segments, which must be intact and continue each other.
    fn verify(&self) -> u64 {
        let name = self.uploader.current.unwrap();
        let history = History::of(name, &self.target.list(&name.to_string(), "").unwrap());
        for segment in &history.segments {
            let mut bytes = Vec::new();
            let mut object = self.target.store().read(&format!("{name}/{}", segment.file)).unwrap();
            object.read_to_end(&mut bytes).unwrap();
            Segment::decode(segment, &bytes).unwrap();
        }
        let points: Vec<[Point; 2]> = history.segments.iter().map(|segment| segment.points().unwrap()).collect();
        assert!(points.windows(2).all(|pair| pair[0][1] == pair[1][0]), "{points:?}");
        history.tip()
    }
}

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
fn segments_grow_while_they_are_full_and_quick() {
    let mut progress = Progress::default();
    let uploads = [(4, 600), (4, 100), (8, 100), (16, 100), (9, 100), (16, 1100), (8, 900), (1, 100)];
    let sizes = uploads.map(|(mebibytes, millis)| {
        progress.adapt_size(mebibytes << 20, Duration::from_millis(millis), Duration::from_millis(500));
        progress.max_bytes() >> 20
    });
    assert_eq!(sizes, [4, 8, 16, 16, 16, 8, 8, 4]);
}

#[test]
fn followers_rank_before_the_leader() {
    let ranks = |leader| [3, 1, 2].map(|own| rank(own, leader, [3, 1, 2].into_iter()));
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

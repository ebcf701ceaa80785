//! An image that is verified while it is read never completes with damage that `ReadView::verify` would find.

use std::path::Path;

use api::{RaftIndex, Term};
use backend::{Backend, BackendError, Batch, Bucket, Digest, RevisionKey, VerifiedImage};
use world::sim::SimDisk;

use super::checksums::{DB, at, copy, filled, open, open_with};

const PAGE: usize = 1024;

fn prepared(backend: &Backend) -> Result<(VerifiedImage, Digest), BackendError> {
    let mut image = VerifiedImage::new(&backend.view())?;
    loop {
        if let Some(digest) = image.prepare(0)? {
            return Ok((image, digest));
        }
    }
}

fn read_all(image: &mut VerifiedImage) -> Result<Vec<u8>, BackendError> {
    let mut bytes = vec![0; image.size() as usize];
    image.read(0, &mut bytes).map(|()| bytes)
}

fn digest_at_receiver(bytes: &[u8]) -> Digest {
    let disk = SimDisk::new();
    disk.install_file(Path::new(DB), bytes).unwrap();
    open_with(&disk, false).unwrap().0.view().verify().unwrap()
}

/// Several slices and levels of branches, values that are longer than a slice, and a long run of free pages.
fn large() -> SimDisk {
    let disk = SimDisk::new();
    let (backend, mut committer) = open(&disk);
    let mut batch = Batch::new();
    for revision in 1..5000 {
        let len = if revision % 1100 == 0 { 1_200_000 } else { revision * 7919 % 1500 };
        batch.put_revision(at(revision), format!("value{revision:07}{}", " ".repeat(len as usize)).into());
        batch.put(Bucket::Lease, revision.to_string(), "lease".to_owned());
    }
    batch.set_consistent_index(RaftIndex(1), Term(1));
    backend.append(batch);
    committer.commit().unwrap();
    let mut batch = Batch::new();
    batch.delete_revisions((2201..3500).map(at).collect());
    backend.append(batch);
    committer.commit().unwrap();
    copy(&disk)
}

#[test]
#[ignore = "long"]
fn an_image_and_a_whole_verification_find_the_same_flipped_bits() {
    let intact = filled();
    let size = open(&copy(&intact)).0.size();
    for offset in 2 * PAGE as u64..size {
        let disk = copy(&intact);
        let (backend, _committer) = open(&disk);
        let (mut earlier, digest) = prepared(&backend).unwrap();
        disk.flip_bits(Path::new(DB), offset, 1 << (offset % 7));
        let sent = prepared(&backend).and_then(|(mut image, _)| read_all(&mut image));
        assert_eq!(sent.is_err(), backend.damage().is_some(), "byte {offset}");
        match backend.view().verify() {
            Ok(found) => assert!(found == digest && sent.is_ok(), "byte {offset}: {:?}", sent.err()),
            Err(error) => assert!(sent.is_err() && read_all(&mut earlier).is_err(), "byte {offset}: {error}"),
        }
    }
}

#[test]
fn an_image_is_the_same_in_any_order() {
    for disk in [SimDisk::new(), filled(), large()] {
        let (backend, _committer) = open(&disk);
        let (mut image, digest) = prepared(&backend).unwrap();
        let bytes = read_all(&mut image).unwrap();
        assert_eq!(digest_at_receiver(&bytes), digest);
        let free = backend.view().verify_and_find_free().unwrap().1;
        assert_eq!(image.long_free_runs(0).unwrap(), free);

        let (mut image, _) = prepared(&backend).unwrap();
        for (number, expected) in bytes.chunks(300_001).enumerate().rev() {
            let mut part = vec![1; expected.len()];
            image.read(number as u64 * 300_001, &mut part).unwrap();
            assert!(part == expected, "part {number}");
        }
    }
}

/// Each remaining revision of the leaf matches its checksum.
#[test]
fn a_leaf_that_has_lost_a_revision_fails_the_last_read_and_a_repeated_one() {
    let disk = large();
    let (backend, _committer) = open(&disk);
    let (mut sent, _) = prepared(&backend).unwrap();
    let bytes = read_all(&mut sent).unwrap();
    let is_leaf_of_two =
        |page: &[u8]| page[8..12] == [2, 0, 2, 0] && page[12] == 0 && page.windows(5).any(|text| text == b"value");
    let leaf = (bytes.chunks(PAGE).position(is_leaf_of_two).unwrap() * PAGE) as u64;
    disk.flip_bits(Path::new(DB), leaf + 10, 3);

    assert!(sent.read(leaf, &mut [0]).is_err());
    let (mut image, _) = prepared(&backend).unwrap();
    image.read(0, &mut [0]).expect("the first byte does not wait for the rest");
    for _ in 0..2 {
        assert!(image.read(image.size() - 1, &mut [0]).is_err());
    }
    assert!(backend.view().scrub(RevisionKey::default(), usize::MAX).is_err());
}

#[test]
fn a_scrub_finds_each_flipped_bit_that_fails_a_lookup() {
    let intact = filled();
    let size = open(&copy(&intact)).0.size();
    for offset in (2 * PAGE as u64..size).step_by(3) {
        let disk = copy(&intact);
        let (backend, _committer) = open(&disk);
        disk.flip_bits(Path::new(DB), offset, 1 << (offset % 8));
        let (view, mut next) = (backend.view(), Ok(Some(RevisionKey::default())));
        while let Ok(Some(from)) = next {
            next = view.scrub(from, 2000);
        }
        assert!(
            next.is_err() || (1..=40).all(|revision| view.get_revision(at(revision)).is_ok()),
            "byte {offset}"
        );
        assert!(next.is_ok() || view.verify().is_err(), "byte {offset}");
    }
}

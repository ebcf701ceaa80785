//! Damages a member's files, and tells when the member is intact again.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use sim::cluster::SimRng;

use crate::hosts::site::Site;

const PAGE_BYTES: u64 = 4096;

/// The WAL segments of a data directory, the oldest first.
pub(crate) fn wal_segments(data: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(data.join("member/wal"))?.flatten().map(|entry| entry.path());
    let mut segments: Vec<PathBuf> = entries.filter(|path| path.extension().is_some_and(|it| it == "wal")).collect();
    segments.sort();
    Ok(segments)
}

/// The length of a file without its trailing zeros, but at least 1.
pub(crate) fn used_bytes(path: &Path) -> io::Result<u64> {
    let last = fs::read(path)?.iter().rposition(|byte| *byte != 0);
    Ok(last.map_or(1, |last| last as u64 + 1))
}

/// Deletes a file, or damages it at the offset `at`. Returns what it did.
pub(crate) fn corrupt(path: &Path, at: u64, rng: &mut SimRng) -> io::Result<&'static str> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    match rng.below(8) {
        0 => file.set_len(at).map(|()| "truncated"),
        1 => fs::remove_file(path).map(|()| "deleted"),
        2..5 => file
            .write_all_at(&[0; PAGE_BYTES as usize], at / PAGE_BYTES * PAGE_BYTES)
            .map(|()| "zeroed a page"),
        _ => flip_bit(path, at, rng),
    }
}

pub(crate) fn flip_bit(path: &Path, at: u64, rng: &mut SimRng) -> io::Result<&'static str> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 1 << rng.below(8)], at).map(|()| "flipped a bit")
}

/// Removes the files that a repair has set aside, which allows another repair.
pub(crate) fn allow_next_repair(data: &Path) -> io::Result<()> {
    let aside = [data.join("member/damaged"), data.join("member/wal/damaged")];
    aside.iter().filter(|path| path.exists()).try_for_each(fs::remove_dir_all)
}

/// Follows a member's scrubs, to tell when a whole pass has found no damage.
#[derive(Default)]
pub(crate) struct Scrubs {
    first_count: Option<f64>,
}

impl Scrubs {
    /// Whether the member votes, and has passed a scrub that began after the first call. It blocks.
    pub(crate) fn is_intact(&mut self, site: &Site, host: u8) -> bool {
        let metrics = site.metrics(host);
        let values = |name| metrics.values(name);
        let is_well = values("etcd_server_has_leader").eq([1.0])
            && values("quorate_replication_lag_seconds").any(f64::is_finite)
            && values("etcd_server_is_learner")
                .chain(values("quorate_quarantined"))
                .all(|value| value == 0.0);
        let Some(count) = values("quorate_scrubs_total").next() else {
            return false;
        };
        match self.first_count {
            // The first pass may have begun before the damage.
            Some(first) if first <= count => is_well && count >= first + 2.0,
            // A restart resets the count.
            _ => {
                self.first_count = Some(count);
                false
            }
        }
    }
}

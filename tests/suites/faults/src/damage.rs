//! Damages a random file of a member, and then supervises the member until it has repaired itself.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::bail;
use sim::cluster::SimRng;
use testkit::member::Signal;
use testkit::network::address;

use crate::member::Member;

pub const METRICS_PORT: u16 = 2381;
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);
const PAGE_BYTES: u64 = 4096;

/// The flags with which a member needs no operator. Frequent snapshots keep a WAL from rebuilding a whole database.
pub fn flags(number: u8) -> Vec<String> {
    let fixed = [
        "--auto-join",
        "--auto-join-insecure",
        "--scrub-interval=300ms",
        "--snapshot-count=2000",
    ];
    let metrics = format!("--listen-metrics-urls=http://{}:{METRICS_PORT}", address(number));
    fixed.map(String::from).into_iter().chain([metrics]).collect()
}

/// Flips a bit, zeroes a page, truncates or deletes a file, or puts an older database back. Returns a description.
pub fn inflict(member: &Member, rng: &mut SimRng) -> anyhow::Result<String> {
    let (dir, database) = (member.data().join("member"), member.data().join("member/snap/db"));
    let segment = wal_segments(member.data())?.pop().unwrap_or_default();
    let checksums = dir.join("checksums");
    let path = rng.pick(&[&database, &database, &database, &database, &database, &segment, &checksums]);
    let at = rng.below(used_bytes(path)?);
    let old = member.data().with_file_name("old-db");
    let kind = if *path == database && old.exists() && rng.one_in(8) {
        fs::rename(&old, path).map(|()| "replaced with an older copy")
    } else {
        corrupt(path, at, rng)
    };
    Ok(format!(
        "m{} {}: {} at {at}",
        member.number,
        path.file_name().unwrap_or_default().display(),
        kind?
    ))
}

/// The WAL segments of a data directory, the oldest first.
pub fn wal_segments(data: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(data.join("member/wal"))?.flatten().map(|entry| entry.path());
    let mut segments: Vec<PathBuf> = entries.filter(|path| path.extension().is_some_and(|it| it == "wal")).collect();
    segments.sort();
    Ok(segments)
}

/// The length of a file without its trailing zeros, but at least 1.
pub fn used_bytes(path: &Path) -> io::Result<u64> {
    let last = fs::read(path)?.iter().rposition(|byte| *byte != 0);
    Ok(last.map_or(1, |last| last as u64 + 1))
}

/// Deletes a file, or damages it at the offset `at`. Returns what it did.
pub fn corrupt(path: &Path, at: u64, rng: &mut SimRng) -> io::Result<&'static str> {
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

pub fn flip_bit(path: &Path, at: u64, rng: &mut SimRng) -> io::Result<&'static str> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 1 << rng.below(8)], at).map(|()| "flipped a bit")
}

/// Removes the files that a repair has set aside, which allows another repair. Returns whether there were any.
pub fn allow_next_repair(data: &Path) -> io::Result<bool> {
    let aside = [data.join("member/damaged"), data.join("member/wal/damaged")];
    let was_repaired = aside[0].exists();
    aside.iter().filter(|path| path.exists()).try_for_each(fs::remove_dir_all)?;
    Ok(was_repaired)
}

/// Follows a member's scrubs, to tell when a whole pass has found no damage.
#[derive(Default)]
pub struct Scrubs {
    first_count: Option<f64>,
}

impl Scrubs {
    /// Whether the member votes, and has passed a scrub that began after the first call. It blocks.
    pub fn is_intact(&mut self, number: u8) -> bool {
        let endpoint = format!("{}:{METRICS_PORT}", address(number));
        let metrics = testkit::requests::http(&endpoint, "GET /metrics HTTP/1.1").unwrap_or_default();
        let values = |name: &'static str| {
            let lines = metrics.lines().filter(move |line| line.starts_with(name));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        };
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

/// Restarts the member whenever it exits, as a service manager would, until a scrub finds it intact and it votes.
async fn supervise(member: &mut Member) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut scrubs = Scrubs::default();
    loop {
        member.try_wait();
        if !member.is_running() {
            member.start();
        }
        if tokio::task::block_in_place(|| scrubs.is_intact(member.number)) {
            return Ok(());
        }
        if started.elapsed() > REPAIR_TIMEOUT {
            bail!("m{} is not repaired after {REPAIR_TIMEOUT:?}\n{}", member.number, member.log_tail());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Waits for the repair, checks that the member also survives a restart, and allows the next repair.
pub async fn await_repair(member: &mut Member) -> anyhow::Result<()> {
    supervise(member).await?;
    member.signal(Signal::TERM)?;
    member.wait_for_exit(Duration::from_secs(30)).await?;
    let (old, dir) = (member.data().with_file_name("old-db"), member.data().join("member"));
    if !old.exists() {
        fs::copy(dir.join("snap/db"), old)?;
    }
    supervise(member).await?;
    let was_repaired = allow_next_repair(member.data())?;
    println!("m{} is intact; files were set aside: {was_repaired}", member.number);
    Ok(())
}

//! Damages a random file of a member, and then supervises the member until it has repaired itself.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::bail;
use sim::cluster::SimRng;
use testkit::member::Signal;
use testkit::network::address;

use crate::member::Member;

const METRICS_PORT: u16 = 2381;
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
    let segments = fs::read_dir(dir.join("wal"))?.flatten().map(|entry| entry.path());
    let segment = segments
        .filter(|path| path.extension().is_some_and(|it| it == "wal"))
        .max()
        .unwrap_or_default();
    let checksums = dir.join("checksums");
    let path = rng.pick(&[&database, &database, &database, &database, &database, &segment, &checksums]);
    let used = fs::read(path)?
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(1, |last| last as u64 + 1);
    let (file, at) = (fs::File::options().read(true).write(true).open(path)?, rng.below(used));
    let old = member.data().with_file_name("old-db");
    let kind = match rng.below(8) {
        0 => file.set_len(at).map(|()| "truncated"),
        1 => fs::remove_file(path).map(|()| "deleted"),
        2 if *path == database && old.exists() => fs::rename(&old, path).map(|()| "replaced with an older copy"),
        2..5 => file
            .write_all_at(&[0; PAGE_BYTES as usize], at / PAGE_BYTES * PAGE_BYTES)
            .map(|()| "zeroed a page"),
        _ => {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at)?;
            file.write_all_at(&[byte[0] ^ 1 << rng.below(8)], at).map(|()| "flipped a bit")
        }
    };
    Ok(format!(
        "m{} {}: {} at {at}",
        member.number,
        path.file_name().unwrap_or_default().display(),
        kind?
    ))
}

/// Restarts the member whenever it exits, as a service manager would, until a scrub finds it intact and it votes.
async fn supervise(member: &mut Member) -> anyhow::Result<()> {
    let (started, endpoint) = (Instant::now(), format!("{}:{METRICS_PORT}", address(member.number)));
    let mut first_count = None;
    loop {
        member.try_wait();
        if !member.is_running() {
            member.start();
        }
        let endpoint = endpoint.clone();
        let get = move || testkit::requests::http(&endpoint, "GET /metrics HTTP/1.1").unwrap_or_default();
        let metrics = tokio::task::spawn_blocking(get).await?;
        let values = |name: &'static str| {
            let lines = metrics.lines().filter(move |line| line.starts_with(name));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        };
        let is_well = values("etcd_server_has_leader").eq([1.0])
            && values("quorate_replication_lag_seconds").any(f64::is_finite)
            && values("etcd_server_is_learner")
                .chain(values("quorate_quarantined"))
                .all(|value| value == 0.0);
        let count = values("quorate_scrubs_total").next().filter(|_| is_well);
        first_count = first_count.or(count).filter(|first| count >= Some(*first));
        // The first pass may have begun before the damage.
        if first_count.is_some_and(|first| count >= Some(first + 2.0)) {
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
    let aside = [dir.join("damaged"), dir.join("wal/damaged")];
    println!("m{} is intact; files were set aside: {}", member.number, aside[0].exists());
    aside.iter().filter(|path| path.exists()).try_for_each(fs::remove_dir_all)?;
    Ok(())
}

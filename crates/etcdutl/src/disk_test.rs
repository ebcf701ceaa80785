//! `etcdutl disk-test`: the latency of `fdatasync` under writes like those of a WAL.
//!
//! The workload is that of the fio command in etcd's hardware guidance, so that the two can be compared.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use compat::errno;
use rustix::fs::{FallocateFlags, fallocate, fstatfs};
use rustix::io::Errno;
use serde::Serialize;

use crate::Failure;

const WRITE_BYTES: usize = 2300;
const WRITES: usize = 10_000;
/// etcd's guidance for the 99th percentile.
pub(crate) const LIMIT_MS: f64 = 10.0;
/// The magic numbers of tmpfs and ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Latencies {
    pub syncs: usize,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    pub passed: bool,
}

impl Latencies {
    /// `times` is not empty.
    fn of(mut times: Vec<Duration>) -> Latencies {
        times.sort_unstable();
        let percentile = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1].as_micros() as f64 / 1e3;
        Latencies {
            syncs: times.len(),
            p50_ms: percentile(50),
            p90_ms: percentile(90),
            p99_ms: percentile(99),
            max_ms: percentile(100),
            passed: percentile(99) < LIMIT_MS,
        }
    }
}

/// Writes to a file without a name, so that nothing remains even if the process is killed.
pub(crate) fn measure(directory: &Path, max_duration: Duration) -> Result<Latencies, Failure> {
    let failed = |action: &str, error: io::Error| Failure::new(errno::at_path(action, directory, &error));
    let mut file = tempfile::tempfile_in(directory).map_err(|error| {
        failed("open", error).advise("Name an existing directory that you can write to, on the volume of the WAL")
    })?;
    let file_system = fstatfs(&file).map_err(|error| failed("statfs", error.into()))?;
    if IN_MEMORY.contains(&(file_system.f_type as u32)) {
        return Err(Failure::new(format!(
            "{} is in memory: it loses its data when the host stops",
            directory.display()
        )));
    }
    // A member preallocates its WAL segments too, where the file system can.
    match fallocate(&file, FallocateFlags::empty(), 0, (WRITES * WRITE_BYTES) as u64) {
        Ok(()) | Err(Errno::OPNOTSUPP) => {}
        Err(error) => return Err(failed("fallocate", error.into())),
    }
    file.sync_all().map_err(|error| failed("fsync", error))?;
    let (started, mut times, mut block) = (Instant::now(), Vec::new(), [0; WRITE_BYTES]);
    while times.is_empty() || times.len() < WRITES && started.elapsed() < max_duration {
        // A file system that compresses would write less of any other data.
        aws_lc_rs::rand::fill(&mut block).map_err(|_| Failure::new("the kernel gave no random bytes"))?;
        file.write_all(&block).map_err(|error| failed("write", error))?;
        let written = Instant::now();
        file.sync_data().map_err(|error| failed("fdatasync", error))?;
        times.push(written.elapsed());
    }
    Ok(Latencies::of(times))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_allows_one_slow_sync_in_a_hundred() {
        let with_slow = |slow, total| {
            Latencies::of((0..total).map(|n| Duration::from_millis(if n < slow { 10 } else { 1 })).collect())
        };
        assert_eq!((with_slow(10, 1000).passed, with_slow(10, 1000).max_ms), (true, 10.0));
        assert!(!with_slow(11, 1000).passed);
        assert!(!with_slow(1, 99).passed && !with_slow(1, 1).passed);
    }

    #[test]
    fn a_directory_is_measured_and_left_empty() {
        // The default temporary directory may be in memory.
        let directory = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        assert!(measure(directory.path(), Duration::from_millis(20)).unwrap().syncs > 0);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        let missing = measure(&directory.path().join("missing"), Duration::ZERO).unwrap_err();
        assert!(missing.text.contains("no such file or directory"), "{missing}");
    }
}

//! Sizes threads, reserved file descriptors and memory budgets for the host or container.

use std::path::Path;
use std::sync::LazyLock;

/// Raft and the applier are single threads, which this many workers saturate.
const MAX_WORKERS: u64 = 32;
/// The epoll, eventfd and signal descriptors of a runtime.
const FILES_PER_WORKER: u64 = 4;
/// [`RESERVED_FILES`] covers this many workers and lease connections.
const BASE_WORKERS: u64 = 2;
const BASE_LEASE_CONNECTIONS: u64 = 16;
/// Enough for 10,000 leases with a 10 s TTL at a 50 ms round trip to an etcd leader.
const MAX_LEASE_CONNECTIONS: u64 = 256;
/// Under a lower cgroup limit, memory budgets shrink in proportion.
const FULL_BUDGET_MEMORY: u64 = 2048 << 20;

#[derive(Debug)]
struct Sizing {
    workers: u64,
    lease_connections: u64,
}

impl Sizing {
    fn new(processors: usize, files: u64) -> Sizing {
        Sizing {
            workers: (processors as u64).min((files / 64).clamp(BASE_WORKERS, MAX_WORKERS)),
            lease_connections: (files / 16).clamp(BASE_LEASE_CONNECTIONS, MAX_LEASE_CONNECTIONS),
        }
    }

    fn reserved_files(&self) -> u64 {
        let for_workers = FILES_PER_WORKER * self.workers.saturating_sub(BASE_WORKERS);
        RESERVED_FILES + for_workers + self.lease_connections - BASE_LEASE_CONNECTIONS
    }
}

static SIZING: LazyLock<Sizing> = LazyLock::new(|| Sizing::new(processors(), file_limit()));

/// The usable cores, capped by `GOMAXPROCS`. As in Go, a value that is not a positive integer is ignored.
pub fn processors() -> usize {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let cap = std::env::var("GOMAXPROCS").ok().and_then(|text| text.parse().ok());
    cap.filter(|cap| *cap > 0).map_or(cores, |cap| cores.min(cap))
}

/// The cores for which the thread pools are sized.
pub fn workers() -> usize {
    SIZING.workers as usize
}

/// The maximum number of concurrent single-lease calls to the leader.
pub fn lease_connections() -> usize {
    SIZING.lease_connections as usize
}

/// The file descriptors that client connections may not use.
pub fn reserved_files() -> u64 {
    SIZING.reserved_files()
}

/// The cgroup's memory limit in bytes. It can change while the process runs.
pub fn memory_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    cgroup_memory(Path::new("/sys/fs/cgroup"), &groups)
}

/// The memory that the host has available now, or the cgroup's limit if that is lower.
pub fn available_memory() -> Option<u64> {
    let table = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = |line: &str| line.strip_prefix("MemAvailable:")?.strip_suffix("kB")?.trim().parse::<u64>().ok();
    table
        .lines()
        .find_map(kib)
        .map(|kib| kib << 10)
        .into_iter()
        .chain(memory_limit())
        .min()
}

/// Scales a default budget to the cgroup's memory limit.
pub fn memory_budget(default: u64) -> u64 {
    static AT_STARTUP: LazyLock<Option<u64>> = LazyLock::new(memory_limit);
    scale(default, *AT_STARTUP)
}

fn scale(default: u64, limit: Option<u64>) -> u64 {
    let memory = limit.unwrap_or(u64::MAX).clamp(FULL_BUDGET_MEMORY / 16, FULL_BUDGET_MEMORY);
    default * (memory >> 20) / (FULL_BUDGET_MEMORY >> 20)
}

/// The lowest limit of the process's cgroup and its ancestors, in cgroup v1 or v2.
fn cgroup_memory(mount: &Path, groups: &str) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|name| name == "memory") => &["memory.limit_in_bytes"],
            _ => return None,
        };
        // A container may have its own group mounted as the root, which is the last ancestor.
        let directories = Path::new(group).ancestors().map(|group| mount.join(controllers).join(group));
        let paths = directories.flat_map(|directory| files.iter().map(move |file| directory.join(file)));
        paths
            .filter_map(|path| std::fs::read_to_string(path).ok()?.trim().parse::<u64>().ok())
            .min()
    };
    // cgroup v1 reports no limit as a number close to i64::MAX.
    groups.lines().filter_map(limit_of).min().filter(|limit| *limit < 1 << 62)
}

/// The minimum of [`reserved_files`]: for the WAL, the database and peers.
pub const RESERVED_FILES: u64 = 150;

/// The soft limit on file descriptors; `u64::MAX` if there is none.
pub fn file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_leaves_descriptors_for_the_wal_and_for_clients() {
        for processors in 1..=256 {
            for files in [RESERVED_FILES + 1, 256, 1024, 4096, u64::MAX] {
                let sizing = Sizing::new(processors, files);
                let used = FILES_PER_WORKER * sizing.workers + sizing.lease_connections;
                assert!((1..=processors as u64).contains(&sizing.workers));
                assert!((used + 120..files).contains(&sizing.reserved_files()), "{files}: {sizing:?}");
            }
        }
    }

    #[test]
    fn budgets_follow_the_lowest_cgroup_limit() {
        let mount = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("pods/etcd/memory.max", "max\n"),
            ("pods/memory.max", "536870912\n"),
            ("memory/memory.limit_in_bytes", "1073741824\n"),
        ] {
            let path = mount.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let budget = |groups| scale(256 << 20, cgroup_memory(mount.path(), groups)) >> 20;
        assert_eq!(budget("0::/pods/etcd\n"), 64);
        assert_eq!(budget("5:cpu:/pods\n4:memory:/docker/abc\n0::/\n"), 128);
        assert_eq!(budget("0::/other\n"), 256);
    }
}

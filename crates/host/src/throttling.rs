//! How long a cgroup's CPU limit has kept the process from running.

use std::path::Path;
use std::time::Duration;

/// The total for the process's cgroup, or for an ancestor if that is larger. Zero without a limit.
pub fn throttled_time() -> Duration {
    throttled(
        Path::new("/sys/fs/cgroup"),
        &std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default(),
    )
}

fn throttled(mount: &Path, groups: &str) -> Duration {
    let parse = |line: &str| match line.split_once(' ')? {
        ("throttled_usec", micros) => micros.parse().ok().map(Duration::from_micros),
        ("throttled_time", nanos) => nanos.parse().ok().map(Duration::from_nanos),
        _ => None,
    };
    let of_hierarchy = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        if !controllers.is_empty() && !controllers.split(',').any(|name| name == "cpu") {
            return None;
        }
        let files = Path::new(group)
            .ancestors()
            .map(|group| mount.join(controllers).join(group).join("cpu.stat"));
        files
            .filter_map(|file| std::fs::read_to_string(file).ok()?.lines().find_map(parse))
            .max()
    };
    groups.lines().filter_map(of_hierarchy).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_cgroup_versions_and_their_ancestors_count() {
        let mount = tempfile::tempdir().unwrap();
        for (directory, text) in [
            ("pod/etcd", "nr_throttled 0\nthrottled_usec 0\n"),
            ("pod", "nr_throttled 3\nthrottled_usec 7000\n"),
            ("cpu,cpuacct", "nr_periods 9\nthrottled_time 5000000\n"),
        ] {
            std::fs::create_dir_all(mount.path().join(directory)).unwrap();
            std::fs::write(mount.path().join(directory).join("cpu.stat"), text).unwrap();
        }
        let millis = |groups| throttled(mount.path(), groups).as_millis();
        assert_eq!(
            [millis("0::/pod/etcd\n"), millis("3:cpu,cpuacct:/docker/a\n"), millis("0::/other\n")],
            [7, 5, 0]
        );
    }
}

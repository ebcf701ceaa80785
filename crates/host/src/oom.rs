//! Whether the kernel has killed a process in this cgroup for lack of memory.

use std::path::Path;

/// A supervisor that creates a new cgroup for each run resets the count, as the kubelet does.
pub fn oom_kills() -> u64 {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    kills(Path::new("/sys/fs/cgroup"), &groups)
}

fn kills(mount: &Path, groups: &str) -> u64 {
    let of_hierarchy = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.events",
            "memory" => "memory.oom_control",
            _ => return None,
        };
        let text = std::fs::read_to_string(mount.join(controllers).join(group).join(file)).ok()?;
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
    };
    groups.lines().filter_map(of_hierarchy).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_cgroup_versions_count_but_not_an_ancestor() {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/memory.events", "oom 9\noom_kill 3\n"),
            ("memory/etcd/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
        ] {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let groups = ["0::/pod\n", "4:memory:/etcd\n0::/\n", "0::/pod/etcd\n"];
        assert_eq!(groups.map(|groups| kills(mount.path(), groups)), [3, 2, 0]);
    }
}

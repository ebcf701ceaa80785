//! Empty members beside a backup have lost their data, and must not serve an empty cluster in its place.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use backup::Target;
use config::Config;

/// # Errors
/// Why no cluster may form.
pub async fn check_backup(config: &Config) -> Result<(), String> {
    if config.backup_to.is_empty() {
        return Ok(());
    }
    let target = config.backup_target()?.with_history(None);
    let data_dir = std::path::absolute(config.data_dir_path()).map_err(|error| error.to_string())?;
    let checked = tokio::task::spawn_blocking(move || check_target(&target, &data_dir));
    checked.await.map_err(|error| error.to_string())?
}

fn check_target(target: &Target, data_dir: &Path) -> Result<(), String> {
    // Before the listing, so that a share which is mounted between the two cannot pass both.
    if let Some(directory) = target.directory()
        && let Some(mount_point) = bare_mount_point(&directory, data_dir)
    {
        return Err(format!(
            "all members are empty, but {target} is missing, and {} looks like an unmounted share, which may hold a \
             backup. Mount it; or for an empty cluster, run `mkdir -p '{}'` as this member's user",
            mount_point.display(),
            directory.display().to_string().replace('\'', r"'\''"),
        ));
    }
    let dirs = target
        .dirs()
        .map_err(|error| format!("all members are empty, but {target} cannot be listed: {error}"))?;
    if dirs.iter().any(|name| backup::HistoryName::parse(name).is_some()) {
        return Err(format!(
            "all members are empty, but {target} holds a backup. Stop them, and run etcdutl snapshot restore {target} for \
             each; or choose another --backup-to for an empty cluster"
        ));
    }
    Ok(())
}

/// A backup's directory is also missing at a first start, so that alone is no reason to wait. But an unmounted share
/// leaves an empty directory on a local file system above it, which this returns.
fn bare_mount_point<'a>(directory: &'a Path, data_dir: &Path) -> Option<&'a Path> {
    let nearest = directory.ancestors().find(|path| path.exists())?;
    if nearest == directory || data_dir.starts_with(nearest) {
        return None;
    }
    let device = device_of(nearest);
    let is_mounted = device != device_of(&nearest.join(".."));
    let is_local = device == device_of(Path::new("/")) || device == device_of(data_dir);
    let has_entries = fs::read_dir(nearest).is_ok_and(|mut entries| entries.next().is_some());
    (is_local && !is_mounted && !has_entries).then_some(nearest)
}

/// The file system that has, or would have, this path.
fn device_of(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|path| fs::metadata(path).ok()).map(|found| found.dev())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn an_unmounted_share_does_not_pass_for_an_empty_backup() {
        let dir = tempfile::tempdir().unwrap();
        let check = |path: &str| {
            let target = Target::open(&format!("file://{}/{path}", dir.path().display())).unwrap();
            check_target(&target, &dir.path().join("data"))
        };
        assert_eq!(check("backup"), Ok(()), "a first start");
        fs::create_dir(dir.path().join("team's share")).unwrap();
        let reason = check("team's share/prod").unwrap_err();
        let command = reason.split('`').nth(1).unwrap();
        assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
        assert_eq!(check("team's share/prod"), Ok(()));
        assert_eq!(check("team's share/test"), Ok(()), "a first start beside another cluster");
    }
}

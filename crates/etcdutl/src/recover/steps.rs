//! The shell commands that put a recovered data directory in place. An operator can run them as printed.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use lifecycle::Remedy;
use member::{Member, State};
use world::DynDisk;

use super::display_name;
use crate::files;
use crate::print::shell_word;

/// Whether a directory cannot be renamed: a mount point (bind mounts too), a symbolic link, or `.`.
pub(crate) fn is_unmovable(dir: &Path) -> bool {
    let Ok(real) = dir.canonicalize() else { return false };
    let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
    // The kernel escapes spaces in this table.
    let escaped = real.to_string_lossy().replace(' ', "\\040");
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    dir.is_symlink()
        || dir.file_name().is_none()
        || real.parent().is_none_or(|parent| device(parent) != device(&real))
        || mounts.lines().any(|line| line.split(' ').nth(4) == Some(&escaped))
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name: OsString = path.into();
    name.push(suffix);
    name.into()
}

fn shell_path(path: &Path) -> String {
    // A leading dash would be an option.
    let is_option = path.as_os_str().as_encoded_bytes().starts_with(b"-");
    shell_word(if is_option { Path::new(".").join(path) } else { path.to_owned() }.display())
}

/// `wal_dir` is the member's separate WAL directory.
pub(crate) fn file_commands(disk: &DynDisk, data_dir: &Path, wal_dir: Option<&Path>, output: &Path) -> Vec<String> {
    // An earlier recovery may have left the path, and `mv` would move a directory into an existing one.
    let unused_path = |path: PathBuf| lifecycle::unused_path(disk, &path);
    let (old, new, mut commands) = (shell_path(data_dir), shell_path(output), Vec::new());
    // Root may run the recovery for a service that has its own user.
    let creator = files::owner(output).or_else(|| files::owner(Path::new("/proc/self")));
    let dirs = || [data_dir].into_iter().chain(wal_dir);
    if let Some(reference) = dirs().find(|dir| files::owner(dir) != creator).map(shell_path) {
        // Root has created the directory on a disk that replaces a lost one.
        let created = dirs().filter(|dir| files::owner(dir) == creator);
        let created: String = created
            .map(|dir| format!(" && chown --reference={reference} {}", shell_path(dir)))
            .collect();
        commands.push(format!("chown -R --reference={reference} {new}{created}"));
    }
    let (member, default_wal) = (data_dir.join("member"), data_dir.join("member/wal"));
    let link = std::fs::read_link(&default_wal).ok();
    // A volume would move away with its parent, and hide the recovered files at its next mount.
    let has_volume = [&member, &member.join("snap")].into_iter().any(|dir| is_unmovable(dir))
        || (link.is_none() && is_unmovable(&default_wal));
    if has_volume {
        let lost = unused_path(data_dir.join("member.lost"));
        commands.push(replace_contents(&member, wal_dir.unwrap_or(&default_wal), &lost, output));
        return commands;
    }
    // The member may need other files there, such as its certificates.
    let has_other_files = disk
        .list(data_dir)
        .is_ok_and(|entries| entries.iter().any(|entry| entry.name != "member"));
    if wal_dir.is_none() && !has_other_files && !is_unmovable(data_dir) && !output.starts_with(data_dir) {
        commands.push(format!("mv -T {old} {}", shell_path(&unused_path(with_suffix(data_dir, ".lost")))));
        commands.push(format!("mv {new} {old}"));
        return commands;
    }
    let first_move = commands.len();
    if member.exists() {
        commands.push(format!(
            "mv -T {} {}",
            shell_path(&member),
            shell_path(&unused_path(data_dir.join("member.lost")))
        ));
    }
    commands.push(format!("mv {} {}", shell_path(&output.join("member")), shell_path(&member)));
    commands.push(format!("rmdir {new}"));
    if let Some(wal_dir) = wal_dir {
        // Its files move, because the directory is usually a mount point.
        let (wal, lost) = (shell_path(wal_dir), shell_path(&unused_path(wal_dir.join("lost"))));
        let files = std::fs::read_dir(wal_dir).into_iter().flatten().flatten();
        if files
            .into_iter()
            .any(|file| file.path().extension().is_some_and(|extension| extension == "wal"))
        {
            commands.extend([format!("mkdir {lost}"), format!("mv {wal}/*.wal {lost}")]);
        }
        commands.push(format!("mv {}/*.wal {wal}", shell_path(&default_wal)));
        commands.push(format!("rm -r {}", shell_path(&default_wal)));
        commands.extend(link.map(|link| format!("ln -s {} {}", shell_path(&link), shell_path(&default_wal))));
    }
    // As one command, a second run stops at its first step, before it can overwrite the original WAL.
    let moves = commands.split_off(first_move).join(" && ");
    commands.push(moves);
    commands
}

/// Leaves the member's directories in place. Their files move to `lost`, and the recovered ones take their place. It is
/// one command, so that nothing overwrites an original after a failed move, or in a second run.
fn replace_contents(member: &Path, wal_dir: &Path, lost: &Path, output: &Path) -> String {
    const SIDE_FILES: &str = "! -name wal ! -name snap ! -name lost+found";
    let (snap_dir, new) = (member.join("snap"), output.join("member"));
    let parts = [
        ("wal", wal_dir, "-name '*.wal'"),
        ("snap", &snap_dir, "! -type d"),
        ("", member, SIDE_FILES),
    ];
    let (mut keep, mut install) = (vec![format!("mkdir {0} {0}/wal {0}/snap", shell_path(lost))], Vec::new());
    for (name, dir, filter) in parts {
        let [own, lost, new] = [dir, &lost.join(name), &new.join(name)].map(shell_path);
        let move_files = |from, to| format!("find -H {from} -mindepth 1 -maxdepth 1 {filter} -exec mv -t {to} {{}} +");
        if dir.exists() {
            keep.push(move_files(&own, &lost));
            install.push(move_files(&new, &own));
        } else {
            install.push(format!("mv {new} {own}"));
        }
    }
    install.push(format!("find {} -type d -empty -delete", shell_path(output)));
    [keep, install].concat().join(" && ")
}

/// How to keep the old members from serving. Empty if there are none. Its commands are for other hosts, so they stand
/// in the text and not on lines of their own.
fn fencing(own: &Member, state: &State) -> String {
    let mut others: Vec<String> = state.members.values().filter(|it| it.id != own.id).map(display_name).collect();
    if others.is_empty() {
        return String::new();
    }
    others.sort_unstable();
    let name = display_name(own);
    let limit = match state.members.get(&own.id) {
        Some(member) if member.is_learner => "This member was a learner, so they do not stop for it.".to_owned(),
        Some(_) => format!(
            "A Quorate member stops only once it reaches {name} at its peer URL ({}), and only if it still lists it as \
             a voter; etcd and earlier releases never do.",
            own.peer_urls.join(",").escape_debug()
        ),
        None => "This member was removed, so they do not stop for it.".to_owned(),
    };
    format!(
        "\nBefore you start it, fence the old members ({}): if they return, they can form a cluster of their own, and serve \
         stale data. {limit} On each old host, disable the service (systemctl disable --now etcd) or remove the pod, and \
         move the data directory aside. Keep a host that you cannot reach powered off, or block its client and peer ports.",
        others.join(", ")
    )
}

/// The next steps for the operator: start the recovered member, then add the others.
pub(crate) fn describe(file_commands: &[String], own: &Member, state: &State) -> String {
    let mut text = format!(
        "Next, replace the old data directory with it, and start {} with its usual flags:\n  {}",
        display_name(own),
        file_commands.join("\n  ")
    );
    let others = state.members.values().filter(|member| member.id != own.id && !member.is_learner);
    let add = others.map(|member| {
        let (name, peer_urls) = (&display_name(member), &member.peer_urls.join(","));
        format!("\n  {}", Remedy::AddLearner { name, peer_urls })
    });
    let add: String = add.collect();
    text += &fencing(own, state);
    if !add.is_empty() {
        text += &format!(
            "\nThen add the others one at a time. Start each with empty data and WAL directories and the settings that \
             the command prints, and promote it (etcdctl member promote) before the next:{add}"
        );
    }
    text + "\n"
}

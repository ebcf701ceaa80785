//! The commands for a member whose data is damaged. An operator can run them as printed.

use std::path::{Path, PathBuf};

use member::Member;
use world::DynDisk;

use super::Overview;
use crate::bootstrap::{Config, OpenError};
use crate::remedy::{Remedy, shell_path, shell_word};
use crate::repair::{Evidence, Quarantine};

/// `path`, with a number if that name is taken.
pub fn unused_path(disk: &DynDisk, path: &Path) -> PathBuf {
    let numbered = (2..).map(|number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{number}"));
        PathBuf::from(name)
    });
    let mut candidates = [path.to_owned()].into_iter().chain(numbered);
    candidates
        .find(|path| !disk.exists(path).unwrap_or(false))
        .expect("the range is unbounded")
}

fn recover_command(config: &Config) -> Remedy<'_> {
    Remedy::Recover {
        data_dir: &config.data_dir,
        wal_dir: config.wal_dir.as_deref(),
    }
}

/// What the operator can do for a member that cannot repair itself. `running_in` is its quarantine, if it runs.
pub(crate) fn quarantine_advice(config: &Config, running_in: Option<&Quarantine>) -> String {
    let mut advice = "see the runbook EtcdMemberQuarantined".to_owned();
    if running_in.is_some_and(Quarantine::is_refutable) {
        advice += ". The quarantine ends automatically once each corrupt revision is superseded and compacted";
    }
    // A member with a damaged WAL could not start again.
    if running_in.is_some_and(|found| found.evidence != Evidence::Wal) {
        advice += &format!(
            ". If the database was edited on purpose, as with bbolt surgery, accept it as it is, including any corrupt \
             value: stop this member, run `{}`, and start it. If no quorum of undamaged members is left, stop all \
             members, and run `{}`, with --compare for each other member's data directory",
            Remedy::Accept(&config.data_dir),
            recover_command(config)
        );
    }
    advice
}

/// For a member that has run, and whose data directory is empty.
pub(crate) fn without_data(own: &Member) -> String {
    format!(
        "Put the directory back if it still exists. Otherwise, if the other members have a quorum, run `{}`, and \
         start this member with the settings that it prints. If they have none, stop them, and use etcdutl recover on \
         their data",
        Remedy::Replace {
            member: &own.id().to_string(),
            peer_urls: &own.peer_urls.join(",")
        }
    )
}

impl Overview {
    /// `backup` is the URL of `--backup-to`, without credentials.
    pub(crate) fn next_step(&self, disk: &DynDisk, error: &OpenError, backup: Option<&str>) -> String {
        let mut text = self.way_back(disk, backup);
        if error.contradicts_checksums() {
            text += &format!(
                ". If the database was edited on purpose, as with bbolt surgery, accept it instead: run `{}`, and start again",
                Remedy::Accept(&self.config.data_dir)
            );
        }
        text
    }

    fn way_back(&self, disk: &DynDisk, backup: Option<&str>) -> String {
        let recover = self.recover_command(disk, backup);
        if self.is_alone() {
            return format!("stop this member's service, and run `{recover}`");
        }
        format!(
            "stop this member's service, because it must not restart without its files. If the other members have a quorum, \
             run `{}`, and start this member with the settings that it prints. Otherwise, stop all members, and run \
             `{recover}`, with --compare for each other member's data directory",
            replace_command(disk, &self.config, self.log.exists)
        )
    }

    fn recover_command(&self, disk: &DynDisk, backup: Option<&str>) -> String {
        let config = &self.config;
        let mut command = recover_command(config).to_string();
        if let Some(dir) = config.wal_dir.as_ref().filter(|dir| !disk.exists(dir).unwrap_or(true)) {
            command = format!("mkdir -p {} && {command}", shell_path(dir));
        }
        if self.member().is_none() && self.members.members.values().any(|member| member.name == config.name) {
            command += &format!(" --name={}", shell_word(&config.name));
        }
        command + &backup.map(|url| format!(" --backup={}", shell_word(url))).unwrap_or_default()
    }
}

/// For a database and a WAL of different clusters. Only the operator knows which is wanted. `etcdutl` has no name for the
/// member, and may have been given a copy.
pub(super) fn way_out_of_mixture(disk: &DynDisk, config: &Config) -> String {
    let choice = format!(
        "move the one that you do not want away: the WAL with `{}`, or the database with `mv {} {}`. Then put the \
         other's counterpart back if it still exists, or",
        move_wal(disk, &config.wal_dir()),
        shell_path(&config.db_path()),
        shell_path(&unused_path(disk, &config.data_dir.join("db.lost"))),
    );
    if config.name.is_empty() {
        return format!("{choice} repeat this command");
    }
    // Either file may be of a cluster of one, so neither shows that there are no other members.
    format!(
        "stop this member's service; if other members have a quorum, run `{}`, and start this member with the settings \
         that it prints. Otherwise, {choice} run `{} --name={}`",
        replace_command(disk, config, true),
        recover_command(config),
        shell_word(&config.name)
    )
}

/// Its files move, because the directory is usually a mount point.
fn move_wal(disk: &DynDisk, dir: &Path) -> String {
    let lost = shell_path(&unused_path(disk, &dir.join("lost")));
    format!("mkdir {lost} && mv {}/*.wal {lost}", shell_path(dir))
}

fn replace_command(disk: &DynDisk, config: &Config, has_wal: bool) -> String {
    let lost = shell_path(&unused_path(disk, &config.data_dir.join("member.lost")));
    let mut steps = vec![format!("mv {} {lost}", shell_path(&config.member_dir()))];
    let separate = config
        .wal_dir
        .as_ref()
        .filter(|dir| has_wal && !dir.starts_with(config.member_dir()));
    steps.extend(separate.map(|dir| move_wal(disk, dir)));
    let replace = Remedy::Replace {
        member: &config.name,
        peer_urls: &config.peer_urls.join(","),
    };
    // The files stay in place unless the cluster can replace this member.
    format!("{replace} --dry-run && {} && {replace}", steps.join(" && "))
}

/// For a running member that finds another cluster at a peer's address. Either of the two may be the obsolete one.
pub fn stranger_advice(disk: &DynDisk, config: &Config) -> String {
    format!(
        "if this member's data is from before a restore, a recovery or a new founding, and the other cluster has a \
         quorum and the data that you want: stop this member, run `{}`, and start it with the settings that it prints. \
         If neither cluster has one, or the other lacks that data, \
         stop all members, and run `{}` on a host with the data that you want. If only the address is wrong, compare the \
         peer URLs in etcdctl member list with each member's listen URLs",
        replace_command(disk, config, true),
        recover_command(config)
    )
}

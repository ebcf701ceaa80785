//! The settings of this host's member, read as its service would read them.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use compat::errno;
use compat::initial_cluster::InitialCluster;
use lifecycle::Overview;
use world::DynDisk;

use super::unit::Unit;
use crate::print::shell_word;
use crate::{Failure, files};

const HOW_TO_NAME: &str = "Name the file with the member's variables (--env-file), or give its flags after --, as in \
    `-- --config-file=FILE`";

/// Where the settings are. The default stands for the etcd service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    pub env_files: Vec<String>,
    pub flags: Vec<String>,
}

impl Sources {
    pub(super) fn is_package(&self) -> bool {
        self.env_files.is_empty() && self.flags.is_empty()
    }

    /// The end of a command line for this host.
    pub(super) fn words(&self) -> String {
        let flags = (!self.flags.is_empty()).then(|| "--".to_owned()).into_iter();
        let flags = flags.chain(config::shown_arguments(self.flags.iter().cloned()));
        self.file_words() + &flags.map(|flag| format!(" {}", shell_word(flag))).collect::<String>()
    }

    /// The part of [`Sources::words`] that is likely to be the same on other hosts.
    pub(super) fn file_words(&self) -> String {
        self.env_files
            .iter()
            .map(|file| format!(" --env-file={}", shell_word(file)))
            .collect()
    }

    fn unit(&self) -> Result<Unit, Failure> {
        if !self.is_package() {
            return Ok(Unit {
                variables: if self.env_files.is_empty() {
                    config::environment()
                } else {
                    Vec::new()
                },
                files: self.env_files.clone(),
                flags: self.flags.clone(),
            });
        }
        let host = read("/proc/sys/kernel/hostname")?;
        Unit::read("/".as_ref(), host.trim()).map_err(|reason| Failure::new(reason).advise(HOW_TO_NAME))
    }
}

fn read(path: &str) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(|error| Failure::new(errno::at_path("read", Path::new(path), &error)))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) struct Settings {
    pub sources: Sources,
    pub server: config::Config,
    /// Only its name, its peer URLs and its directories are set.
    pub member: lifecycle::Config,
    /// Those peer URLs are only the default, and the member listens elsewhere.
    lacks_address: bool,
}

impl Settings {
    pub(super) fn read(sources: &Sources) -> Result<Settings, Failure> {
        let Unit {
            mut variables,
            files,
            mut flags,
        } = sources.unit()?;
        for file in files {
            variables.extend(config::parse_environment(&read(&file)?));
        }
        let environment = Vec::from_iter(BTreeMap::from_iter(variables));
        let of_unit = environment.iter().filter(|(name, _)| name == "DAEMON_ARGS");
        flags.extend(of_unit.flat_map(|(_, words)| words.split_whitespace().map(str::to_owned)));
        let server = config::of_stopped_member(&flags, &environment)
            .map_err(|reason| Failure::new(format!("the member's settings are invalid: {reason}")))?;
        // A wrong guess would act on another directory than the member's.
        if !server.data_dir_path().is_absolute() || !server.wal_dir_path().is_absolute() {
            let text = "the member's settings need an absolute --data-dir, and --wal-dir if it has one";
            return Err(Failure::new(text).advise(HOW_TO_NAME));
        }
        let clean = |path: PathBuf| path.components().collect::<PathBuf>();
        let member = lifecycle::Config {
            wal_dir: (!server.wal_dir.is_empty()).then(|| clean(server.wal_dir_path())),
            peer_urls: server.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
            ..lifecycle::Config::single(&server.name, clean(server.data_dir_path()), "", "")
        };
        Ok(Settings {
            sources: sources.clone(),
            lacks_address: !server.is_set("initial-advertise-peer-urls")
                && server.listen_peer_urls != server.initial_advertise_peer_urls,
            server,
            member,
        })
    }

    /// Takes the peer URLs under which the other members know this one, unless it has moved away from them.
    pub(super) fn locate(&mut self, disk: &DynDisk) {
        let (server, config) = (&self.server, &self.member);
        let stored = Overview::read(disk, config).ok();
        let registered = stored.and_then(|it| it.members.members.get(&it.member()?.0).cloned());
        let registered = registered.filter(|it| it.name == config.name).map(|it| it.peer_urls);
        let invitation = config.ticket_file(disk).invitation().ok().flatten();
        let invited = invitation.map(|it| server.own_peer_urls(&it.peer_urls));
        // The default list only repeats the default URL.
        let listed = if server.is_set("initial-cluster") {
            InitialCluster::parse(&server.initial_cluster).unwrap_or_default()
        } else {
            InitialCluster::default()
        };
        let listed = listed.members().get(&config.name);
        let listed = listed.map(|urls| urls.iter().map(ToString::to_string).collect());
        let is_here = |urls: &Vec<String>| {
            !server.is_set("initial-advertise-peer-urls") || !server.own_peer_urls(urls).is_empty()
        };
        let mut known = [registered, invited, listed].into_iter().flatten().filter(|urls| !urls.is_empty());
        if let Some(urls) = known.find(is_here) {
            self.member.peer_urls = urls;
            self.lacks_address = false;
        }
    }

    /// No other member could reach a recovered one at the default peer URL.
    pub(super) fn check_located(&self) -> Result<(), Failure> {
        match self.lacks_address {
            true => Err(Failure::new("neither the member's settings nor its data have its peer URL").advise(
                "Add it as ETCD_INITIAL_ADVERTISE_PEER_URLS or initial-advertise-peer-urls, and repeat this command",
            )),
            false => Ok(()),
        }
    }

    /// Fails while the member runs. Until the result is dropped, neither it nor a second command can start.
    ///
    /// A member that waits has no lock on its database, but each one has bound its peer port.
    pub(super) fn exclude_member(&self, disk: &DynDisk) -> Result<Vec<TcpListener>, Failure> {
        let mut addresses: Vec<String> = self.server.listen_peer_urls.iter().map(|url| url.address()).collect();
        addresses.dedup();
        let mut held = Vec::new();
        for address in addresses {
            match TcpListener::bind(&address) {
                Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && held.is_empty() => {
                    let text =
                        format!("{} seems to be running: its peer address {address} is in use", self.member.name);
                    return Err(Failure::new(text).advise("Stop the member's service, and repeat this command"));
                }
                // The address may be that of a container.
                result => held.extend(result.ok()),
            }
        }
        files::check_unlocked(disk, &self.member.db_path())?;
        Ok(held)
    }

    /// The record that the flag is spent would stay with the old files, and a recovered cluster passes through two voters.
    pub(super) fn check_unforced(&self) -> Result<(), Failure> {
        match self.server.force_new_cluster {
            true => Err(Failure::new("the member's settings have --force-new-cluster")
                .advise("Remove it, and repeat this command")),
            false => Ok(()),
        }
    }

    /// The user and the group that run the member, if anything shows them.
    pub(super) fn owner(&self) -> Option<(u32, u32)> {
        let of = |path: &Path| std::fs::metadata(path).ok().map(|found| (found.uid(), found.gid()));
        let id = |option| {
            let printed = Command::new("id").args([option, "etcd"]).output().ok()?.stdout;
            String::from_utf8(printed).ok()?.trim().parse().ok()
        };
        // A new volume belongs to root.
        let of_package = || self.sources.is_package().then(|| id("-u").zip(id("-g")))?;
        let config = &self.member;
        let not_root =
            |paths: &[PathBuf]| paths.iter().filter_map(|path| of(path)).max().filter(|(user, _)| *user != 0);
        // So does a database that an operator has copied into place.
        not_root(&[config.db_path(), config.snap_dir(), config.wal_dir()])
            .or_else(of_package)
            .or_else(|| of(&config.db_path()))
            .or_else(|| not_root(std::slice::from_ref(&config.data_dir)))
            .or_else(|| of(config.data_dir.parent()?))
    }
}

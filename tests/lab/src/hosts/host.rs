//! One host: its volume, and a member under a service manager that restarts it.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use testkit::member::{Member, MemberSpec, Signal};
use testkit::network::address;
use testkit::volume::Volume;

use super::journal::Event;
use super::log::LogReader;
use super::pki;
use super::profile::Profile;
use crate::trial::Trial;

pub(crate) const METRICS_PORT: u16 = 2381;
const VOLUME_BYTES: u64 = 1 << 30;
pub(crate) const MAX_WALS: usize = 2;
const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Release {
    #[serde(rename = "ours")]
    Current,
    Previous,
    /// Version 3.7.
    Etcd,
    Etcd36,
    Etcd35,
}

pub(crate) struct Host {
    pub number: u8,
    /// The directory of the whole run.
    dir: PathBuf,
    /// The mount point of its volume, or a plain directory.
    home: PathBuf,
    volume: Option<Volume>,
    pub release: Release,
    /// Whether the service manager starts the member.
    pub is_enabled: bool,
    /// The `--initial-cluster` that `etcdctl member add` prints. With it, the member starts without `--auto-join`.
    pub printed_cluster: Option<String>,
    /// Its `--initial-cluster` names only itself.
    pub is_stray: bool,
    pub extra_fsync_ms: Arc<AtomicU64>,
    /// The number of starts, which identifies the current incarnation.
    pub starts: Arc<AtomicU64>,
    pub started_at: Instant,
    /// The disk has been full since the last start. The member may then lack a checksum file for minutes.
    pub was_full: bool,
    process: Option<Member>,
    /// The harness has signalled the process to exit.
    is_stopping: bool,
    restart_at: Instant,
    log: LogReader,
}

pub(crate) fn backup_url(dir: &Path) -> String {
    format!("file://{}/backup", dir.display())
}

/// The settings of a member on this host, without those that select its cluster.
pub(crate) fn member_spec(dir: &Path, profile: Profile, host: u8, binaries: &Path, data: &Path) -> MemberSpec {
    let mut arguments = vec![
        format!("--name=m{host}"),
        format!("--data-dir={}", data.display()),
        // Each client's route has another address.
        format!("--listen-client-urls={}", profile.url("0.0.0.0:2379")),
        format!("--advertise-client-urls={}", profile.client_url(host)),
        format!("--listen-peer-urls={}", profile.peer_url(host)),
        format!("--initial-advertise-peer-urls={}", profile.peer_url(host)),
    ];
    if profile.has_tls() {
        arguments.extend(pki::flags(&dir.join("pki"), host));
    }
    MemberSpec {
        host: Some(host),
        binary: Some(binaries.join("etcd")),
        arguments: Some(arguments),
        log: data.with_extension("log"),
        ..MemberSpec::on_ports(dir, 2379, 2380)
    }
}

impl Host {
    pub(crate) fn open(trial: &Trial, dir: &Path, number: u8) -> anyhow::Result<Host> {
        let home = dir.join(format!("m{number}"));
        std::fs::create_dir_all(&home)?;
        std::fs::create_dir_all(dir.join("backup"))?;
        let has_volume = trial.scenario.profile == Profile::Healing;
        let host = Host {
            number,
            dir: dir.to_owned(),
            volume: has_volume.then(|| Volume::open(&home, VOLUME_BYTES)).transpose()?,
            home,
            release: trial
                .scenario
                .members
                .get(usize::from(number) - 1)
                .copied()
                .unwrap_or(Release::Current),
            is_stray: false,
            is_enabled: false,
            printed_cluster: None,
            extra_fsync_ms: Arc::default(),
            starts: Arc::default(),
            started_at: Instant::now(),
            was_full: false,
            process: None,
            is_stopping: false,
            restart_at: Instant::now(),
            log: LogReader::create(&dir.join(format!("m{number}.log")))?,
        };
        host.set_clock(0)?;
        Ok(host)
    }

    pub(crate) fn volume(&self) -> &Volume {
        self.volume.as_ref().expect("a scenario with this step has the profile `healing`")
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.home.join("data")
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Member::pid)
    }

    fn clock_file(&self) -> PathBuf {
        self.home.with_extension("clock")
    }

    pub(crate) fn set_clock(&self, offset_seconds: i64) -> std::io::Result<()> {
        std::fs::write(self.clock_file(), format!("{offset_seconds:+}"))
    }

    /// Does nothing if no process runs.
    pub(crate) fn signal(&mut self, signal: Signal) {
        if let Some(process) = &self.process {
            self.is_stopping |= signal == Signal::KILL || signal == Signal::TERM;
            process.signal(signal);
        }
    }

    /// Ends a full disk.
    pub(crate) fn free_space(&mut self) -> anyhow::Result<()> {
        self.was_full = true;
        self.volume().free()
    }

    /// Removes the data directory durably. No process may run.
    pub(crate) fn erase(&self) -> std::io::Result<()> {
        if self.data().exists() {
            std::fs::remove_dir_all(self.data())?;
        }
        std::fs::File::open(&self.home)?.sync_all()
    }

    /// Does the service manager's work. Returns what has happened since the last call, and to which host.
    pub(crate) fn supervise(&mut self, trial: &Trial, roster: &BTreeSet<u8>, may_start: bool) -> Vec<(u8, Event)> {
        let status = self.process.as_mut().and_then(Member::exit_status);
        let mut events = self.log.read(self.number);
        if let Some(status) = status {
            self.process = None;
            let last_words = std::mem::take(&mut self.log.last_words);
            let was_stopping = std::mem::take(&mut self.is_stopping);
            let sent = [Signal::KILL.as_raw(), Signal::TERM.as_raw()];
            if status.signal().is_some_and(|signal| !was_stopping || !sent.contains(&signal)) {
                events.push((self.number, Event::Crashed(format!("{status}: {last_words}"))));
            }
            if !was_stopping {
                self.restart_at = Instant::now() + RESTART_DELAY;
                let status = status.to_string();
                events.push((self.number, Event::Exited { status, last_words }));
            }
        } else if self.process.is_none() && self.is_enabled && may_start && Instant::now() >= self.restart_at {
            self.starts.fetch_add(1, Ordering::Relaxed);
            self.started_at = Instant::now();
            self.was_full = false;
            self.process = Some(self.spec(trial, roster).spawn());
            events.push((self.number, Event::Started));
        }
        events
    }

    fn spec(&self, trial: &Trial, roster: &BTreeSet<u8>) -> MemberSpec {
        let Trial { scenario, paths, .. } = trial;
        let binaries = paths.of(self.release).expect("the schedule uses only the releases that were given");
        let mut spec = member_spec(&self.dir, scenario.profile, self.number, binaries, &self.data());
        spec.log = self.home.with_extension("log");
        spec.extra_fsync_ms = Some(self.extra_fsync_ms.clone());
        if scenario.profile.has_delays() {
            spec.fsync_delay = production::FSYNC;
        }
        let hosts = roster.iter().copied().filter(|host| !self.is_stray || *host == self.number);
        let cluster = self.printed_cluster.clone().unwrap_or(scenario.profile.initial_cluster(hosts));
        spec.arguments.get_or_insert_default().extend([
            format!("--initial-cluster={cluster}"),
            format!(
                "--initial-cluster-state={}",
                if self.printed_cluster.is_some() { "existing" } else { "new" }
            ),
            String::from("--initial-cluster-token=lab"),
            format!("--listen-metrics-urls=http://{}:{METRICS_PORT}", address(self.number)),
        ]);
        if self.is_stray {
            // By default, it would notice its old cluster, and wait.
            spec.bootstrap_as_etcd();
        }
        let own = ["all".to_owned(), format!("m{}", self.number)];
        let given = own.iter().filter_map(|name| scenario.settings.get(name)).flatten();
        let given = given.map(|setting| setting.replace("$DIR", &self.dir.display().to_string()));
        for setting in self.variables(trial).into_iter().chain(given) {
            match setting.split_once('=') {
                Some((name, value)) if !name.starts_with('-') => {
                    spec.environment.push((name.to_owned(), value.to_owned()))
                }
                _ => spec.arguments.get_or_insert_default().push(setting),
            }
        }
        spec
    }

    /// etcd and earlier releases ignore the variables that they do not know.
    fn variables(&self, trial: &Trial) -> Vec<String> {
        let mut variables = Vec::new();
        if trial.scenario.profile == Profile::Healing {
            let rate = trial.scenario.rate.max(100);
            variables.extend([
                format!("ETCD_MAX_WALS={MAX_WALS}"),
                // At any rate, a member needs a snapshot after it has missed about five seconds.
                format!("ETCD_SNAPSHOT_COUNT={}", 3 * rate),
                format!("ETCD_SNAPSHOT_CATCHUP_ENTRIES={}", 2 * rate),
                format!("ETCD_AUTO_JOIN={}", self.printed_cluster.is_none()),
                String::from("ETCD_SCRUB_INTERVAL=3s"),
                format!("ETCD_BACKUP_TO={}", backup_url(&self.dir)),
                String::from("ETCD_BACKUP_INTERVAL=1m"),
                String::from("ETCD_BACKUP_KEEP=4m"),
            ]);
        }
        if trial.scenario.profile == Profile::Passwords {
            variables.push(String::from("ETCD_BCRYPT_COST=4"));
        }
        if let Some(library) = trial.paths.faketime.as_ref().filter(|_| trial.steps_clocks()) {
            variables.extend([
                format!("LD_PRELOAD={}", library.display()),
                format!("FAKETIME_TIMESTAMP_FILE={}", self.clock_file().display()),
                String::from("FAKETIME_CACHE_DURATION=1"),
                String::from("FAKETIME_DONT_FAKE_MONOTONIC=1"),
            ]);
        }
        variables
    }
}

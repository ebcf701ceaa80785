//! One host: its volume, and a member under a service manager that restarts it.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use testkit::member::{Member, MemberSpec, Signal};
use testkit::network::address;
use testkit::volume::Volume;

use super::journal::Event;
use super::log::LogReader;
use super::options::Options;
use super::pki;
use crate::damage::METRICS_PORT;
use crate::member::faketime_environment;

pub const VOLUME_BYTES: u64 = 1 << 30;
pub const MAX_WALS: usize = 2;
const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Current,
    Previous,
    Etcd,
}

pub struct Host {
    pub number: u8,
    /// The directory of the whole run.
    dir: PathBuf,
    pub volume: Volume,
    pub release: Release,
    /// Whether the service manager starts the member.
    pub is_enabled: bool,
    /// The `--initial-cluster` that `etcdctl member add` prints. With it, the member starts without `--auto-join`.
    pub printed_cluster: Option<String>,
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

pub fn client_url(host: u8) -> String {
    format!("https://{}:2379", address(host))
}

pub fn peer_url(host: u8) -> String {
    format!("https://{}:2380", address(host))
}

pub fn initial_cluster(hosts: impl IntoIterator<Item = u8>) -> String {
    let entries: Vec<String> = hosts.into_iter().map(|host| format!("m{host}={}", peer_url(host))).collect();
    entries.join(",")
}

pub fn backup_url(dir: &Path) -> String {
    format!("file://{}/backup", dir.display())
}

/// The settings of a member with mTLS on this host, without those that select its cluster.
pub fn member_spec(dir: &Path, host: u8, binaries: &Path, data: &Path) -> MemberSpec {
    let mut arguments = vec![
        format!("--name=m{host}"),
        format!("--data-dir={}", data.display()),
        format!("--listen-client-urls={}", client_url(host)),
        format!("--advertise-client-urls={}", client_url(host)),
        format!("--listen-peer-urls={}", peer_url(host)),
        format!("--initial-advertise-peer-urls={}", peer_url(host)),
    ];
    arguments.extend(pki::flags(&dir.join("pki"), host));
    MemberSpec {
        host: Some(host),
        binary: Some(binaries.join("etcd")),
        arguments: Some(arguments),
        log: data.with_extension("log"),
        ..MemberSpec::on_ports(dir, 2379, 2380)
    }
}

impl Host {
    pub fn open(dir: &Path, number: u8) -> anyhow::Result<Host> {
        let host = Host {
            number,
            dir: dir.to_owned(),
            volume: Volume::open(&dir.join(format!("m{number}")), VOLUME_BYTES)?,
            release: Release::Current,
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

    pub fn data(&self) -> PathBuf {
        self.volume.mount_point.join("data")
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Member::pid)
    }

    fn clock_file(&self) -> PathBuf {
        self.volume.mount_point.with_extension("clock")
    }

    pub fn set_clock(&self, offset_seconds: i64) -> std::io::Result<()> {
        std::fs::write(self.clock_file(), format!("{offset_seconds:+}"))
    }

    /// Does nothing if no process runs.
    pub fn signal(&mut self, signal: Signal) {
        if let Some(process) = &self.process {
            self.is_stopping |= signal == Signal::KILL || signal == Signal::TERM;
            process.signal(signal);
        }
    }

    /// Ends a full disk.
    pub fn free_space(&mut self) -> anyhow::Result<()> {
        self.was_full = true;
        self.volume.free()
    }

    /// Removes the data directory durably. No process may run.
    pub fn erase(&self) -> std::io::Result<()> {
        if self.data().exists() {
            std::fs::remove_dir_all(self.data())?;
        }
        std::fs::File::open(&self.volume.mount_point)?.sync_all()
    }

    /// Does the service manager's work. Returns what has happened since the last call, and to which host.
    pub fn supervise(&mut self, options: &Options, roster: &BTreeSet<u8>, may_start: bool) -> Vec<(u8, Event)> {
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
            self.process = Some(self.spec(options, roster).spawn());
            events.push((self.number, Event::Started));
        }
        events
    }

    fn spec(&self, options: &Options, roster: &BTreeSet<u8>) -> MemberSpec {
        let binaries = match self.release {
            Release::Current => Some(&options.bin),
            Release::Previous => options.previous.as_ref(),
            Release::Etcd => options.etcd.as_ref(),
        };
        let binaries = binaries.expect("the schedule uses only the releases that were given");
        let mut spec = member_spec(&self.dir, self.number, binaries, &self.data());
        spec.log = self.volume.mount_point.with_extension("log");
        spec.fsync_delay = production::FSYNC;
        spec.extra_fsync_ms = Some(self.extra_fsync_ms.clone());
        if let Some(library) = &options.faketime {
            spec.environment.extend(faketime_environment(library, &self.clock_file()));
        }
        let arguments = spec.arguments.get_or_insert_default();
        arguments.extend([
            String::from("--initial-cluster-token=endurance"),
            format!("--listen-metrics-urls=http://{}:{METRICS_PORT}", address(self.number)),
            format!("--max-wals={MAX_WALS}"),
            // At any rate, a member needs a snapshot after it has missed about five seconds.
            format!("--snapshot-count={}", 3 * options.rate.max(100)),
            format!("--snapshot-catchup-entries={}", 2 * options.rate.max(100)),
        ]);
        match &self.printed_cluster {
            Some(cluster) => {
                arguments.push(format!("--initial-cluster={cluster}"));
                arguments.push(String::from("--initial-cluster-state=existing"));
            }
            None => arguments.push(format!("--initial-cluster={}", initial_cluster(roster.iter().copied()))),
        }
        // etcd and earlier releases ignore the variables that they do not know.
        let variables = [
            ("ETCD_AUTO_JOIN", self.printed_cluster.is_none().to_string()),
            ("ETCD_SCRUB_INTERVAL", String::from("3s")),
            ("ETCD_BACKUP_TO", backup_url(&self.dir)),
            ("ETCD_BACKUP_INTERVAL", String::from("1m")),
            ("ETCD_BACKUP_KEEP", String::from("4m")),
        ];
        spec.environment.extend(variables.map(|(name, value)| (name.to_owned(), value)));
        spec
    }
}

//! A member on the simulated network, and the faults of its disk and clock. Every restart uses the same flags.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use client::Client;

use crate::endpoints::{Credentials, Endpoints};
use crate::options::{BinaryKind, Options};
use testkit::certificates::TestCa;
use testkit::member::{MemberSpec, Signal};
use testkit::network::address;
use testkit::sandbox::command;

/// The gofail port of a member that was built with failpoints.
pub const GOFAIL_PORT: u16 = 22381;

/// A member and how to start it.
pub struct Member {
    /// Counts from 1. It is also the last byte of the member's IP address.
    pub number: u8,
    /// For status and leadership requests, with a short timeout and no retries.
    pub control: Client,
    dir: PathBuf,
    spec: MemberSpec,
    process: Option<testkit::member::Member>,
    /// The number of starts, which identifies the current incarnation.
    pub starts: Arc<AtomicU64>,
    has_own_disk: bool,
}

/// The settings that all members of a cluster share.
pub struct ClusterSpec<'a> {
    pub options: &'a Options,
    pub tls: Option<&'a TestCa>,
    pub dir: &'a Path,
    /// If set, each member gets a tmpfs of this size.
    pub disk_bytes: Option<u64>,
    /// Our members get [`crate::damage::flags`].
    pub heals: bool,
}

impl ClusterSpec<'_> {
    fn url(&self, number: u8, port: u16) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:{port}", address(number))
    }

    pub fn endpoints(&self) -> anyhow::Result<Endpoints> {
        let numbers = 1..=self.options.members.len() as u8;
        let urls = numbers
            .map(|number| Ok(self.url(number, 2379).parse()?))
            .collect::<anyhow::Result<_>>()?;
        Ok(Endpoints {
            proxy: None,
            urls,
            tls: self.tls.map(|ca| Credentials::new(ca.client(Some("client")))),
        })
    }

    fn flags(&self, number: u8, data: &Path) -> Vec<String> {
        let numbers = 1..=self.options.members.len() as u8;
        let cluster: Vec<String> = numbers.map(|number| format!("m{number}={}", self.url(number, 2380))).collect();
        let (client, peer) = (self.url(number, 2379), self.url(number, 2380));
        let mut flags = vec![
            format!("--name=m{number}"),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", cluster.join(",")),
            String::from("--initial-cluster-token=faults"),
            String::from("--initial-cluster-state=new"),
            format!("--heartbeat-interval={}", self.options.heartbeat.as_millis()),
            format!("--election-timeout={}", self.options.election.as_millis()),
        ];
        let tls_flags = self.tls.map(|ca| ca.mtls_flags(&format!("m{number}")));
        flags.extend(tls_flags.into_iter().flatten().map(|(name, value)| format!("--{name}={value}")));
        flags.extend(self.options.member_flags.iter().cloned());
        flags
    }

    /// A member, not yet started.
    pub fn member(&self, number: u8, kind: BinaryKind) -> anyhow::Result<Member> {
        let dir = self.dir.join(format!("m{number}"));
        std::fs::create_dir_all(&dir)?;
        if let Some(bytes) = self.disk_bytes {
            command(
                "mount",
                &["-t", "tmpfs", "-o", &format!("size={bytes}"), "none", &dir.display().to_string()],
            )?;
        }
        let mut spec = MemberSpec::on_ports(&dir, 2379, 2380);
        spec.host = Some(number);
        spec.binary = Some(self.options.binary(kind)?.clone());
        let healing = crate::damage::flags(number)
            .into_iter()
            .filter(|_| self.heals && kind == BinaryKind::Ours);
        spec.arguments = Some(self.flags(number, &spec.data).into_iter().chain(healing).collect());
        // The log is outside the member's directory, whose disk may be full.
        spec.log = dir.with_extension("log");
        if self.options.is_production {
            spec.fsync_delay = production::FSYNC;
        }
        if kind == BinaryKind::Ours && self.options.has_failpoints {
            let endpoint = format!("{}:{GOFAIL_PORT}", address(number));
            spec.environment.push((String::from("GOFAIL_HTTP"), endpoint));
        }
        if let (BinaryKind::Ours, Some(library)) = (kind, &self.options.faketime) {
            std::fs::write(clock_file(&dir), "+0")?;
            spec.environment.extend(faketime_environment(library, &clock_file(&dir)));
        }
        Ok(Member {
            number,
            control: self.endpoints()?.client(usize::from(number) - 1, Duration::from_secs(2)),
            dir,
            spec,
            process: None,
            starts: Arc::default(),
            has_own_disk: self.disk_bytes.is_some(),
        })
    }
}

/// The variables with which libfaketime adds the seconds in `offset_file` to a process's wall clock.
pub fn faketime_environment(library: &Path, offset_file: &Path) -> [(String, String); 4] {
    let variables = [
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", offset_file.display().to_string()),
        ("FAKETIME_CACHE_DURATION", String::from("1")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", String::from("1")),
    ];
    variables.map(|(name, value)| (name.to_owned(), value))
}

fn clock_file(dir: &Path) -> PathBuf {
    dir.join("clock")
}

impl Member {
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "m{} is already running", self.number);
        self.starts.fetch_add(1, Ordering::Relaxed);
        self.process = Some(self.spec.spawn());
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let process = self.process.as_ref().with_context(|| format!("m{} is not running", self.number))?;
        process.signal(signal);
        Ok(())
    }

    /// Reaps the process if it has exited, and returns its exit status once.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.exit_status()?;
        self.process = None;
        Some(status)
    }

    pub fn data(&self) -> &Path {
        &self.spec.data
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Waits for the process to exit, without signalling it.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.try_wait() {
                return Ok(status);
            }
            if started.elapsed() > timeout {
                bail!("m{} is still running after {timeout:?}\n{}", self.number, self.log_tail());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        let text = std::fs::read(&self.spec.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }

    /// Fills its disk to the last byte.
    pub fn fill_disk(&self) -> anyhow::Result<()> {
        use std::io::Write;
        let mut ballast = File::create(self.dir.join("ballast"))?;
        for chunk_bytes in [1 << 20, 1 << 12, 1] {
            while ballast.write_all(&vec![0xff; chunk_bytes]).is_ok() {}
        }
        Ok(())
    }

    pub fn free_disk(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.dir.join("ballast"))?)
    }

    /// Sets the offset of the member's wall clock from the real time, through libfaketime.
    pub fn set_clock(&self, seconds: i64) -> anyhow::Result<()> {
        Ok(std::fs::write(clock_file(&self.dir), format!("{seconds:+}"))?)
    }

    /// Sets a failpoint, or clears it if there are no terms.
    pub fn set_failpoint(&self, name: &str, terms: Option<&str>) -> anyhow::Result<()> {
        let (method, body) = terms.map_or(("DELETE", ""), |terms| ("PUT", terms));
        let endpoint = format!("{}:{GOFAIL_PORT}", address(self.number));
        testkit::requests::try_gofail(&endpoint, method, &format!("/{name}"), body)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process must be killed before its disk can be unmounted.
        self.process = None;
        if self.has_own_disk {
            let _ = command("umount", &[&self.dir.display().to_string()]);
        }
    }
}

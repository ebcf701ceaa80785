//! A member process in its own network namespace. Every restart uses the same flags.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use client::Client;
use rustix::process::{Pid, Signal, kill_process};

use crate::endpoints::Endpoints;
use crate::options::{BinaryKind, Options};
use testkit::certificates::TestCa;
use testkit::network::{address, namespace};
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
    binary: PathBuf,
    flags: Vec<String>,
    variables: Vec<(&'static str, String)>,
    child: Option<Child>,
    /// The number of starts, which identifies the current incarnation.
    pub starts: Arc<AtomicU64>,
    has_own_disk: bool,
    fsync_delay: Duration,
}

/// The settings that all members of a cluster share.
pub struct ClusterSpec<'a> {
    pub options: &'a Options,
    pub tls: Option<&'a TestCa>,
    pub dir: &'a Path,
    /// If set, each member gets a tmpfs of this size.
    pub disk_bytes: Option<u64>,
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
            urls,
            tls: self.tls.map(|ca| ca.client(Some("client"))),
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
        let mut variables = Vec::new();
        if kind == BinaryKind::Ours && self.options.has_failpoints {
            variables.push(("GOFAIL_HTTP", format!("{}:{GOFAIL_PORT}", address(number))));
        }
        if let (BinaryKind::Ours, Some(library)) = (kind, &self.options.faketime) {
            std::fs::write(clock_file(&dir), "+0")?;
            variables.push(("LD_PRELOAD", library.display().to_string()));
            variables.push(("FAKETIME_TIMESTAMP_FILE", clock_file(&dir).display().to_string()));
            variables.push(("FAKETIME_CACHE_DURATION", String::from("1")));
            variables.push(("FAKETIME_DONT_FAKE_MONOTONIC", String::from("1")));
        }
        Ok(Member {
            number,
            control: self.endpoints()?.client(usize::from(number) - 1, Duration::from_secs(2)),
            binary: self.options.binary(kind)?.clone(),
            flags: self.flags(number, &dir.join("data")),
            dir,
            variables,
            fsync_delay: if self.options.is_production {
                production::FSYNC
            } else {
                Duration::ZERO
            },
            child: None,
            starts: Arc::default(),
            has_own_disk: self.disk_bytes.is_some(),
        })
    }
}

fn clock_file(dir: &Path) -> PathBuf {
    dir.join("clock")
}

impl Member {
    pub fn start(&mut self) -> anyhow::Result<()> {
        assert!(self.child.is_none(), "m{} is already running", self.number);
        self.starts.fetch_add(1, Ordering::Relaxed);
        // The log is outside the member's directory, whose disk may be full.
        let log = File::options().create(true).append(true).open(self.dir.with_extension("log"))?;
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &namespace(self.number)])
            .arg(&self.binary)
            .args(&self.flags)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = testkit::slow_fsync::spawn(&mut command, self.fsync_delay)
            .with_context(|| format!("failed to start m{}", self.number))?;
        self.child = Some(child);
        Ok(())
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().with_context(|| format!("m{} is not running", self.number))?;
        let pid = i32::try_from(child.id())
            .ok()
            .and_then(Pid::from_raw)
            .context("invalid process ID")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Reaps the process if it has exited, and returns its exit status once.
    pub fn try_wait(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Waits for the process to exit, without signalling it.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> anyhow::Result<ExitStatus> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if started.elapsed() > timeout {
                bail!("m{} is still running after {timeout:?}\n{}", self.number, self.log_tail());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sends SIGKILL if the process is running or paused, and reaps it.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        let text = std::fs::read(self.dir.with_extension("log")).unwrap_or_default();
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
        let _ = self.kill();
        if self.has_own_disk {
            let _ = command("umount", &[&self.dir.display().to_string()]);
        }
    }
}

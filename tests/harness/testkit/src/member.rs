//! Runs a member as a child process, on free loopback ports or on a host of the simulated network.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub use rustix::process::Signal;
use rustix::process::{Pid, WaitOptions, kill_process, waitpid};

use crate::network::{address, namespace};
use crate::ports::free_port;
use crate::requests::is_healthy;

/// The path of the server with failpoints. Cargo provides it only to the tests of its package, `crates/server`.
pub fn etcd_binary() -> PathBuf {
    // A shell would drop the variable of this binary itself, because its name has a hyphen.
    let etcd = std::env::var_os("CARGO_BIN_EXE_etcd").expect("run this test through cargo");
    PathBuf::from(etcd).with_file_name("etcd-failpoints")
}

/// Creates a backup's directory, as an operator must, and returns its URL.
pub fn backup_target(dir: &Path) -> String {
    std::fs::create_dir_all(dir).expect("a directory");
    format!("file://{}", dir.display())
}

/// The variables that a tool under test inherits. Others, such as a proxy's, would change what it does.
pub fn shared_variables() -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os().filter(|(name, _)| {
        name == "PATH" || name == "LLVM_PROFILE_FILE" || name.as_encoded_bytes().starts_with(b"QUORATE_")
    })
}

/// A running member, killed on drop.
pub struct Member {
    child: Child,
    pub endpoint: String,
    log: PathBuf,
}

/// The configuration of a member process. Its ports stay the same across restarts.
pub struct MemberSpec {
    pub data: PathBuf,
    pub client_port: u16,
    pub peer_port: u16,
    /// `http` or `https`.
    pub client_scheme: &'static str,
    /// Flags added to the default single-member arguments. Ignored if `arguments` is set.
    pub extra: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The complete command line, instead of the default single-member arguments.
    pub arguments: Option<Vec<String>>,
    /// The file to which the member's stderr is appended.
    pub log: PathBuf,
    /// A shell command that runs before the binary is executed, such as `ulimit`.
    pub shell: Option<String>,
    /// The default is [`etcd_binary`].
    pub binary: Option<PathBuf>,
    /// The host of a [`crate::network::Network`] on which the member runs. That needs `arguments`.
    pub host: Option<u8>,
    pub fsync_delay: Duration,
    /// A further delay of each fsync, in milliseconds, which may change while the member runs.
    pub extra_fsync_ms: Option<Arc<AtomicU64>>,
}

impl MemberSpec {
    pub fn new(dir: &Path) -> MemberSpec {
        MemberSpec::on_ports(dir, free_port(), free_port())
    }

    /// Later starts without data follow etcd's rules: they found a cluster among any quorum, and exit instead of waiting.
    pub fn bootstrap_as_etcd(&mut self) {
        let flags = self.arguments.as_mut().unwrap_or(&mut self.extra);
        flags.push("--strict-bootstrap=false".to_owned());
    }

    pub fn on_ports(dir: &Path, client_port: u16, peer_port: u16) -> MemberSpec {
        MemberSpec {
            data: dir.join("data"),
            client_port,
            peer_port,
            client_scheme: "http",
            extra: Vec::new(),
            environment: Vec::new(),
            arguments: None,
            log: dir.join("data.log"),
            shell: None,
            binary: None,
            host: None,
            fsync_delay: Duration::ZERO,
            extra_fsync_ms: None,
        }
    }

    pub fn with(mut self, flags: &[&str]) -> MemberSpec {
        self.extra.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    fn arguments(&self) -> Vec<String> {
        if let Some(arguments) = &self.arguments {
            return arguments.clone();
        }
        let client = format!("{}://127.0.0.1:{}", self.client_scheme, self.client_port);
        let peer = format!("http://127.0.0.1:{}", self.peer_port);
        let mut all = vec![
            format!("--data-dir={}", self.data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=default={peer}"),
        ];
        all.extend(self.extra.iter().cloned());
        all
    }

    /// Starts the process without waiting for anything.
    pub fn spawn(&self) -> Member {
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("the log file opens");
        let mut words: Vec<OsString> = Vec::new();
        if let Some(host) = self.host {
            // `ip netns exec` would also copy the mounts, and so keep the other members' volumes mounted.
            words.extend(["nsenter", &format!("--net=/run/netns/{}", namespace(host))].map(OsString::from));
        }
        if let Some(shell) = &self.shell {
            words.extend(["sh", "-c", &format!("{shell}; exec \"$0\" \"$@\"")].map(OsString::from));
        }
        words.push(self.binary.clone().unwrap_or_else(etcd_binary).into());
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .args(self.arguments())
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(file);
        let fixed = self.fsync_delay;
        let child = match self.extra_fsync_ms.clone() {
            Some(extra) => {
                let delay = move || fixed + Duration::from_millis(extra.load(Ordering::Relaxed));
                crate::slow_fsync::spawn_with(&mut command, delay)
            }
            None => crate::slow_fsync::spawn(&mut command, fixed),
        };
        Member {
            child: child.expect("etcd starts"),
            endpoint: format!("{}:{}", self.host.map_or(Ipv4Addr::LOCALHOST, address), self.client_port),
            log: self.log.clone(),
        }
    }

    /// Starts the process, and waits until `/health` succeeds.
    pub fn start(&self) -> Member {
        let mut member = self.spawn();
        let started = Instant::now();
        while !is_healthy(&member.endpoint) {
            if let Some(status) = member.exit_status() {
                panic!("etcd exited with {status} before it became healthy:\n{}", member.log_text());
            }
            assert!(
                started.elapsed() < Duration::from_secs(60),
                "etcd did not become healthy within a minute:\n{}",
                member.log_text()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
        member
    }
}

impl Member {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// Returns once every thread has stopped. The signal alone lets them run for a moment longer.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED).expect("the process is a child");
    }

    /// Waits until the threads that write the log are idle: a response can overtake the line logged before it.
    pub fn await_log(&self) {
        let is_writing = |task: std::fs::DirEntry| {
            let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.contains("(log-output) R") || stat.contains("(log-output) D")
        };
        let tasks = || {
            std::fs::read_dir(format!("/proc/{}/task", self.pid()))
                .into_iter()
                .flatten()
                .flatten()
        };
        let started = Instant::now();
        while tasks().any(is_writing) && started.elapsed() < Duration::from_secs(5) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn log_text(&self) -> String {
        self.await_log();
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(mut self) {
        self.child.kill().expect("the child can be killed");
        self.child.wait().expect("the child exits");
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn terminate(mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.child.wait().expect("the child exits")
    }

    /// Returns `None` while the process is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the child's status is readable")
    }

    pub fn is_running(&mut self) -> bool {
        self.exit_status().is_none()
    }

    /// Waits for the process to exit without being signalled. Panics after `timeout`.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> ExitStatus {
        let started = Instant::now();
        loop {
            if let Some(status) = self.exit_status() {
                return status;
            }
            assert!(started.elapsed() < timeout, "etcd is still running:\n{}", self.log_text());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.await_log();
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

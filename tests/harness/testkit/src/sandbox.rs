//! Isolates a run, so that it leaves no process, network or mount behind.
//!
//! The harness re-executes itself as PID 1 of new network, mount and PID namespaces. However it exits, the kernel then
//! kills every process in them and removes their networks and mounts. Only the data directory remains, which the outer
//! process removes unless `--keep` is given.

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};

/// Set for the inner process, to its working directory.
const INSIDE: &str = "QUORATE_FAULTS_FOLDER";

/// The working directory, if this is the inner process.
pub fn work_dir() -> Option<std::path::PathBuf> {
    std::env::var_os(INSIDE).map(Into::into)
}

/// Re-executes this program in the sandbox with the same arguments, and returns its exit code.
pub async fn run(keep: Option<&Path>) -> anyhow::Result<ExitCode> {
    if !rustix::process::geteuid().is_root() {
        bail!("the fault tests create network namespaces and TUN devices: run them as root");
    }
    if !Path::new("/dev/net/tun").exists() {
        bail!("the fault tests need TUN devices, but /dev/net/tun does not exist");
    }
    let temporary = tempfile::Builder::new().prefix("quorate-faults-").tempdir()?;
    let dir = keep.unwrap_or(temporary.path());
    std::fs::create_dir_all(dir)?;
    // setpriv kills unshare if this process dies, even by SIGKILL. unshare then kills its child.
    let mut child = Command::new("setpriv")
        .args([
            "--pdeathsig",
            "KILL",
            "--",
            "unshare",
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child=KILL",
            "--mount-proc",
            "--",
        ])
        .arg(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, dir)
        .stdin(Stdio::null())
        .spawn()
        .context("failed to start the sandbox, which needs setpriv and unshare (util-linux)")?;
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut poll = tokio::time::interval(Duration::from_millis(50));
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)));
        }
        tokio::select! {
            _ = poll.tick() => {}
            _ = interrupt.recv() => child.kill()?,
            _ = terminate.recv() => child.kill()?,
        }
    }
}

/// Mounts a private /run, where `ip netns` keeps named namespaces, and brings up the loopback interface.
pub fn prepare() -> anyhow::Result<()> {
    command("mount", &["-t", "tmpfs", "none", "/run"])?;
    command("ip", &["link", "set", "lo", "up"])
}

/// Runs a command that must succeed.
pub fn command(name: &str, arguments: &[&str]) -> anyhow::Result<()> {
    output(name, arguments).map(drop)
}

/// Runs a command that must succeed, and returns its standard output.
pub fn output(name: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(name)
        .args(arguments)
        .output()
        .with_context(|| format!("failed to run {name}"))?;
    if !output.status.success() {
        bail!("{name} {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

//! The commands that `lock` and `watch` run.
//!
//! A command stays in this program's process group. So it keeps the terminal, and a signal to the group reaches both. To
//! end only the command's part of the group, its processes are found by their ancestry, and orphans by their environment.

use std::collections::{HashMap, HashSet};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use compat::errno;
use compat::strconv::quote;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tokio::time::{Instant, sleep};

use crate::exit::ERROR;

/// The exit status when a signal has killed the child process, as in Go.
const SIGNALLED: i32 = 255;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Go's error text, and the exit status.
pub(crate) type Failure = (String, i32);

pub(crate) struct Process {
    pid: Pid,
}

impl Process {
    /// Its stdin is null, because ours belongs to the caller, such as a shell loop that reads a list.
    pub(crate) fn start(mut command: Command) -> Result<Process, Failure> {
        let name = command.get_program().to_string_lossy().into_owned();
        match command.stdin(Stdio::null()).spawn() {
            Ok(child) => Ok(Process {
                pid: Pid::from_child(&child),
            }),
            // Only a name without a slash is looked up.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && !name.contains('/') => {
                Err((format!("exec: {}: executable file not found in $PATH", quote(&name)), ERROR))
            }
            Err(error) => Err((format!("fork/exec {name}: {}", errno::reason(&error)), ERROR)),
        }
    }

    /// Does not block the runtime, so lease renewals and streams continue.
    pub(crate) async fn wait(&self) -> Result<(), Failure> {
        let pid = self.pid;
        let reap = move || loop {
            match waitpid(Some(pid), WaitOptions::empty()) {
                Ok(Some((_, status))) => return Ok(ExitStatus::from_raw(status.as_raw())),
                Ok(None) | Err(Errno::INTR) => {}
                Err(error) => return Err(std::io::Error::from(error)),
            }
        };
        let status = tokio::task::spawn_blocking(reap).await.unwrap_or_else(|error| Err(error.into()));
        let status = status.map_err(|error| (error.to_string(), ERROR))?;
        match (status.code(), status.signal()) {
            (Some(0), _) => Ok(()),
            (Some(code), _) => Err((format!("exit status {code}"), code)),
            (None, signal) => Err((errno::signalled(signal.unwrap_or_default()), SIGNALLED)),
        }
    }

    /// Sends SIGTERM to the command and all that it has started, and SIGKILL to those that outlast `grace`. Returns false
    /// if one still runs, because it is another user's. Only the command has got `mark`, a `NAME=VALUE` of its environment.
    pub(crate) async fn end(&self, mark: &str, grace: Duration) -> bool {
        let (deadline, mut family) = (Instant::now() + grace, HashSet::from([self.pid]));
        // Counts the processes that got the signal, and those that may not get it.
        let mut send = |signal| {
            let results = update(&mut family, mark).into_iter().map(|pid| kill_process(pid, signal));
            let (sent, failed): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
            (sent.len(), failed.contains(&Err(Errno::PERM)))
        };
        send(Signal::TERM);
        while send(Signal::CONT).0 > 0 && Instant::now() < deadline {
            sleep(POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now()))).await;
        }
        // A process can start another between the listing and its signal. One that waits for a disk may take long.
        while send(Signal::KILL).0 > 0 && Instant::now() < deadline + grace {
            sleep(POLL_INTERVAL).await;
        }
        !send(Signal::KILL).1
    }
}

/// Adds the processes with `mark` and all descendants, and removes those that have exited. Returns them with parents
/// first: a script whose child is signalled before it would go on to its next command.
fn update(family: &mut HashSet<Pid>, mark: &str) -> Vec<Pid> {
    // Where /proc is empty, or has the numbers of another PID namespace, only the command itself is known.
    let is_ours = std::fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == &*std::process::id().to_string());
    let (true, Ok(entries)) = (is_ours, std::fs::read_dir("/proc")) else {
        return family.iter().copied().collect();
    };
    let mut parents = HashMap::new();
    for entry in entries.flatten() {
        let read = |name| std::fs::read(entry.path().join(name)).unwrap_or_default();
        let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
        let Some((pid, parent)) = pid.and_then(|pid| Some((pid, parent_if_alive(&read("stat"))?))) else {
            continue;
        };
        parents.insert(pid, Pid::from_raw(parent));
        if read("environ").split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes()) {
            family.insert(pid);
        }
    }
    // The listing is not atomic, so a reused ID could close a cycle.
    let lineage = |pid| std::iter::successors(Some(pid), |pid| *parents.get(pid)?).take(parents.len());
    let mut alive: Vec<Pid> = parents.keys().copied().collect();
    alive.retain(|pid| lineage(*pid).any(|it| family.contains(&it)));
    alive.sort_by_cached_key(|pid| lineage(*pid).count());
    *family = alive.iter().copied().collect();
    alive
}

/// Takes the content of `/proc/PID/stat`, where the name before these fields can have any byte.
fn parent_if_alive(stat: &[u8]) -> Option<i32> {
    let mut fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace();
    let (state, parent, threads) = (fields.next()?, fields.next()?, fields.nth(15)?);
    // The state is that of the first thread.
    parent.parse().ok().filter(|_| state != "Z" || threads != "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_lives_until_its_last_thread_has_exited() {
        let stat = |threads| format!("9 (a) b) Z 7 9 9 0 -1 4194304 90 0 0 0 0 0 0 0 20 0 {threads} 0 5512 0");
        assert_eq!([1, 2].map(|threads| parent_if_alive(stat(threads).as_bytes())), [None, Some(7)]);
    }

    #[test]
    fn parents_are_signalled_before_their_children() {
        use std::io::BufRead as _;

        let script = r#"echo $$; if [ "$1" -lt 12 ]; then sh -c "$0" "$0" $(($1 + 1)); else read -r _; fi; exit 0"#;
        let mut command = Command::new("sh");
        command
            .args(["-c", script, script, "1"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let lines = std::io::BufReader::new(shell.stdout.take().unwrap()).lines();
        let chain: Vec<_> = lines
            .take(12)
            .filter_map(|line| Pid::from_raw(line.unwrap().parse().unwrap()))
            .collect();
        assert_eq!(update(&mut HashSet::from([Pid::from_child(&shell)]), "UNSET="), chain);
        shell.wait().unwrap();
    }

    #[test]
    fn a_missing_command_with_a_slash_does_not_blame_the_search_path() {
        let (message, _) = Process::start(Command::new("/absent/command")).err().unwrap();
        assert_eq!(message, "fork/exec /absent/command: no such file or directory");
    }
}

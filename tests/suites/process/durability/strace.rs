//! Records a program's system calls with strace, and checks the rules that make its files survive a power loss.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use testkit::member::{Member, MemberSpec, etcd_binary};
use testkit::wait::{ensure, until};

const CALLS: &str = "--trace=/^(p?write|send|copy_file_range|fsync|fdatasync|fadvise64|rename|mkdir)";
/// A member does not need these files after a power loss, so it does not sync them.
const DISPOSABLE: [&str; 4] = ["checksums", "checksums.tmp", "clean-stop", "unsynced"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Write,
    Sync,
    /// Drops a file from the page cache.
    Evict,
    Rename,
    CreateDir,
    /// A write to a socket.
    Send,
}

/// A system call that succeeded.
#[derive(Debug)]
pub(crate) struct Call {
    pub kind: Kind,
    /// For a rename, the new path.
    pub path: PathBuf,
    pub text: String,
    pub thread: String,
    /// The lines of the trace in which the call began and returned.
    began: usize,
    returned: usize,
}

impl Call {
    fn parse(thread: &str, text: String, began: usize, returned: usize) -> Option<Call> {
        let (name, _) = text.split_once('(')?;
        let (_, result) = text.rsplit_once(" = ")?;
        if result.starts_with(['-', '?']) {
            return None;
        }
        let descriptor = |number: usize| text.split(['<', '>']).nth(2 * number + 1);
        let string = |number: usize| text.split('"').nth(2 * number + 1);
        let (kind, path) = match name {
            "fsync" | "fdatasync" => (Kind::Sync, descriptor(0)?),
            "fadvise64" => (Kind::Evict, descriptor(0)?),
            "rename" | "renameat" | "renameat2" => (Kind::Rename, string(1)?),
            "mkdir" | "mkdirat" => (Kind::CreateDir, string(0)?),
            "copy_file_range" => (Kind::Write, descriptor(1)?),
            _ if descriptor(0)?.starts_with("socket:") => (Kind::Send, ""),
            // Diagnostic output, and wakeups of other threads.
            _ if text.starts_with("write(2<") || !descriptor(0)?.starts_with('/') => return None,
            _ => (Kind::Write, descriptor(0)?),
        };
        let (path, thread) = (PathBuf::from(path), thread.to_owned());
        Some(Call {
            kind,
            path,
            text,
            thread,
            began,
            returned,
        })
    }

    fn name(&self) -> &str {
        self.path.file_name().unwrap_or_default().to_str().unwrap()
    }

    fn is(&self, kind: Kind, path: &Path) -> bool {
        self.kind == kind && self.path == path
    }

    pub(crate) fn precedes(&self, other: &Call) -> bool {
        self.returned < other.began
    }

    /// Whether it writes one of bbolt's meta pages, which have this magic number.
    pub(crate) fn is_commit(&self) -> bool {
        self.text.starts_with("pwrite") && self.text.contains(r"\355\332\f\355")
    }
}

/// The calls of one process, in the order in which they returned.
pub(crate) struct Trace(Vec<Call>);

impl Trace {
    /// Reads the trace, and asserts the rules.
    fn checked(path: &Path) -> Trace {
        let text = std::fs::read_to_string(path).unwrap();
        let (mut calls, mut unfinished) = (Vec::new(), HashMap::new());
        for (number, line) in text.lines().enumerate() {
            let (thread, rest) = line.split_once(' ').unwrap();
            let rest = rest.trim_start();
            if let Some(start) = rest.strip_suffix(" <unfinished ...>") {
                unfinished.insert(thread, (number, start));
            } else if let Some((_, end)) = rest.split_once(" resumed>") {
                let (began, start) = unfinished[thread];
                calls.extend(Call::parse(thread, format!("{start}{end}"), began, number));
            } else {
                calls.extend(Call::parse(thread, rest.to_owned(), number, number));
            }
        }
        let trace = Trace(calls);
        // The exit may interrupt background work that begins during the shutdown.
        let shutdown = text.lines().take_while(|line| !line.contains("--- SIGTERM")).count();
        let running = trace.0.iter().take_while(|call| call.returned < shutdown);
        for call in running.filter(|call| !DISPOSABLE.contains(&call.name())) {
            trace.check(call);
        }
        trace
    }

    fn check(&self, call: &Call) {
        let later = || self.0.iter().filter(|other| call.precedes(other));
        let syncs_parent = |other: &Call| other.is(Kind::Sync, call.path.parent().unwrap());
        match call.kind {
            Kind::Rename => {
                let from = Path::new(call.text.split('"').nth(1).unwrap());
                self.assert_synced_before(from, call);
                // The thread syncs both directories before it does anything else, unless it removes the old one.
                for dir in [from, call.path.as_path()].into_iter().filter_map(Path::parent) {
                    let is_removed = call.path.parent() != Some(dir) && !dir.exists();
                    let next = later().filter(|other| other.thread == call.thread);
                    let is_synced = next.take_while(|other| other.kind == Kind::Sync).any(|sync| sync.path == dir);
                    assert!(is_synced || is_removed, "{dir:?} is not synced after {call:?}");
                }
            }
            Kind::CreateDir => assert!(later().any(syncs_parent), "the parent is not synced after {call:?}"),
            Kind::Write if call.is_commit() && call.name() == "db" => {
                self.assert_synced_before(&call.path, call);
                let next = later().find(|other| other.path == call.path);
                assert!(next.is_some_and(|next| next.kind == Kind::Sync), "no sync directly after {call:?}");
            }
            // The rule for renames covers the temporary files.
            Kind::Write
                if call.name().ends_with(".wal")
                    || call.name().ends_with(".snap")
                    || call.name().ends_with(".broken") =>
            {
                assert!(later().any(|other| other.is(Kind::Sync, &call.path)), "no sync after {call:?}");
            }
            _ => {}
        }
    }

    /// Asserts that all earlier writes to `file` are durable when `call` begins.
    fn assert_synced_before(&self, file: &Path, call: &Call) {
        if let Some(write) = self.0.iter().rfind(|other| other.is(Kind::Write, file) && other.precedes(call)) {
            self.assert_synced_between(file, write, call);
        }
    }

    pub(crate) fn assert_synced_between(&self, path: &Path, first: &Call, second: &Call) {
        let is_between = |sync: &Call| sync.is(Kind::Sync, path) && first.precedes(sync) && sync.precedes(second);
        assert!(
            self.0.iter().any(is_between),
            "{path:?} is not synced between {first:?} and {second:?}"
        );
    }

    /// The calls whose line contains `text`. In a line, a descriptor's path ends with `>`, and any other with `"`.
    pub(crate) fn all(&self, kind: Kind, text: &str) -> Vec<&Call> {
        self.0.iter().filter(|call| call.kind == kind && call.text.contains(text)).collect()
    }

    /// Returns the first such call. A test thereby shows that the rules had something to check.
    pub(crate) fn expect(&self, kind: Kind, text: &str) -> &Call {
        self.all(kind, text)
            .first()
            .copied()
            .unwrap_or_else(|| panic!("the trace has no {kind:?} with {text}"))
    }
}

fn trace_path(spec: &MemberSpec) -> PathBuf {
    spec.log.with_extension("trace")
}

fn run_under_strace(spec: &mut MemberSpec, options: &str) {
    // With -D, the member stays the test's child, and receives its signals.
    let output = trace_path(spec);
    spec.shell = Some(format!(
        r#"exec strace -D -f --seccomp-bpf -o '{}' {options} "$0" "$@""#,
        output.display()
    ));
}

/// Traces the member from its next start until [`stop`].
pub(crate) fn record(spec: &mut MemberSpec) {
    run_under_strace(spec, &format!("-y -s 600 '{CALLS}'"));
}

/// From the member's next start, these calls fail with EIO for `path`.
pub(crate) fn inject_error(spec: &mut MemberSpec, calls: &str, path: &Path) {
    run_under_strace(
        spec,
        &format!("-P '{}' '--trace={calls}' '--inject={calls}:error=EIO'", path.display()),
    );
}

/// Stops a traced member, and asserts the rules.
pub(crate) async fn stop(spec: &MemberSpec, member: Member) -> Trace {
    let process = format!("{} ", member.pid());
    member.terminate();
    let is_complete = async || {
        let text = std::fs::read_to_string(trace_path(spec)).unwrap();
        let is_exit = |line: &str| line.starts_with(&process) && line.ends_with("+++");
        ensure(text.lines().any(is_exit), "strace has not recorded the exit")
    };
    until(is_complete, String::new).await;
    Trace::checked(&trace_path(spec))
}

/// Runs an `etcdctl` or `etcdutl` command, in which `$DIR` stands for `dir`, and asserts the rules. `options` are for
/// strace.
pub(crate) fn try_run(dir: &Path, command: &str, options: &[&str]) -> (Output, Trace) {
    let mut words = command.split(' ').map(|word| word.replace("$DIR", dir.to_str().unwrap()));
    let binary = etcd_binary().with_file_name(words.next().unwrap());
    assert!(binary.exists(), "{binary:?} is missing: build it in the same profile as the tests");
    let path = dir.join("tool.trace");
    let mut strace = Command::new("strace");
    strace
        .args(["-f", "--seccomp-bpf", "-y", CALLS, "-o"])
        .arg(&path)
        .args(options)
        .arg(binary)
        .args(words);
    (strace.output().expect("strace is installed"), Trace::checked(&path))
}

/// Like [`try_run`], for a command that must succeed.
pub(crate) fn run(dir: &Path, command: &str) -> Trace {
    let (output, trace) = try_run(dir, command, &[]);
    assert!(output.status.success(), "{command}: {output:?}");
    trace
}

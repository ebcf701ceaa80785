//! Formats OS errors as Go does: in lower case, without the error number.

use std::io;
use std::path::Path;

/// Formats the error as `syscall.Errno` does: `no such file or directory`.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    match letters.next() {
        Some(first) => first.to_lowercase().chain(letters).collect(),
        None => String::new(),
    }
}

/// Formats the error as `*fs.PathError` does: `open d/x: no such file or directory`.
pub fn at_path(operation: &str, path: &Path, error: &io::Error) -> String {
    format!("{operation} {}: {}", path.display(), reason(error))
}

/// Formats a bind failure as `*net.OpError` does: `listen tcp 127.0.0.1:2379: bind: address already in use`.
pub fn listen(network: &str, address: &str, error: &io::Error) -> String {
    format!("listen {network} {address}: bind: {}", reason(error))
}

/// Describes the signal that terminated a process, as `*os.ProcessState` does: `signal: killed`.
pub fn signalled(number: i32) -> String {
    let names = [
        "hangup",
        "interrupt",
        "quit",
        "illegal instruction",
        "trace/breakpoint trap",
        "aborted",
        "bus error",
        "floating point exception",
        "killed",
        "user defined signal 1",
        "segmentation fault",
        "user defined signal 2",
        "broken pipe",
        "alarm clock",
        "terminated",
        "stack fault",
        "child exited",
        "continued",
        "stopped (signal)",
        "stopped",
        "stopped (tty input)",
        "stopped (tty output)",
        "urgent I/O condition",
        "CPU time limit exceeded",
        "file size limit exceeded",
        "virtual timer expired",
        "profiling timer expired",
        "window changed",
        "I/O possible",
        "power failure",
        "bad system call",
    ];
    let name = usize::try_from(number - 1).ok().and_then(|at| names.get(at));
    name.map_or_else(|| format!("signal: signal {number}"), |name| format!("signal: {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_as_go() {
        let missing = std::fs::File::open("no/such").unwrap_err();
        assert_eq!(
            at_path("open", Path::new("no/such"), &missing),
            "open no/such: no such file or directory"
        );
        let busy = io::Error::from_raw_os_error(98);
        assert_eq!(
            listen("tcp", "127.0.0.1:1", &busy),
            "listen tcp 127.0.0.1:1: bind: address already in use"
        );
        assert_eq!(reason(&io::Error::other("own words")), "own words");
        assert_eq!(
            [9, 13, 34].map(signalled),
            ["signal: killed", "signal: broken pipe", "signal: signal 34"]
        );
    }
}

//! The process's limits and failpoints, and its notifications to systemd.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::sizing::{file_limit, reserved_files};

/// The reserved file descriptors that peer connections may use when clients have taken all others.
pub const FILES_FOR_PEERS: u64 = 50;
/// The reserved file descriptors for connections to the metrics listeners, which use no others.
pub const FILES_FOR_METRICS: u64 = 32;

const MAX_STATUS_CHARS: usize = 1000;

/// Sends `READY=1` to systemd, and clears the status. Returns `Ok(false)` if `NOTIFY_SOCKET` is unset or empty.
///
/// # Errors
/// The socket cannot be written to.
pub fn notify_ready() -> io::Result<bool> {
    notify_manager(b"READY=1\nSTATUS=\n")
}

/// Asks systemd to wait at least this much longer for the startup, and to show `status`. Returns as [`notify_ready`].
///
/// # Errors
/// As [`notify_ready`].
pub fn extend_start_timeout(time: std::time::Duration, status: &str) -> io::Result<bool> {
    // A peer's text must not add an assignment, nor exceed what systemd reads of a message.
    let status: String = status.chars().filter(|it| !it.is_control()).take(MAX_STATUS_CHARS).collect();
    notify_manager(format!("EXTEND_TIMEOUT_USEC={}\nSTATUS={status}\n", time.as_micros()).as_bytes())
}

fn notify_manager(message: &[u8]) -> io::Result<bool> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return Ok(false);
    };
    notify(socket.as_encoded_bytes(), message)?;
    Ok(true)
}

/// Sends one datagram. A name that begins with `@` is in Linux's abstract socket namespace.
fn notify(socket: &[u8], message: &[u8]) -> io::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}

/// Until this is set, a development build does not pay for the change of threads in [`failpoint`].
static MAY_BE_ARMED: AtomicBool = AtomicBool::new(false);

/// Arms the failpoints in `GOFAIL_FAILPOINTS`, and serves gofail's HTTP API at `GOFAIL_HTTP`. It does nothing in builds
/// without failpoints. Call it before anything that has a failpoint.
///
/// # Errors
/// gofail's error message. The process should then exit.
pub fn arm_failpoints() -> Result<(), String> {
    #[cfg(any(debug_assertions, feature = "failpoints"))]
    {
        MAY_BE_ARMED.store(true, Ordering::Relaxed);
        world::fail::arm_from_env().map_err(|error| error.to_string())?;
        compat::gofail::serve_from_env().map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Evaluates a failpoint from async code. It runs on a blocking thread, so that a sleep there does not delay this
/// thread's other calls.
pub async fn failpoint(name: &'static str) {
    if cfg!(feature = "failpoints") || cfg!(debug_assertions) && MAY_BE_ARMED.load(Ordering::Relaxed) {
        // The only possible error is a panic, which ends the process.
        let _ = tokio::task::spawn_blocking(move || world::fail::point(name)).await;
    }
}

/// Raises the soft limit on file descriptors to the hard limit, as Go's runtime does at startup. Returns the new limit.
pub fn raise_file_limit() -> u64 {
    let mut limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        // A failure leaves the old limit, which `file_limit` then returns.
        let _ = rustix::process::setrlimit(rustix::process::Resource::Nofile, limit);
    }
    file_limit()
}

/// The maximum number of concurrent client connections: the file descriptor limit minus [`reserved_files`].
///
/// # Errors
/// The file descriptor limit, if it leaves none for clients.
pub fn connection_limit() -> Result<u64, u64> {
    let reserved = reserved_files();
    match file_limit() {
        limit if limit <= reserved => Err(limit),
        limit => Ok(limit - reserved),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notify_reaches_path_and_abstract_sockets() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        notify(path.as_os_str().as_encoded_bytes(), b"READY=1\n").unwrap();
        let mut buffer = [0; 16];
        let length = manager.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1\n");

        let name = format!("quorate-test-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        notify(format!("@{name}").as_bytes(), b"READY=1\n").unwrap();
        assert_eq!(manager.recv(&mut buffer).unwrap(), 8);
        assert!(notify(b"/nosuch/socket", b"READY=1\n").is_err());
    }

    #[test]
    fn connection_limit_excludes_reserved_descriptors() {
        assert!(raise_file_limit() >= file_limit());
        assert_eq!(
            connection_limit().ok(),
            file_limit().checked_sub(reserved_files()).filter(|remaining| *remaining > 0)
        );
    }
}

//! The process and its host: systemd notification, resource limits, sizing, and failpoints in test builds.

mod sizing;
pub mod threads;
mod throttling;

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

pub use self::sizing::{lease_connections, memory_budget, memory_limit, processors, reserved_files, workers};
pub use self::throttling::throttled_time;

/// The minimum of [`reserved_files`]: for the WAL, the database and peers.
pub const RESERVED_FILES: u64 = 150;
/// How many of them connections of other members may take, when clients have taken all others.
pub const FILES_FOR_PEERS: u64 = 50;
/// How many of them are for the connections of metrics listeners, which take no others.
pub const FILES_FOR_METRICS: u64 = 32;

/// Tells the service manager that the server serves, if one asked for it with `NOTIFY_SOCKET`. `Ok(false)` when none
/// did.
///
/// # Errors
/// The manager's socket can't be written to.
pub fn notify_ready() -> io::Result<bool> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return Ok(false);
    };
    notify(socket.as_encoded_bytes(), b"READY=1\n")?;
    Ok(true)
}

/// Sends one message. A name that begins with `@` is not a file but lives in the kernel alone.
fn notify(socket: &[u8], message: &[u8]) -> io::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}

/// Arms the failpoints of `GOFAIL_FAILPOINTS` and serves gofail's pages at `GOFAIL_HTTP`, in builds that have
/// failpoints; the first thing such a process does.
///
/// # Errors
/// The reason, in gofail's words; the process ends then.
pub fn arm_failpoints() -> Result<(), String> {
    #[cfg(feature = "failpoints")]
    {
        world::fail::arm_from_env().map_err(|error| error.to_string())?;
        compat::gofail::serve_from_env().map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Passes a failpoint on the way of a call. It may sleep there, and the other calls of this thread do not wait for
/// that.
pub async fn failpoint(name: &'static str) {
    if cfg!(feature = "failpoints") {
        // There is no error to hear of: a panic ends the process.
        let _ = tokio::task::spawn_blocking(move || world::fail::point(name)).await;
    }
}

/// How many files the process may have open; `u64::MAX` when there is no limit.
pub fn file_limit() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

/// Raises the limit as far as the system lets an ordinary process, as Go's runtime does at start-up, and returns it.
pub fn raise_file_limit() -> u64 {
    let mut limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        // A refusal leaves the old limit, which is what `file_limit` then says.
        let _ = rustix::process::setrlimit(rustix::process::Resource::Nofile, limit);
    }
    file_limit()
}

/// Keeps all memory of the process, and what it maps later, from being swapped out once it was touched. What was never
/// read of the database is not read for that.
///
/// # Errors
/// The system's; usually the limit of `ulimit -l`.
pub fn lock_memory() -> io::Result<()> {
    use rustix::mm::{MlockAllFlags, mlockall};
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?;
    Ok(())
}

/// How many connections of clients there may be at a time.
///
/// # Errors
/// The limit itself when nothing would be left for clients.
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
    fn the_manager_hears() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        notify(path.as_os_str().as_encoded_bytes(), b"READY=1\n").unwrap();
        let mut heard = [0; 16];
        let length = manager.recv(&mut heard).unwrap();
        assert_eq!(&heard[..length], b"READY=1\n");

        let name = format!("quorate-test-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        notify(format!("@{name}").as_bytes(), b"READY=1\n").unwrap();
        assert_eq!(manager.recv(&mut heard).unwrap(), 8);
        assert!(notify(b"/nosuch/socket", b"READY=1\n").is_err());
    }

    #[test]
    fn limits() {
        assert!(raise_file_limit() >= file_limit());
        assert_eq!(
            connection_limit().ok(),
            file_limit().checked_sub(reserved_files()).filter(|left| *left > 0)
        );
    }
}

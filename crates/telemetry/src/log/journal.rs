//! `--log-outputs=systemd/journal`: journald's native protocol, one datagram per line.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;

use super::Level;

pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

pub(super) struct Journal {
    socket: UnixDatagram,
    path: PathBuf,
    identifier: String,
}

impl Journal {
    pub(crate) fn connect(path: PathBuf) -> io::Result<Journal> {
        // Only a check: lines are addressed by path, so that they reach a restarted journald.
        UnixDatagram::unbound()?.connect(&path)?;
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        let identifier = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Journal {
            socket: UnixDatagram::unbound()?,
            path,
            identifier,
        })
    }

    /// As in etcd, a line that the journal does not accept goes to stderr.
    pub(crate) fn write(&self, level: Level, line: &[u8]) -> io::Result<()> {
        let priority = match level {
            Level::Debug => 7,
            Level::Info => 6,
            Level::Warn => 4,
            Level::Error => 3,
            _ => 2,
        };
        let mut datagram = format!("PRIORITY={priority}\n").into_bytes();
        // With a length prefix, a newline in a value cannot start another field.
        for (name, value) in [
            ("SYSLOG_IDENTIFIER\n", self.identifier.as_bytes()),
            ("MESSAGE\n", line.trim_ascii_end()),
        ] {
            datagram.extend([name.as_bytes(), &(value.len() as u64).to_le_bytes(), value, b"\n"].concat());
        }
        self.socket
            .send_to(&datagram, &self.path)
            .map(drop)
            .or_else(|_| io::stderr().write_all(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_one_field_with_its_priority() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        assert!(Journal::connect(path.clone()).is_err());
        let journald = UnixDatagram::bind(&path).unwrap();
        Journal::connect(path).unwrap().write(Level::Warn, b"a\nB=c\n").unwrap();
        let mut datagram = [0; 512];
        let len = journald.recv(&mut datagram).unwrap();
        assert!(datagram.starts_with(b"PRIORITY=4\n"));
        assert!(datagram[..len].ends_with(b"\nMESSAGE\n\x05\0\0\0\0\0\0\0a\nB=c\n"));
    }
}

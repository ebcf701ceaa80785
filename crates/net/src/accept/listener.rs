//! Sockets that wait for connections: TCP on an address or on all of them, and files.
//!
//! As Go listens: a wildcard address takes IPv4 and IPv6, the queue is the system's longest, and dead connections are
//! found out.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use compat::url::{Url, split_host_port};
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};

/// More than any system allows: it takes its own limit then (`net.core.somaxconn`).
const LONGEST_QUEUE: i32 = i32::MAX;
/// etcd asks for the first, Go's runtime for the others: a host that vanished is found out after 30 s and nine times 15
/// s.
const KEEP_ALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEP_ALIVE_PROBES: u32 = 9;

/// A socket that waits for connections.
pub struct Listener(Kind);

enum Kind {
    Tcp(TcpListener),
    Unix { listener: UnixListener, _file: SocketFile },
}

/// An accepted connection that no runtime knows yet.
pub enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl Listener {
    /// Listens on a URL. `share` lets other processes listen on the same port (`--socket-reuse-port`); `others` are the
    /// URLs that this process listens on besides.
    ///
    /// # Errors
    /// In Go's words: `listen tcp 127.0.0.1:2379: bind: address already in use`.
    pub fn open<'a>(url: &Url, share: bool, others: impl IntoIterator<Item = &'a Url>) -> Result<Listener, String> {
        let address = url.address();
        if url.is_unix() {
            return Listener::file(Path::new(&address))
                .map_err(|error| compat::errno::listen("unix", &address, &error));
        }
        let others: Vec<SocketAddr> = others.into_iter().filter_map(|url| url.address().parse().ok()).collect();
        Listener::tcp(&address, share, &others)
    }

    /// Listens on `HOST:PORT`. A wildcard address leaves a port of the other family to those `others` that name one.
    ///
    /// # Errors
    /// As those of `open`.
    pub fn tcp(address: &str, share: bool, others: &[SocketAddr]) -> Result<Listener, String> {
        if let Some((_, port)) = split_host_port(address)
            && port.parse::<u16>().is_err()
        {
            return Err(format!("listen tcp: address {port}: invalid port"));
        }
        let listening = resolved(address).and_then(|at| {
            let is_free = |other: &SocketAddr| other.port() != at.port() || other.is_ipv4() == at.is_ipv4();
            if at.ip().is_unspecified() && others.iter().all(is_free) {
                return on_both_families(at.port(), share).unwrap_or_else(|| bound(at, false, share));
            }
            bound(at, at.ip().is_unspecified(), share)
        });
        let listener = listening.map_err(|error| compat::errno::listen("tcp", address, &error))?;
        Ok(Listener(Kind::Tcp(listener)))
    }

    fn file(path: &Path) -> io::Result<Listener> {
        clear(path)?;
        let listener = UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        let _file = SocketFile::at(path)?;
        Ok(Listener(Kind::Unix { listener, _file }))
    }

    /// Where it listens; a file has no such address.
    pub fn local_address(&self) -> Option<SocketAddr> {
        match &self.0 {
            Kind::Tcp(listener) => listener.local_addr().ok(),
            Kind::Unix { .. } => None,
        }
    }

    /// Has the current runtime wait for connections.
    pub(super) fn wait(self) -> io::Result<Waiting> {
        Ok(match self.0 {
            Kind::Tcp(listener) => Waiting::Tcp(tokio::net::TcpListener::from_std(listener)?),
            Kind::Unix { listener, _file } => Waiting::Unix {
                listener: tokio::net::UnixListener::from_std(listener)?,
                _file,
            },
        })
    }
}

/// A listener that a runtime looks after.
pub(super) enum Waiting {
    Tcp(tokio::net::TcpListener),
    Unix {
        listener: tokio::net::UnixListener,
        _file: SocketFile,
    },
}

impl Waiting {
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Waiting::Tcp(listener) => {
                let (socket, from) = listener.accept().await?;
                // Where both families are listened on, IPv4 comes in the other's clothes.
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                Ok(Accepted::Tcp(socket.into_std()?, from))
            }
            Waiting::Unix { listener, .. } => Ok(Accepted::Unix(listener.accept().await?.0.into_std()?)),
        }
    }
}

/// Where `HOST:PORT` listens; without a host, everywhere. A name like `localhost` often has an address of each family:
/// Go takes the first of IPv4, and that is where clients look.
fn resolved(address: &str) -> io::Result<SocketAddr> {
    if let Some(port) = address.strip_prefix(':').and_then(|port| port.parse().ok()) {
        return Ok((Ipv4Addr::UNSPECIFIED, port).into());
    }
    let all: Vec<_> = address.to_socket_addrs()?.collect();
    let found = preferred(&all).ok_or(io::ErrorKind::AddrNotAvailable)?;
    Ok(match found.ip().to_canonical() {
        IpAddr::V4(four) => (four, found.port()).into(),
        // As it is: it may have a scope.
        IpAddr::V6(_) => found,
    })
}

fn preferred(all: &[SocketAddr]) -> Option<SocketAddr> {
    all.iter().find(|address| address.is_ipv4()).or(all.first()).copied()
}

/// `None` on a machine without IPv6.
fn on_both_families(port: u16, share: bool) -> Option<io::Result<TcpListener>> {
    let listening = bound((Ipv6Addr::UNSPECIFIED, port).into(), false, share);
    let unknown = |error: &io::Error| {
        use rustix::io::Errno;
        matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
    };
    if listening.as_ref().is_err_and(unknown) {
        return None;
    }
    Some(listening)
}

fn bound(address: SocketAddr, only_v6: bool, share: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    socket.set_reuse_address(true)?;
    if share {
        socket.set_reuse_port(true)?;
    }
    socket.bind(&address.into())?;
    // Accepted connections inherit both (tcp(7)): no call for each of them.
    socket.set_tcp_nodelay(true)?;
    let keep_alive = TcpKeepalive::new().with_time(KEEP_ALIVE_IDLE);
    socket.set_tcp_keepalive(&keep_alive.with_interval(KEEP_ALIVE_INTERVAL).with_retries(KEEP_ALIVE_PROBES))?;
    socket.set_nonblocking(true)?;
    socket.listen(LONGEST_QUEUE)?;
    Ok(socket.into())
}

/// The file of a socket; it goes with the listener, unless somebody has put another in its place.
pub(super) struct SocketFile {
    path: PathBuf,
    identity: (u64, u64),
}

impl SocketFile {
    fn at(path: &Path) -> io::Result<SocketFile> {
        Ok(SocketFile {
            path: path.to_owned(),
            identity: identity(path)?,
        })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|there| there == self.identity) {
            // One that can't be removed is found and replaced at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

/// Removes the socket that a killed process has left behind. One that somebody listens on stays, and any other file.
fn clear(path: &Path) -> io::Result<()> {
    let Ok(there) = fs::symlink_metadata(path) else { return Ok(()) };
    if !there.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path exists and is not a socket"));
    }
    if is_served(path)? { Ok(()) } else { fs::remove_file(path) }
}

fn is_served(path: &Path) -> io::Result<bool> {
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    // A full queue means that somebody listens.
    Ok(match probe.connect(&SockAddr::unix(path)?) {
        Ok(()) => true,
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::SockRef;

    fn port(listener: &Listener) -> u16 {
        let Kind::Tcp(listener) = &listener.0 else {
            panic!("a TCP listener")
        };
        listener.local_addr().unwrap().port()
    }

    #[test]
    fn names_listen_where_clients_look() {
        let [six, four] = ["[::1]:2379", "127.0.0.1:2379"].map(|text| text.parse().unwrap());
        assert_eq!(preferred(&[six, four]), Some(four));
        assert_eq!(preferred(&[six]), Some(six));
        assert_eq!(resolved("[::1]:2379").unwrap(), six);
        assert_eq!(resolved("[::ffff:127.0.0.1]:2379").unwrap(), four);
        assert_eq!(resolved(":2379").unwrap(), "0.0.0.0:2379".parse().unwrap());
        let refused = Listener::tcp("127.0.0.1:99999", false, &[]).err();
        assert_eq!(refused.unwrap(), "listen tcp: address 99999: invalid port");
    }

    #[tokio::test]
    async fn a_wildcard_takes_both_families() {
        for any in ["0.0.0.0:0", "[::]:0", ":0"] {
            let listener = Listener::tcp(any, false, &[]).unwrap();
            let port = port(&listener);
            let listener = listener.wait().unwrap();
            for (host, is_v4) in [("127.0.0.1", true), ("::1", false)] {
                // A machine may have no IPv6.
                let Ok(_client) = TcpStream::connect((host, port)) else {
                    assert!(!is_v4, "{any} does not answer {host}");
                    continue;
                };
                let Ok(Accepted::Tcp(_, from)) = listener.accept().await else {
                    panic!("a TCP connection")
                };
                assert_eq!(from.is_ipv4(), is_v4, "{from}");
            }
        }
    }

    #[test]
    fn a_wildcard_leaves_room_for_an_address_of_its_own() {
        let taken = Listener::tcp("[::1]:0", false, &[]);
        // A machine may have no IPv6.
        let Ok(taken) = taken else { return };
        let any = format!("0.0.0.0:{}", port(&taken));
        let other = SocketAddr::new(Ipv6Addr::LOCALHOST.into(), port(&taken));
        assert!(Listener::tcp(&any, false, &[other]).is_ok());
        let refused = Listener::tcp(&any, false, &[]).err();
        assert_eq!(refused.unwrap(), format!("listen tcp {any}: bind: address already in use"));
    }

    #[tokio::test]
    async fn connections_inherit_what_finds_dead_ones() {
        let listener = Listener::tcp("127.0.0.1:0", false, &[]).unwrap();
        let _client = TcpStream::connect(("127.0.0.1", port(&listener))).unwrap();
        let Ok(Accepted::Tcp(socket, _)) = listener.wait().unwrap().accept().await else {
            panic!("a TCP connection")
        };
        let socket = SockRef::from(&socket);
        assert!(socket.keepalive().unwrap() && socket.tcp_nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEP_ALIVE_IDLE);
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEP_ALIVE_INTERVAL);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), KEEP_ALIVE_PROBES);
    }

    #[test]
    fn a_socket_file_goes_with_its_listener() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("s");
        let listener = Listener::file(&path).unwrap();
        // One that lives is not taken away.
        let refused = Listener::file(&path).err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        let _client = UnixStream::connect(&path).unwrap();
        drop(listener);
        assert!(!path.exists());

        // What a killed process leaves behind.
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        let listener = Listener::file(&path).unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, "precious").unwrap();
        drop(listener);
        assert!(Listener::file(&path).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }
}

//! Clusters found by DNS: SRV records, for members that begin a cluster and for clients that look for one.
//!
//! Asks the servers of `/etc/resolv.conf` itself, since the system's resolver knows no SRV records; hosts are still the
//! system's business. Waits in the calling thread: this happens once, before anything is served. Never caches, never
//! decides what a record is for.

mod message;

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

pub use message::{Answer, Malformed, answer, question};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// What resolvers take of these, as everywhere.
const MAX_SERVERS: usize = 3;
const MAX_SEARCH: usize = 6;
/// Answer codes of a server that knows the answer.
const OK: u8 = 0;
const NO_SUCH_NAME: u8 = 3;

/// One place where a service is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Lower ones are asked first.
    pub priority: u16,
    /// The share among those of one priority.
    pub weight: u16,
    pub port: u16,
    /// The host, without a dot at its end.
    pub target: String,
}

impl Record {
    /// The host as a whole name. The dot says so to the resolver, which would try it in other domains, too.
    pub fn host(&self) -> String {
        format!("{}.", self.target)
    }
}

/// Why there are no records; in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name}{}: {reason}", .server.map(|server| format!(" on {server}")).unwrap_or_default())]
pub struct LookUpError {
    pub name: String,
    /// The server that was asked last.
    pub server: Option<SocketAddr>,
    pub reason: String,
}

/// Whom to ask, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    pub servers: Vec<SocketAddr>,
    /// Domains that are tried behind a name.
    pub search: Vec<String>,
    /// Names with so many dots are tried alone first.
    pub dots: usize,
    /// For one question to one server.
    pub timeout: Duration,
    pub attempts: u32,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver {
            servers: Vec::new(),
            search: Vec::new(),
            dots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
        }
    }
}

impl Resolver {
    /// As `/etc/resolv.conf` says; a server on this machine if it says nothing.
    pub fn system() -> Resolver {
        Resolver::parse(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default())
    }

    /// Reads the format of `/etc/resolv.conf`. Lines and options that mean nothing here are left out, as resolvers do.
    pub fn parse(text: &str) -> Resolver {
        let mut resolver = Resolver::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let address = words.next().and_then(|address| address.parse::<IpAddr>().ok());
                    resolver.servers.extend(address.map(|address| SocketAddr::new(address, PORT)));
                }
                Some("domain" | "search") => {
                    let domains = words.map(|domain| domain.trim_matches('.').to_owned());
                    resolver.search = domains.filter(|domain| !domain.is_empty()).take(MAX_SEARCH).collect();
                }
                Some("options") => words.for_each(|option| resolver.option(option)),
                _ => {}
            }
        }
        if resolver.servers.is_empty() {
            let local = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
            resolver.servers = local.map(|address| SocketAddr::new(address, PORT)).to_vec();
        }
        resolver.servers.truncate(MAX_SERVERS);
        resolver
    }

    fn option(&mut self, option: &str) {
        let Some((name, value)) = option.split_once(':') else { return };
        let Ok(value) = value.parse::<u32>() else { return };
        match name {
            "ndots" => self.dots = value.min(15) as usize,
            "timeout" => self.timeout = Duration::from_secs(value.clamp(1, 30).into()),
            "attempts" => self.attempts = value.clamp(1, 5),
            _ => {}
        }
    }

    /// The records of `_SERVICE._tcp.DOMAIN`, the most wanted first.
    ///
    /// # Errors
    /// `LookUpError`, also when there are none.
    pub fn look_up(&self, service: &str, domain: &str) -> Result<Vec<Record>, LookUpError> {
        let name = format!("_{service}._tcp.{domain}");
        let mut failure = None;
        for candidate in self.candidates(&name) {
            match self.ask(&candidate) {
                Ok(mut records) => {
                    records.sort_by_key(|record| (record.priority, u16::MAX - record.weight));
                    return Ok(records);
                }
                // What went wrong with the name itself says more than what went wrong with a guess.
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let (server, reason) = failure.unwrap_or((None, NO_SUCH_HOST.to_owned()));
        Err(LookUpError { name, server, reason })
    }

    /// The PTR records of an address; none if the lookup fails.
    pub(crate) fn names_of(&self, address: IpAddr) -> Vec<String> {
        let name = match address {
            IpAddr::V4(address) => format!("{}.in-addr.arpa", Ipv4Addr::from(address.to_bits().swap_bytes())),
            IpAddr::V6(address) => {
                let nibbles = (0..32).map(|at| format!("{:x}.", address.to_bits() >> (4 * at) & 15));
                nibbles.collect::<String>() + "ip6.arpa"
            }
        };
        self.ask(&name).into_iter().flatten().map(|record| record.target).collect()
    }

    /// The names that a name may mean.
    fn candidates(&self, name: &str) -> Vec<String> {
        let plain = name.trim_end_matches('.').to_owned();
        if name.ends_with('.') {
            return vec![plain];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let first = name.matches('.').count() >= self.dots;
        names.insert(if first { 0 } else { names.len() }, plain);
        names
    }

    fn ask(&self, name: &str) -> Result<Vec<Record>, (Option<SocketAddr>, String)> {
        let mut failure = (None, NO_SUCH_HOST.to_owned());
        for _ in 0..self.attempts {
            for server in &self.servers {
                let reason = match self.exchange(*server, name) {
                    Ok(answer) if answer.code == OK && !answer.records.is_empty() => return Ok(answer.records),
                    Ok(answer) if matches!(answer.code, OK | NO_SUCH_NAME) => {
                        return Err((Some(*server), NO_SUCH_HOST.to_owned()));
                    }
                    Ok(_) => "server misbehaving".to_owned(),
                    Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                        "i/o timeout".to_owned()
                    }
                    Err(error) => error.to_string(),
                };
                failure = (Some(*server), reason);
            }
        }
        Err(failure)
    }

    /// One question to one server: by a datagram, and again by TCP if the answer does not fit into one.
    fn exchange(&self, server: SocketAddr, name: &str) -> io::Result<Answer> {
        let id = chance();
        let question = question(id, name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, NO_SUCH_HOST))?;
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        // Only this server's datagrams are received from here on.
        socket.connect(server)?;
        socket.send(&question)?;
        let deadline = Instant::now() + self.timeout;
        let mut buffer = [0; message::DATAGRAM_BYTES as usize];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(left))?;
            let length = socket.recv(&mut buffer)?;
            match answer(&buffer[..length], id, name) {
                Ok(answer) if answer.truncated => return self.exchange_whole(server, name, id, &question),
                Ok(answer) => return Ok(answer),
                // Late, or somebody else's guess.
                Err(Malformed::Foreign) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    fn exchange_whole(&self, server: SocketAddr, name: &str, id: u16, question: &[u8]) -> io::Result<Answer> {
        let mut stream = TcpStream::connect_timeout(&server, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        let mut request = (question.len() as u16).to_be_bytes().to_vec();
        request.extend_from_slice(question);
        stream.write_all(&request)?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut message)?;
        answer(&message, id, name).map_err(io::Error::other)
    }
}

const NO_SUCH_HOST: &str = "no such host";

/// A number that nobody guesses: the seeds of the standard library's hash maps are such.
fn chance() -> u16 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(()) as u16
}

/// The name of a service as etcd's records have it: `etcd-server`, `-ssl` for TLS, and what `--discovery-srv-name`
/// adds.
pub fn service(kind: &str, tls: bool, suffix: &str) -> String {
    let tls = if tls { "-ssl" } else { "" };
    let dash = if suffix.is_empty() { "" } else { "-" };
    format!("{kind}{tls}{dash}{suffix}")
}

/// A client URL with the record that it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub url: String,
    pub record: Record,
}

/// The client URLs of a domain's cluster: those with TLS first.
///
/// # Errors
/// Both reasons, when neither kind of record is there.
pub fn client_urls(resolver: &Resolver, domain: &str, service_name: &str) -> Result<Vec<Found>, String> {
    let ask = |tls: bool| -> Result<Vec<Found>, LookUpError> {
        let records = resolver.look_up(&service("etcd-client", tls, service_name), domain)?;
        let scheme = if tls { "https" } else { "http" };
        let url = |record: &Record| format!("{scheme}://{}:{}", record.host(), record.port);
        Ok(records.into_iter().map(|record| Found { url: url(&record), record }).collect())
    };
    match (ask(true), ask(false)) {
        (Err(secure), Err(plain)) => Err(format!("dns lookup errors: {secure} and {plain}")),
        (secure, plain) => Ok(secure.into_iter().chain(plain).flatten().collect()),
    }
}

#[cfg(test)]
mod tests;

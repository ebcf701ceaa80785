//! DNS discovery through SRV records, for bootstrapping members and for clients.
//!
//! The servers in `/etc/resolv.conf` are queried directly, because `getaddrinfo` does not support SRV records. Host
//! names still go through the system resolver. Lookups block the calling thread, because discovery runs once, at
//! startup. Nothing is cached.

mod message;

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

pub use message::{Malformed, Response, encode_query, parse_response};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// The traditional limits of `resolv.conf`.
const MAX_SERVERS: usize = 3;
const MAX_SEARCH: usize = 6;
/// The RCODEs of a definite result: NOERROR and NXDOMAIN.
const OK: u16 = 0;
const NO_SUCH_NAME: u16 = 3;

/// An SRV record. For a PTR record, only `target` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Lower values are preferred.
    pub priority: u16,
    /// The relative weight among records of equal priority.
    pub weight: u16,
    pub port: u16,
    /// The host, without a trailing dot.
    pub target: String,
}

impl Record {
    /// The fully qualified host name. The trailing dot keeps the resolver from applying its search domains.
    pub fn host(&self) -> String {
        format!("{}.", self.target)
    }
}

/// A failed lookup, with the error text of Go's resolver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name}{}: {reason}", .server.map(|server| format!(" on {server}")).unwrap_or_default())]
pub struct LookUpError {
    pub name: String,
    /// The last server that was queried.
    pub server: Option<SocketAddr>,
    pub reason: String,
}

/// A stub resolver with the settings of `resolv.conf`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    pub servers: Vec<SocketAddr>,
    /// Search domains, which are appended to a relative name.
    pub search: Vec<String>,
    /// `ndots`: a name with at least this many dots is tried as is before the search domains.
    pub dots: usize,
    /// The timeout of one query to one server.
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
    /// Reads `/etc/resolv.conf`. Uses localhost if it names no server.
    pub fn system() -> Resolver {
        Resolver::parse(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default())
    }

    /// Parses the format of `/etc/resolv.conf`. Like other resolvers, ignores unknown lines and options.
    pub(crate) fn parse(text: &str) -> Resolver {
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

    /// Returns the records of `_SERVICE._tcp.DOMAIN`, by ascending priority, then descending weight.
    ///
    /// # Errors
    /// The lookup fails, or finds no records.
    pub fn look_up(&self, service: &str, domain: &str) -> Result<Vec<Record>, LookUpError> {
        let name = format!("_{service}._tcp.{domain}");
        let mut failure = None;
        for candidate in self.candidates(&name) {
            match self.query(&candidate) {
                Ok(mut records) => {
                    records.sort_by_key(|record| (record.priority, u16::MAX - record.weight));
                    return Ok(records);
                }
                // Keep the first candidate's error, which is more informative than those of the fallbacks.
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
        self.query(&name).into_iter().flatten().map(|record| record.target).collect()
    }

    /// The names to query for `name`, in order, according to `search` and `ndots`.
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

    fn query(&self, name: &str) -> Result<Vec<Record>, (Option<SocketAddr>, String)> {
        let mut failure = (None, NO_SUCH_HOST.to_owned());
        for _ in 0..self.attempts {
            for server in &self.servers {
                let reason = match self.exchange(*server, name) {
                    Ok(response) if response.code == OK && !response.records.is_empty() => return Ok(response.records),
                    Ok(response) if matches!(response.code, OK | NO_SUCH_NAME) => {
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

    /// Queries one server over UDP, and again over TCP if the response is truncated.
    fn exchange(&self, server: SocketAddr, name: &str) -> io::Result<Response> {
        let id = random_id();
        let packet = encode_query(id, name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, NO_SUCH_HOST))?;
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        // Connecting makes the kernel drop datagrams from other addresses.
        socket.connect(server)?;
        socket.send(&packet)?;
        let deadline = Instant::now() + self.timeout;
        let mut buffer = [0; message::DATAGRAM_BYTES as usize];
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(remaining))?;
            let length = socket.recv(&mut buffer)?;
            match parse_response(&buffer[..length], id, name) {
                Ok(response) if response.truncated => return self.exchange_tcp(server, name, id, &packet),
                Ok(response) => return Ok(response),
                // A late or spoofed response.
                Err(Malformed::Foreign) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    fn exchange_tcp(&self, server: SocketAddr, name: &str, id: u16, packet: &[u8]) -> io::Result<Response> {
        let mut stream = TcpStream::connect_timeout(&server, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        let mut request = (packet.len() as u16).to_be_bytes().to_vec();
        request.extend_from_slice(packet);
        stream.write_all(&request)?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut message)?;
        parse_response(&message, id, name).map_err(io::Error::other)
    }
}

const NO_SUCH_HOST: &str = "no such host";

/// An unpredictable query ID, from the random seed of the standard library's hasher.
fn random_id() -> u16 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(()) as u16
}

/// Builds etcd's SRV service name: `kind` (such as `etcd-server`), `-ssl` for TLS, and the suffix from
/// `--discovery-srv-name`.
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

/// Discovers the client URLs of a domain's cluster. TLS URLs come first.
///
/// # Errors
/// Both the TLS and the plain lookup fail. The text has both errors.
pub fn client_urls(resolver: &Resolver, domain: &str, service_name: &str) -> Result<Vec<Found>, String> {
    let look_up_urls = |tls: bool| -> Result<Vec<Found>, LookUpError> {
        let records = resolver.look_up(&service("etcd-client", tls, service_name), domain)?;
        let scheme = if tls { "https" } else { "http" };
        let url = |record: &Record| format!("{scheme}://{}:{}", record.host(), record.port);
        Ok(records.into_iter().map(|record| Found { url: url(&record), record }).collect())
    };
    match (look_up_urls(true), look_up_urls(false)) {
        (Err(secure), Err(plain)) => Err(format!("dns lookup errors: {secure} and {plain}")),
        (secure, plain) => Ok(secure.into_iter().chain(plain).flatten().collect()),
    }
}

#[cfg(test)]
mod tests;

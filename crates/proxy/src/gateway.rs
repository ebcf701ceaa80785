//! `etcd gateway start`: a TCP proxy that forwards each connection to one member.
//!
//! An unreachable member is skipped until a periodic retry reaches it, or no other is left. The bytes are not
//! inspected, so TLS is end to end.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use compat::cobra::Values;
use compat::strconv::quote;
use compat::url::split_host_port;
use config::{Exit, arguments, print_stdout};
use futures_util::stream::{FuturesUnordered, StreamExt};
use net::{ConnectionLimiter, Incoming, Listener};
use telemetry::log::{self, error_field, field};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::discovery::discover;

/// For endpoints without a port.
const DEFAULT_PORT: &str = "2379";
/// After this, the next member is tried.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Used for `--retry-delay=0`.
const FALLBACK_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);

/// Runs the gateway until the process is killed. Returns only if startup fails.
pub(crate) fn start(values: &Values) -> Exit {
    log::info("Running: ", &[field("args", arguments())]);
    let run = || {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(serve(values))
    };
    match run() {
        Ok(()) => Exit::OK,
        // etcd also prints this to stdout.
        Err(message) => {
            print_stdout(&format!("{message}\n"));
            Exit::REFUSED
        }
    }
}

async fn serve(values: &Values) -> Result<(), String> {
    let mut members: Vec<Member> = Vec::new();
    for found in discover(values, values.text("trusted-ca-file")).await? {
        let record = found.record;
        members.push(Member::new(record.host(), record.port, (record.priority, record.weight)));
    }
    if members.is_empty() {
        for endpoint in values.list("endpoints") {
            let address = address(endpoint);
            let parsed = split_host_port(&address).and_then(|(host, port)| Some((host, port.parse().ok()?)));
            let (host, port) = parsed.ok_or_else(|| format!("error parsing endpoint {}", quote(&address)))?;
            members.push(Member::new(host, port, (0, 0)));
        }
    }
    let listen = values.text("listen-addr");
    check_addresses(listen, &members).await?;
    if members.is_empty() {
        return Err("no endpoints found".to_owned());
    }
    let listener = Listener::tcp(listen, false, &[])?;
    host::raise_file_limit();
    let gateway = Arc::new(Gateway {
        members,
        retry_delay: Some(values.duration("retry-delay").to_std())
            .filter(|delay| !delay.is_zero())
            .unwrap_or(FALLBACK_RETRY_DELAY),
        picks: AtomicUsize::new(0),
    });
    let names: Vec<String> = gateway.members.iter().map(Member::address).collect();
    log::info("ready to proxy client requests", &[field("endpoints", names)]);
    if let Err(error) = host::notify_ready() {
        log::warn("failed to notify systemd for readiness", &[error_field(&error)]);
    }
    tokio::spawn(gateway.clone().reactivate_members());
    let dispatch = |incoming: Incoming| drop(tokio::spawn(gateway.clone().forward(incoming)));
    // The gateway has no graceful shutdown, and leaves connection limits to the members.
    let (_stop, never) = watch::channel(false);
    net::accept(listener, ConnectionLimiter::new(u64::MAX), never, dispatch).await;
    Ok(())
}

/// `host:port` of an endpoint that may be a URL and may lack a port.
fn address(endpoint: &str) -> String {
    let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    let host = rest.split('/').next().unwrap_or_default();
    let port = host.rsplit_once(':').map_or("", |(_, port)| port);
    if !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) {
        return host.to_owned();
    }
    format!("{host}:{DEFAULT_PORT}")
}

/// Rejects hosts that do not resolve, and a member whose address is the gateway's own.
async fn check_addresses(listen: &str, members: &[Member]) -> Result<(), String> {
    let (host, port) = split_host_port(listen).ok_or_else(|| format!("failed to validate listen address: {listen}"))?;
    let listen_ips = resolve_ips(&host)
        .await
        .map_err(|_| format!("failed to resolve listen host: {host}"))?;
    for member in members {
        let found = resolve_ips(&member.host)
            .await
            .map_err(|_| format!("failed to resolve endpoint host: {}", member.host))?;
        let same = found.iter().find(|address| listen_ips.contains(address));
        if let Some(same) = same.filter(|_| member.port.to_string() == port) {
            let (name, port) = (member.address(), member.port);
            return Err(format!(
                "SRV or endpoint ({name}->{same}:{port}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }
    Ok(())
}

async fn resolve_ips(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok(dial::resolve(host, 0).await?.iter().map(SocketAddr::ip).collect())
}

struct Member {
    host: String,
    port: u16,
    /// The SRV priority: lower values are preferred.
    priority: u16,
    /// The SRV weight: the share of connections among members of equal priority.
    weight: u16,
    is_inactive: AtomicBool,
}

impl Member {
    fn new(host: String, port: u16, (priority, weight): (u16, u16)) -> Member {
        Member {
            host,
            port,
            priority,
            weight,
            is_inactive: AtomicBool::new(false),
        }
    }

    fn address(&self) -> String {
        let v6 = self.host.contains(':');
        let (open, close) = if v6 { ("[", "]") } else { ("", "") };
        format!("{open}{}{close}:{}", self.host, self.port)
    }

    fn activate(&self) {
        if self.is_inactive.swap(false, Ordering::Relaxed) {
            log::info("activated", &[field("address", self.address())]);
        }
    }

    async fn dial(&self) -> io::Result<TcpStream> {
        let dialling = dial::dial(&self.host, self.port);
        let stream = tokio::time::timeout(DIAL_TIMEOUT, dialling).await;
        stream.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }
}

struct Gateway {
    members: Vec<Member>,
    retry_delay: Duration,
    picks: AtomicUsize,
}

impl Gateway {
    async fn forward(self: Arc<Gateway>, incoming: Incoming) {
        let Ok((mut client, _slot)) = incoming.into_stream() else { return };
        if let Some(mut stream) = self.connect().await {
            // If either side fails, closing the other reports it.
            let _ = tokio::io::copy_bidirectional(&mut client, &mut stream).await;
        }
    }

    async fn connect(self: &Arc<Gateway>) -> Option<TcpStream> {
        while let Some(member) = self.pick() {
            match member.dial().await {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    member.is_inactive.store(true, Ordering::Relaxed);
                    let fields = [
                        field("address", member.address()),
                        field("interval", self.retry_delay),
                        error_field(&compat::errno::reason(&error)),
                    ];
                    log::warn("deactivated endpoint", &fields);
                }
            }
        }
        // A rolling restart can leave every member marked as inactive. Each that responds is activated, so that the
        // first does not get all clients.
        let (sender, mut connected) = tokio::sync::mpsc::channel(1);
        for index in 0..self.members.len() {
            let (gateway, sender) = (self.clone(), sender.clone());
            tokio::spawn(async move {
                let member = &gateway.members[index];
                if let Ok(stream) = member.dial().await {
                    member.activate();
                    // Only the first connection is needed.
                    let _ = sender.try_send(stream);
                }
            });
        }
        drop(sender);
        connected.recv().await
    }

    /// Chooses among the active members with the lowest priority value: by weight, or round-robin if all weights are
    /// zero.
    fn pick(&self) -> Option<&Member> {
        // One reading of the flags, because another connection may deactivate the last candidate meanwhile.
        let mut candidates: Vec<&Member> = self
            .members
            .iter()
            .filter(|member| !member.is_inactive.load(Ordering::Relaxed))
            .collect();
        let best = candidates.iter().map(|member| member.priority).min()?;
        candidates.retain(|member| member.priority == best);
        let sequence = self.picks.fetch_add(1, Ordering::Relaxed);
        let total: usize = candidates.iter().map(|member| usize::from(member.weight)).sum();
        if total == 0 {
            return Some(candidates[sequence % candidates.len()]);
        }
        // Fibonacci hashing spreads the picks evenly over the weights, even if there are few of them.
        let mut offset = ((sequence as u32).wrapping_mul(0x9e37_79b9) as usize * total) >> 32;
        candidates.into_iter().find(|member| {
            let weight = usize::from(member.weight);
            let is_chosen = offset < weight;
            offset = offset.saturating_sub(weight);
            is_chosen
        })
    }

    async fn reactivate_members(self: Arc<Gateway>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            let inactive = self.members.iter().filter(|member| member.is_inactive.load(Ordering::Relaxed));
            let mut dials: FuturesUnordered<_> =
                inactive.map(|member| async move { (member, member.dial().await) }).collect();
            while let Some((member, dialled)) = dials.next().await {
                match dialled {
                    Ok(_) => member.activate(),
                    Err(error) => {
                        let fields = [
                            field("address", member.address()),
                            field("interval", self.retry_delay),
                            error_field(&compat::errno::reason(&error)),
                        ];
                        log::warn("failed to activate endpoint (stay inactive for another interval)", &fields);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_become_addresses() {
        for (endpoint, expected) in [
            ("127.0.0.1", "127.0.0.1:2379"),
            ("https://host:1/", "host:1"),
            ("http://host", "host:2379"),
            ("[::1]", "[::1]:2379"),
        ] {
            assert_eq!(address(endpoint), expected);
        }
    }

    #[test]
    fn picks_follow_priority_and_weight() {
        let member = |port, priority, weight| Member::new("h".to_owned(), port, (priority, weight));
        let gateway = |members| Gateway {
            members,
            retry_delay: Duration::ZERO,
            picks: AtomicUsize::new(0),
        };
        let count = |gateway: &Gateway| {
            let mut counts = [0; 4];
            for _ in 0..1000 {
                counts[usize::from(gateway.pick().expect("a member").port)] += 1;
            }
            counts
        };
        let equal = gateway(vec![member(0, 0, 0), member(1, 0, 0), member(2, 1, 9)]);
        assert_eq!(count(&equal), [500, 500, 0, 0]);
        equal.members[0].is_inactive.store(true, Ordering::Relaxed);
        assert_eq!(count(&equal), [0, 1000, 0, 0]);
        equal.members[1].is_inactive.store(true, Ordering::Relaxed);
        assert_eq!(count(&equal), [0, 0, 1000, 0]);
        equal.members[2].is_inactive.store(true, Ordering::Relaxed);
        assert!(equal.pick().is_none());

        let weighted = count(&gateway(vec![member(0, 0, 3), member(1, 0, 1), member(2, 0, 0)]));
        assert!((745..=755).contains(&weighted[0]) && weighted[2] == 0, "{weighted:?}");
    }
}

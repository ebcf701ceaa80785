//! The network between members and clients. Each has a TUN device, and this process forwards the packets.
//!
//! So each direction of each link can be partitioned, delayed or made lossy, on any kernel. Jitter reorders packets, as
//! it does in netem.

#![allow(unsafe_code)] // one ioctl, to attach to a TUN device

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use anyhow::Context;
use world::{Rng, SplitMix};

use crate::sandbox::command;

/// The clients' host number. Members count from 1.
pub const CLIENTS: u8 = 100;
/// The MTU of a TUN device, and so the maximum size of a read.
const MTU_BYTES: usize = 1500;
const MAX_QUEUE_TIME: Duration = Duration::from_millis(200);

pub fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

/// The network namespace of a member.
pub fn namespace(host: u8) -> String {
    format!("m{host}")
}

/// The conditions in one direction between two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    pub is_cut: bool,
    pub delay: Duration,
    /// The delay varies uniformly by up to this much in either direction.
    pub jitter: Duration,
    /// The packets lost per 1000.
    pub loss: u32,
    /// Larger packets are lost, as with a wrong MTU.
    pub max_bytes: Option<usize>,
    /// Packets beyond this rate wait in a queue of [`MAX_QUEUE_TIME`], and are lost if it is full.
    pub bytes_per_second: Option<u32>,
    /// Each connection has that rate, and a queue without a limit.
    pub limits_each_connection: bool,
    /// The sender of a TCP packet to this port gets a reset, as from a firewall.
    pub rejected_port: Option<u16>,
}

/// Packets in flight as (arrival time, sequence number, receiver's index, bytes), the earliest first.
type Delayed = BinaryHeap<Reverse<(Instant, u64, u8, Vec<u8>)>>;

/// When each queue of one sender will be empty, by the receiver and, for a connection's own queue, by its ports.
type Queues = HashMap<(usize, Option<Vec<u8>>), Instant>;

struct Router {
    hosts: Vec<u8>,
    devices: Vec<File>,
    links: RwLock<Vec<Link>>,
    delayed: Mutex<(Delayed, u64)>,
    arrival: Condvar,
    impaired: AtomicU64,
}

/// A handle to the network. Its threads run until the process exits.
#[derive(Clone)]
pub struct Network {
    router: Arc<Router>,
    /// Between members, when the network is healthy.
    round_trip: Duration,
}

impl Network {
    /// Connects members 1 to `members`, each in its own namespace, and the clients in this process's namespace.
    pub fn new(members: u8, round_trip: Duration) -> anyhow::Result<Network> {
        let hosts: Vec<u8> = (1..=members).chain([CLIENTS]).collect();
        let devices = hosts.iter().map(|host| device(*host)).collect::<anyhow::Result<Vec<File>>>()?;
        let links = RwLock::new(vec![Link::default(); hosts.len() * hosts.len()]);
        let router = Arc::new(Router {
            hosts,
            devices,
            links,
            delayed: Mutex::default(),
            arrival: Condvar::new(),
            impaired: AtomicU64::new(0),
        });
        for from in 0..router.hosts.len() {
            let router = router.clone();
            std::thread::Builder::new()
                .name(format!("wire-{from}"))
                .spawn(move || router.read(from))?;
        }
        let delays = router.clone();
        std::thread::Builder::new()
            .name(String::from("wire-delay"))
            .spawn(move || delays.deliver_delayed())?;
        Ok(Network { router, round_trip })
    }

    /// The number of packets that were lost, rejected or delayed.
    pub fn impaired_packets(&self) -> u64 {
        self.router.impaired.load(Ordering::Relaxed)
    }

    /// Removes all faults. Only the base round-trip time between members remains.
    pub fn heal(&self) {
        self.replace_faults(|_, _, _| {});
    }

    /// Removes all faults, and lets `impair(sender, receiver, link)` add new ones. No packet passes in between.
    pub fn replace_faults(&self, impair: impl Fn(u8, u8, &mut Link)) {
        let hosts = &self.router.hosts;
        let mut links = self.router.links.write().unwrap_or_else(PoisonError::into_inner);
        for (from, sender) in hosts.iter().enumerate() {
            for (to, receiver) in hosts.iter().enumerate() {
                let mut link = Link::default();
                if *sender != CLIENTS && *receiver != CLIENTS {
                    link.delay = self.round_trip / 2;
                }
                impair(*sender, *receiver, &mut link);
                links[from * hosts.len() + to] = link;
            }
        }
    }
}

impl Router {
    fn read(&self, from: usize) {
        let mut rng = SplitMix(from as u64);
        let mut packet = [0; MTU_BYTES];
        let mut busy_until = Queues::new();
        while let Ok(size) = (&self.devices[from]).read(&mut packet) {
            let packet = &packet[..size];
            // Forwards only IPv4 packets to known hosts. Byte 19 is the last byte of the destination address.
            let to = (size >= 20 && packet[0] >> 4 == 4)
                .then(|| self.hosts.iter().position(|host| *host == packet[19]))
                .flatten();
            if let Some(to) = to {
                self.forward(from, to, packet, &mut busy_until, &mut rng);
            }
        }
    }

    fn forward(&self, from: usize, to: usize, packet: &[u8], busy_until: &mut Queues, rng: &mut SplitMix) {
        let mut link = self.links.read().unwrap_or_else(PoisonError::into_inner)[from * self.hosts.len() + to];
        let is_lost = link.is_cut
            || link.max_bytes.is_some_and(|max| packet.len() > max)
            || rng.below(1000) < u64::from(link.loss);
        let reset = link.rejected_port.and_then(|port| reset_for(packet, port));
        if is_lost || reset.is_some() || !link.delay.is_zero() || link.bytes_per_second.is_some() {
            self.impaired.fetch_add(1, Ordering::Relaxed);
        }
        if is_lost {
            return;
        }
        if let Some(reset) = reset {
            return self.write(from, &reset);
        }
        if let Some(rate) = link.bytes_per_second {
            let now = Instant::now();
            let ports = packet.get(20..24).filter(|_| link.limits_each_connection).map(<[u8]>::to_vec);
            let busy_until = busy_until.entry((to, ports)).or_insert(now);
            let queued = busy_until.saturating_duration_since(now);
            if queued > MAX_QUEUE_TIME && !link.limits_each_connection {
                return;
            }
            *busy_until = now + queued + Duration::from_secs(packet.len() as u64) / rate;
            link.delay += *busy_until - now;
        }
        if link.delay.is_zero() {
            self.write(to, packet);
            return;
        }
        let jitter = Duration::from_micros(rng.below(2 * link.jitter.as_micros() as u64 + 1));
        let at = Instant::now() + (link.delay + jitter).saturating_sub(link.jitter);
        let mut delayed = self.delayed.lock().unwrap_or_else(PoisonError::into_inner);
        delayed.1 += 1;
        let number = delayed.1;
        delayed.0.push(Reverse((at, number, to as u8, packet.to_vec())));
        self.arrival.notify_one();
    }

    fn write(&self, to: usize, packet: &[u8]) {
        // A device whose queue is full or whose other end is not up loses packets, as networks do.
        let _ = (&self.devices[to]).write(packet);
    }

    fn deliver_delayed(&self) {
        let mut delayed = self.delayed.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let now = Instant::now();
            let wait = match delayed.0.peek() {
                None => Duration::from_secs(3600),
                Some(Reverse((at, ..))) => at.saturating_duration_since(now),
            };
            if wait.is_zero() {
                if let Some(Reverse((_, _, to, packet))) = delayed.0.pop() {
                    self.write(usize::from(to), &packet);
                }
                continue;
            }
            delayed = self.arrival.wait_timeout(delayed, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

/// The reset with which a closed port responds to this IPv4 packet, if it is for that TCP port (RFC 9293, 3.10.7.1).
fn reset_for(packet: &[u8], port: u16) -> Option<Vec<u8>> {
    const TCP: u8 = 6;
    const RST: u8 = 0x04;
    const ACK: u8 = 0x10;
    let segment = packet.get(usize::from(packet[0] & 0xf) * 4..)?.get(..20)?;
    if packet[9] != TCP || segment[2..4] != port.to_be_bytes() || segment[13] & RST != 0 {
        return None;
    }
    let (sequence, acknowledged) = (u32::from_be_bytes(segment[4..8].try_into().ok()?), &segment[8..12]);
    let numbers = if segment[13] & ACK == 0 {
        [&[0; 4][..], &sequence.wrapping_add(1).to_be_bytes(), &[0x50, RST | ACK]].concat()
    } else {
        [acknowledged, &[0; 4], &[0x50, RST]].concat()
    };
    let addresses = [&packet[16..20], &packet[12..16]].concat();
    let mut tcp = [&segment[2..4], &segment[..2], &numbers, &[0; 6]].concat();
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, 20], &tcp].concat());
    tcp[16..18].copy_from_slice(&sum);
    let mut header = [&[0x45, 0, 0, 40, 0, 0, 0, 0, 64, TCP, 0, 0], &addresses[..]].concat();
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum);
    Some([header, tcp].concat())
}

/// RFC 1071, for an even number of bytes.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    (!bytes.as_chunks().0.iter().fold(0, add)).to_be_bytes()
}

/// Creates the host's TUN device in its namespace. Packets that the host sends are read from the returned file.
fn device(host: u8) -> anyhow::Result<File> {
    let (name, address) = (format!("q{host}"), format!("{}/24", address(host)));
    let file = attach(&name).with_context(|| format!("failed to create the TUN device {name}"))?;
    if host == CLIENTS {
        command("ip", &["addr", "add", &address, "dev", &name])?;
        command("ip", &["link", "set", &name, "up"])?;
        return Ok(file);
    }
    let namespace = namespace(host);
    command("ip", &["netns", "add", &namespace])?;
    command("ip", &["link", "set", &name, "netns", &namespace])?;
    command("ip", &["-n", &namespace, "addr", "add", &address, "dev", &name])?;
    command("ip", &["-n", &namespace, "link", "set", "lo", "up"])?;
    command("ip", &["-n", &namespace, "link", "set", &name, "up"])?;
    Ok(file)
}

fn attach(name: &str) -> anyhow::Result<File> {
    use rustix::ioctl::{Setter, ioctl};
    const TUNSETIFF: rustix::ioctl::Opcode = 0x4004_54ca;
    const IFF_TUN_WITHOUT_HEADER: u16 = 0x0001 | 0x1000;
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    // `struct ifreq`: the name in 16 bytes, then the flags.
    let mut request = [0_u8; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&IFF_TUN_WITHOUT_HEADER.to_ne_bytes());
    // SAFETY: TUNSETIFF reads (and writes back) a `struct ifreq`, which is 40 bytes; the setter owns them for the call.
    unsafe { ioctl(&file, Setter::<TUNSETIFF, [u8; 40]>::new(request))? };
    Ok(file)
}

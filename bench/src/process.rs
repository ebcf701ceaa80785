//! Servers under measurement, one or a cluster of them: started on free ports and folders of their own, their cost read
//! from the operating system's books and added up.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use production::{delay, slow_fsync};

use crate::ports::free_port;
use crate::tls;

/// Which implementation runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Go,
    Ours,
}

/// Running servers. Killed when dropped.
pub struct Server {
    children: Vec<Child>,
    /// How each was started.
    commands: Vec<Command>,
    /// Where each serves clients.
    pub endpoints: Vec<String>,
    /// Where each says whether it is well, without TLS.
    health: Vec<String>,
    /// From start of the process to its first answer.
    pub started_in: Duration,
    fsync_delay: Duration,
    _proxies: Vec<delay::Proxy>,
}

/// What a server has cost so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// User and system time of all its threads, from the scheduler's own clock.
    pub cpu: Duration,
    /// Memory of its own at this moment, without file pages, in bytes.
    pub rss_anon: u64,
    /// The most memory it ever had, file pages included, in bytes.
    pub peak: u64,
}

impl Server {
    /// Starts `binary` on `data` and waits until it answers.
    pub fn start(binary: &Path, data: &Path, extra: &[&str]) -> anyhow::Result<Server> {
        Server::start_cluster(binary, data, 1, extra)
    }

    /// Starts a cluster of `count` members on folders below `data` (a member alone on `data` itself) and waits until
    /// all answer.
    pub fn start_cluster(binary: &Path, data: &Path, count: usize, extra: &[&str]) -> anyhow::Result<Server> {
        Server::start_delayed(binary, data, count, extra, Duration::ZERO, Duration::ZERO)
    }

    /// The same with a round-trip time between the members and slower fsyncs.
    pub fn start_delayed(
        binary: &Path,
        data: &Path,
        count: usize,
        extra: &[&str],
        round_trip: Duration,
        fsync_delay: Duration,
    ) -> anyhow::Result<Server> {
        let (mut ports, mut listen_urls, mut proxies) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..count {
            let mut peer = free_port();
            listen_urls.push(format!("{}://127.0.0.1:{peer}", tls::scheme()));
            if !round_trip.is_zero() {
                let local = |port| ([127, 0, 0, 1], port).into();
                let proxy = delay::Proxy::start(local(0), local(peer), round_trip)?;
                peer = proxy.address().port();
                proxies.push(proxy);
            }
            ports.push((free_port(), peer));
        }
        let peer_urls: Vec<String> = ports
            .iter()
            .map(|(_, peer)| format!("{}://127.0.0.1:{peer}", tls::scheme()))
            .collect();
        let cluster: Vec<String> = peer_urls.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
        let begun = Instant::now();
        let mut server = Server {
            children: Vec::new(),
            commands: Vec::new(),
            endpoints: ports.iter().map(|(client, _)| format!("127.0.0.1:{client}")).collect(),
            health: ports.iter().map(|_| format!("127.0.0.1:{}", free_port())).collect(),
            started_in: Duration::ZERO,
            fsync_delay,
            _proxies: proxies,
        };
        for (number, peer_url) in peer_urls.iter().enumerate() {
            let data = if count == 1 {
                data.to_path_buf()
            } else {
                data.join(format!("m{number}"))
            };
            std::fs::create_dir_all(data.parent().unwrap_or(&data))?;
            let client_url = format!("{}://{}", tls::scheme(), server.endpoints[number]);
            let mut command = Command::new(binary);
            command
                .args(["--name", &format!("m{number}"), &format!("--data-dir={}", data.display())])
                .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
                .args([
                    "--listen-peer-urls",
                    &listen_urls[number],
                    "--initial-advertise-peer-urls",
                    peer_url,
                ])
                .args(["--initial-cluster", &cluster.join(","), "--quota-backend-bytes", "8589934592"])
                .arg(format!("--listen-metrics-urls=http://{}", server.health[number]))
                .args(tls::flags())
                .args(extra)
                .stdout(Stdio::null())
                .stderr(File::create(data.with_extension("log"))?);
            let child =
                slow_fsync::spawn(&mut command, fsync_delay).with_context(|| format!("start {}", binary.display()))?;
            server.children.push(child);
            server.commands.push(command);
        }
        server.ready().with_context(|| format!("see the logs at {}", data.display()))?;
        server.started_in = begun.elapsed();
        Ok(server)
    }

    /// The first member's.
    pub fn endpoint(&self) -> &str {
        &self.endpoints[0]
    }

    /// Waits until all answer.
    pub fn ready(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        for (child, endpoint) in self.children.iter_mut().zip(&self.health) {
            while !healthy(endpoint) {
                if let Some(status) = child.try_wait()? {
                    bail!("a server ended with {status}");
                }
                if begun.elapsed() > Duration::from_secs(300) {
                    bail!("a server did not answer within five minutes");
                }
                std::thread::sleep(Duration::from_millis(2));
            }
        }
        Ok(())
    }

    /// Kills one member at once.
    pub fn kill(&mut self, member: usize) -> anyhow::Result<()> {
        self.children[member].kill()?;
        self.children[member].wait()?;
        Ok(())
    }

    /// Starts a killed member again, as it was started first.
    pub fn start_again(&mut self, member: usize) -> anyhow::Result<()> {
        self.children[member] = slow_fsync::spawn(&mut self.commands[member], self.fsync_delay)?;
        Ok(())
    }

    /// What they have cost up to now, together.
    pub fn cost(&self) -> anyhow::Result<Cost> {
        let mut sum = Cost::default();
        for child in &self.children {
            let cost = cost_of(child)?;
            sum.cpu += cost.cpu;
            sum.rss_anon += cost.rss_anon;
            sum.peak += cost.peak;
        }
        Ok(sum)
    }

    /// How many threads they have, together.
    pub fn threads(&self) -> anyhow::Result<usize> {
        let count = |child: &Child| Ok(std::fs::read_dir(format!("/proc/{}/task", child.id()))?.count());
        self.children.iter().map(count).sum()
    }

    /// Ends them as an operator would and waits.
    pub fn stop(mut self) -> anyhow::Result<()> {
        for child in &self.children {
            Command::new("kill").arg("-TERM").arg(child.id().to_string()).status()?;
        }
        for child in &mut self.children {
            child.wait()?;
        }
        Ok(())
    }
}

fn cost_of(child: &Child) -> anyhow::Result<Cost> {
    let proc = PathBuf::from(format!("/proc/{}", child.id()));
    let mut cpu = Duration::ZERO;
    for task in std::fs::read_dir(proc.join("task"))? {
        // A thread may end between the listing and the reading; what it ran is lost to us, and tiny.
        if let Ok(text) = std::fs::read_to_string(task?.path().join("schedstat")) {
            cpu += Duration::from_nanos(text.split(' ').next().unwrap_or_default().parse()?);
        }
    }
    let status = std::fs::read_to_string(proc.join("status"))?;
    let kib = |key: &str| -> u64 {
        let line = status.lines().find(|line| line.starts_with(key)).unwrap_or_default();
        line.split_whitespace().nth(1).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0) * 1024
    };
    Ok(Cost {
        cpu,
        rss_anon: kib("RssAnon:"),
        peak: kib("VmHWM:"),
    })
}

impl Drop for Server {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Whether `/health` says so.
fn healthy(endpoint: &str) -> bool {
    use std::io::{Read, Write};
    let Ok(mut stream) = std::net::TcpStream::connect(endpoint) else {
        return false;
    };
    let _ = stream.set_read_timeout(Some(Duration::from_secs(5)));
    let mut answer = String::new();
    stream
        .write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .is_ok()
        && stream.read_to_string(&mut answer).is_ok()
        && answer.contains("\"true\"")
}

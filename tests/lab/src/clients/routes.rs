//! The clients that a scenario can name: a library, and its way to the cluster.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use api::pb::etcdserverpb as pb;
use testkit::member::{Member, MemberSpec};
use testkit::sandbox::command;

use crate::hosts::pki::{PASSWORD, PROXY, ROOT};
use crate::hosts::profile::Profile;
use crate::hosts::site::Site;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub name: &'static str,
    /// The command that `tests/lab/clients/install` provides.
    pub library: &'static str,
    reach: Reach,
    proxy: Option<Proxy>,
    /// The calls that it makes in turn, and how many it starts per second.
    pub methods: &'static [&'static str],
    pub rate: u32,
    pub has_streams: bool,
    pub lease_seconds: u32,
    /// Its calls need no quorum, so they must work from the beginning of a fault.
    pub is_local: bool,
}

/// The members that the client or its proxy knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Faulty,
    /// With the faulty one first.
    All,
    Others,
}

/// Each system runs its own build of the last two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proxy {
    Nginx,
    HaproxyTcp,
    HaproxyHttp2,
    Grpc,
    Gateway,
}

const fn route(name: &'static str, library: &'static str, reach: Reach, proxy: Option<Proxy>) -> Route {
    Route {
        name,
        library,
        reach,
        proxy,
        methods: &["put", "get"],
        rate: 3,
        has_streams: true,
        lease_seconds: 10,
        is_local: false,
    }
}

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    route("clientv3-one", "clientv3", Reach::Faulty, None),
    route("clientv3-all", "clientv3", Reach::All, None),
    route("nginx-one", "clientv3", Reach::Faulty, Some(Proxy::Nginx)),
    route("nginx-all", "clientv3", Reach::All, Some(Proxy::Nginx)),
    route("haproxy-tcp", "clientv3", Reach::All, Some(Proxy::HaproxyTcp)),
    route("haproxy-h2", "clientv3", Reach::All, Some(Proxy::HaproxyHttp2)),
    route("jetcd-one", "jetcd", Reach::Faulty, None),
    route("jetcd-all", "jetcd", Reach::All, None),
    // Python's etcd3 takes only one endpoint.
    route("python-one", "python", Reach::Faulty, None),
    route("node-one", "node", Reach::Faulty, None),
    route("node-all", "node", Reach::All, None),
    route("grpc-proxy", "clientv3", Reach::All, Some(Proxy::Grpc)),
    route("gateway", "clientv3", Reach::All, Some(Proxy::Gateway)),
    route("etcdctl", "etcdctl", Reach::All, None),
    // The lease leaves the 7 s after which a stalled member moves keep-alives, although its last renewal was 5 s ago.
    Route { rate: 30, lease_seconds: 15, ..route("clientv3-busy", "clientv3", Reach::All, None) },
    Route { rate: 10, methods: &["local"], has_streams: false, is_local: true, ..route("local-reads", "clientv3", Reach::Faulty, None) },
    Route { rate: 100, methods: &["put"], has_streams: false, ..route("other-puts", "clientv3", Reach::Others, None) },
    Route { rate: 20, methods: &["check", "renew", "lock", "watch"], ..route("other-locks", "clientv3", Reach::Others, None) },
    Route { rate: 20, ..route("api-server", "api-server", Reach::All, None) },
];

/// Each route has a subnet of its own, because Quorate recognizes clients by their address, and not every library can
/// bind one. So each member has an address in that subnet, and the kernel picks the matching source.
pub(crate) fn addresses(host: u8) -> impl Iterator<Item = Ipv4Addr> {
    (1..=ROUTES.len() as u8).map(move |subnet| Ipv4Addr::new(10, 77, subnet, host))
}

/// Where a session connects to.
pub(crate) struct Entrance {
    pub endpoints: Vec<String>,
    /// The number of members that its streams can reach.
    pub members: usize,
    pub proxy: Option<Member>,
}

impl Route {
    pub(crate) fn all() -> impl Iterator<Item = Route> {
        ROUTES.iter().copied()
    }

    pub(crate) fn named(name: &str) -> anyhow::Result<Route> {
        let names = || Route::all().map(|route| route.name).collect::<Vec<_>>().join(", ");
        let found = Route::all().find(|route| route.name == name);
        found.with_context(|| format!("unknown client {name:?}; there are {}", names()))
    }

    pub(crate) fn supports(&self, profile: Profile) -> bool {
        let is_ours = matches!(self.proxy, None | Some(Proxy::Grpc | Proxy::Gateway));
        profile == Profile::Plain || is_ours && ["clientv3", "etcdctl"].contains(&self.library)
    }

    /// Whether its library resumes a watch without a gap or a repeat.
    pub(crate) fn resumes_exactly(&self) -> bool {
        ["clientv3", "etcdctl"].contains(&self.library)
    }

    fn index(&self) -> usize {
        ROUTES.iter().position(|route| route.name == self.name).expect("it is in the table")
    }

    /// Adds the route's subnet, and starts its proxy.
    pub(crate) fn open(&self, site: &Site, target: u8) -> anyhow::Result<Entrance> {
        let address = |host: u8| addresses(host).nth(self.index()).expect("one for each route");
        command("ip", &["address", "add", &format!("{}/24", address(100)), "dev", "q100"])?;
        let mut hosts = Vec::from_iter(site.roster());
        for host in &hosts {
            let (namespace, device) = (format!("m{host}"), format!("q{host}"));
            command(
                "ip",
                &[
                    "-netns",
                    &namespace,
                    "address",
                    "add",
                    &format!("{}/24", address(*host)),
                    "dev",
                    &device,
                ],
            )?;
        }
        let first = hosts.iter().position(|host| *host == target).context("the target is no member")?;
        hosts.rotate_left(first);
        hosts.retain(|host| self.reach == Reach::All || (*host == target) == (self.reach == Reach::Faulty));
        let members: Vec<String> = hosts.iter().map(|host| format!("{}:2379", address(*host))).collect();
        let listen = format!("127.0.0.1:{}", 3000 + self.index());
        let (endpoints, proxy) = match self.proxy {
            None if site.profile().has_tls() => (members.iter().map(|it| site.profile().url(it)).collect(), None),
            None => (members, None),
            Some(Proxy::Grpc) => (vec![listen.clone()], Some(self.start_at_target(site, &listen, &members, target)?)),
            // It forwards TCP, and so TLS.
            Some(Proxy::Gateway) => (vec![site.profile().url(&listen)], Some(self.start(site, &listen, &members)?)),
            Some(_) => (vec![listen.clone()], Some(self.start(site, &listen, &members)?)),
        };
        Ok(Entrance {
            endpoints,
            members: hosts.len(),
            proxy,
        })
    }

    fn start(&self, site: &Site, listen: &str, members: &[String]) -> anyhow::Result<Member> {
        let file = site.dir.join(format!("{}.conf", self.name)).display().to_string();
        let etcd = site.trial.paths.of(site.scenario().members[0])?.join("etcd");
        let shipped = format!("{} start --listen-addr={listen}", self.name);
        let (binary, arguments, configuration) = match self.proxy.context("no proxy")? {
            Proxy::Nginx => ("nginx".into(), format!("-p / -e stderr -c {file}"), nginx(&file, listen, members)),
            Proxy::HaproxyTcp => ("haproxy".into(), format!("-db -f {file}"), haproxy("tcp", "", listen, members)),
            Proxy::HaproxyHttp2 => (
                "haproxy".into(),
                format!("-db -f {file}"),
                haproxy("http", "proto h2", listen, members),
            ),
            // With the default delay, etcd's would not work again in time after a rolling restart.
            Proxy::Gateway => (
                etcd,
                format!("{shipped} --retry-delay=20s --endpoints={}", members.join(",")),
                String::new(),
            ),
            Proxy::Grpc => {
                let urls: Vec<String> = members.iter().map(|member| site.profile().url(member)).collect();
                let files = site.credentials(PROXY).into_iter().filter(|(name, _)| *name != "USER");
                let files: String = files.map(|(name, file)| format!(" --{}={file}", name.to_lowercase())).collect();
                (
                    etcd,
                    format!("{shipped} --advertise-client-url= --endpoints={}{files}", urls.join(",")),
                    String::new(),
                )
            }
        };
        std::fs::write(&file, configuration)?;
        let path = format!("{}:/usr/sbin", std::env::var("PATH")?);
        let spec = MemberSpec {
            binary: Some(binary),
            arguments: Some(arguments.split(' ').map(String::from).collect()),
            environment: vec![("GOMAXPROCS".to_owned(), "1".to_owned()), ("PATH".to_owned(), path)],
            log: site.dir.join(format!("{}.log", self.name)),
            ..MemberSpec::on_ports(&site.dir, 0, 0)
        };
        let mut process = spec.spawn();
        // A connection would advance the proxy's round robin past the faulty member.
        let listener = format!(":{:04X} 00000000:0000 0A", 3000 + self.index());
        while !std::fs::read_to_string("/proc/net/tcp")?.contains(&listener) {
            ensure!(process.is_running(), "{} has exited:\n{}", self.name, process.log_text());
            site.check_deadline("a proxy to listen")?;
            site.sleep(Duration::from_millis(10));
        }
        Ok(process)
    }

    /// Starts proxies until one uses the faulty member. Ours picks one member at random, and etcd's uses all in turn.
    fn start_at_target(&self, site: &Site, listen: &str, members: &[String], target: u8) -> anyhow::Result<Member> {
        let id = site.member_at(target)?.context("the target is no member")?.id;
        site.retry("a proxy that uses the faulty member", || {
            let process = self.start(site, listen, members)?;
            let client = client::Client::new(client::Options {
                endpoints: vec![listen.parse()?],
                request_timeout: Some(Duration::from_secs(10)),
                ..client::Options::default()
            });
            if site.profile() == Profile::Passwords {
                site.block_on(client.login(ROOT, PASSWORD))?;
            }
            let request = pb::RangeRequest {
                key: "load".into(),
                ..Default::default()
            };
            for _ in 0..2 * members.len() {
                if site
                    .block_on(client.range(&request))?
                    .header
                    .is_some_and(|header| header.member_id == id)
                {
                    return Ok(process);
                }
            }
            Err(anyhow!("it uses another one"))
        })
    }
}

fn nginx(file: &str, listen: &str, members: &[String]) -> String {
    let directories =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path {file}.tmp;"));
    format!(
        "daemon off; master_process off; pid {file}.pid; events {{}}
         http {{
           access_log off; {}
           upstream members {{ server {}; }}
           server {{
             listen {listen} http2;
             client_body_timeout 1h;
             location / {{ grpc_pass grpc://members; grpc_read_timeout 1h; grpc_send_timeout 1h; }}
           }}
         }}\n",
        directories.concat(),
        members.join("; server ")
    )
}

/// It balances connections in the mode `tcp`, and calls in the mode `http`.
fn haproxy(mode: &str, protocol: &str, listen: &str, members: &[String]) -> String {
    let server = |(index, member)| format!("server s{index} {member} check {protocol}\n");
    format!(
        "global\nmaxconn 200\nnbthread 1\nlisten members\nmode {mode}\nbind {listen} {protocol}\nbalance roundrobin\n\
         timeout connect 5s\ntimeout client 1h\ntimeout server 1h\n{}",
        members.iter().enumerate().map(server).collect::<String>()
    )
}

//! A fixture of three members, started with the flags of the high-availability handbook.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::Status;
use http2::client::Client;
use prost::Message;

use crate::authority::Authority;
use crate::harness::{Member, Plan, call, connect, connect_over};
use crate::wait::{so, until};

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
pub const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
pub const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
pub const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
pub const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
pub const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";

/// How a member receives its settings.
#[derive(Clone, Copy)]
pub enum Way {
    /// `--flag=value`
    Equals,
    /// `--flag value`
    Apart,
    /// `ETCD_FLAG=value`
    Environment,
    /// A YAML file, passed with `--config-file`.
    File,
}

/// The members of one cluster, addressed by index. A member that is not running is `None`.
pub struct Cluster {
    pub plans: Vec<Plan>,
    pub members: Vec<Option<Member>>,
    pub tls: Option<Authority>,
}

impl Cluster {
    /// Starts three members of a new cluster, each with a different [`ConfigStyle`]. Does not wait until they serve.
    pub fn start(folder: &Path, tls: Option<Authority>) -> Cluster {
        Cluster::start_with(folder, tls, &[])
    }

    /// Like [`Self::start`], with extra flags for every member.
    pub fn start_with(folder: &Path, tls: Option<Authority>, more: &[(&'static str, &str)]) -> Cluster {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let mut plans: Vec<Plan> = (0..3).map(|place| named_plan(folder, place)).collect();
        let initial: Vec<String> = plans
            .iter()
            .enumerate()
            .map(|(place, plan)| format!("m{place}={scheme}://127.0.0.1:{}", plan.peer_port))
            .collect();
        let ways = if tls.is_some() {
            [Way::Apart, Way::Equals, Way::File]
        } else {
            [Way::Equals, Way::Apart, Way::Environment]
        };
        for (place, way) in ways.into_iter().enumerate() {
            let mut flags = flags(place, &plans[place], scheme, &initial.join(","), "new");
            flags.extend(more.iter().map(|(name, value)| (*name, (*value).to_owned())));
            if more.iter().any(|(name, _)| *name == "peer-auto-tls") {
                let among_members = |name: &str| name.contains("peer-urls") || name == "initial-cluster";
                for (_, value) in flags.iter_mut().filter(|(name, _)| among_members(name)) {
                    *value = value.replace("http:", "https:");
                }
            }
            if let Some(authority) = &tls {
                flags.extend(authority.flags_of("member"));
            }
            tell(&mut plans[place], folder, place, &flags, way);
        }
        let members = plans.iter().map(|plan| Some(plan.spawn())).collect();
        Cluster { plans, members, tls }
    }

    pub async fn client(&self, place: usize) -> std::io::Result<Client> {
        let endpoint = format!("127.0.0.1:{}", self.plans[place].client_port);
        let Some(authority) = &self.tls else {
            return connect(&endpoint).await;
        };
        let socket = tokio::net::TcpStream::connect(&endpoint).await?;
        let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("a name");
        let config = std::sync::Arc::new(authority.client(Some("member")));
        let stream = tokio_rustls::TlsConnector::from(config).connect(name, socket).await?;
        Ok(connect_over(&endpoint, stream))
    }

    /// Makes a unary call to a member, and retries until it succeeds.
    pub async fn ask<A: Message + Default>(&self, place: usize, path: &'static str, request: &impl Message) -> A {
        let ask = async || self.try_ask(place, path, request).await;
        until(ask, || format!("{path} of m{place}\n{}", self.log(place))).await
    }

    /// Makes one attempt, on a new connection.
    pub async fn try_ask<A: Message + Default>(
        &self,
        place: usize,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, String> {
        let client = self.client(place).await.map_err(|error| error.to_string())?;
        call(&client, path, request).await.map_err(|status: Status| format!("{status:?}"))
    }

    pub fn log(&self, place: usize) -> String {
        self.members.iter().flatten().for_each(Member::await_log);
        std::fs::read_to_string(&self.plans[place].log).unwrap_or_default()
    }

    pub async fn put(&self, place: usize, key: &str, value: &str) {
        let request = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..Default::default()
        };
        let _: pb::PutResponse = self.ask(place, PUT, &request).await;
    }

    pub async fn get(&self, place: usize, key: &str, serializable: bool) -> Option<String> {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            serializable,
            ..Default::default()
        };
        let answer: pb::RangeResponse = self.ask(place, RANGE, &request).await;
        answer.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    }

    pub async fn status(&self, place: usize) -> pb::StatusResponse {
        self.ask(place, STATUS, &pb::StatusRequest::default()).await
    }

    /// Waits until all running members agree on a running leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let look = async || {
            let mut seen = Vec::new();
            for place in self.running() {
                let status = self.status(place).await;
                seen.push((place, status.header.map_or(0, |header| header.member_id), status.leader));
            }
            let leader = seen[0].2;
            let own = seen.iter().find(|(_, id, _)| *id == leader);
            let agreed = own.filter(|_| seen.iter().all(|(.., led_by)| *led_by == leader));
            agreed
                .map(|(place, ..)| *place)
                .ok_or(format!("no agreement on a leader: {seen:?}"))
        };
        until(look, || self.log(0)).await
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|place| self.members[*place].is_some()).collect()
    }

    pub fn kill(&mut self, place: usize) {
        self.members[place].take().expect("it runs").kill();
    }

    /// Sends SIGSTOP, which leaves the member's connections open.
    pub fn freeze(&self, place: usize) {
        self.members[place].as_ref().expect("it runs").signal("-STOP");
    }

    pub fn restart(&mut self, place: usize) {
        self.members[place] = Some(self.plans[place].spawn());
    }

    /// Waits until all running members have the same revision and HashKV.
    pub async fn agree(&self) {
        let look = async || {
            let mut hashes = Vec::new();
            for place in self.running() {
                let hash: pb::HashKvResponse = self.ask(place, HASH_KV, &pb::HashKvRequest::default()).await;
                hashes.push((hash.header.map_or(0, |header| header.revision), hash.hash));
            }
            let same = hashes.windows(2).all(|pair| pair[0] == pair[1]);
            so(same, &format!("the members differ: {hashes:?}")).map_err(str::to_owned)
        };
        until(look, String::new).await;
    }
}

pub fn named_plan(folder: &Path, place: usize) -> Plan {
    let mut plan = Plan::new(folder);
    plan.data = folder.join(format!("m{place}"));
    plan.log = folder.join(format!("m{place}.log"));
    plan
}

/// The flags from the handbook, named as on the command line.
pub fn flags(place: usize, plan: &Plan, scheme: &str, initial: &str, state: &str) -> Vec<(&'static str, String)> {
    let client = format!("{scheme}://127.0.0.1:{}", plan.client_port);
    let peer = format!("{scheme}://127.0.0.1:{}", plan.peer_port);
    vec![
        ("name", format!("m{place}")),
        ("data-dir", plan.data.display().to_string()),
        ("listen-client-urls", client.clone()),
        ("advertise-client-urls", client),
        ("listen-peer-urls", peer.clone()),
        ("initial-advertise-peer-urls", peer),
        ("initial-cluster", initial.to_owned()),
        ("initial-cluster-token", "handbook".to_owned()),
        ("initial-cluster-state", state.to_owned()),
    ]
}

/// Makes `plan` pass `flags` in the given style.
pub fn tell(plan: &mut Plan, folder: &Path, place: usize, flags: &[(&str, String)], way: Way) {
    let mut arguments = Vec::new();
    match way {
        Way::Equals => arguments.extend(flags.iter().map(|(name, value)| format!("--{name}={value}"))),
        Way::Apart => {
            for (name, value) in flags {
                // A boolean flag does not take its value as a separate argument.
                match value.as_str() {
                    "true" => arguments.push(format!("--{name}")),
                    value => arguments.extend([format!("--{name}"), value.to_owned()]),
                }
            }
        }
        Way::Environment => {
            let variable = |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            plan.environment
                .extend(flags.iter().map(|(name, value)| (variable(name), value.clone())));
        }
        Way::File => {
            let path = folder.join(format!("m{place}.yaml"));
            std::fs::write(&path, yaml(flags)).expect("the file is written");
            arguments.push(format!("--config-file={}", path.display()));
        }
    }
    plan.arguments = Some(arguments);
}

/// Renders flags as a configuration file, which has separate sections for client and peer TLS.
fn yaml(flags: &[(&str, String)]) -> String {
    let (mut top, mut client, mut peer) = (String::new(), String::new(), String::new());
    for (name, value) in flags {
        let secure = name.contains("cert") || name.contains("key-file") || name.contains("ca-file");
        let (section, key) = match name.strip_prefix("peer-").filter(|_| secure) {
            Some(key) => (&mut peer, key),
            None if secure => (&mut client, *name),
            None => (&mut top, *name),
        };
        let indent = if secure { "  " } else { "" };
        section.push_str(&format!("{indent}{key}: {value}\n"));
    }
    format!("{top}client-transport-security:\n{client}peer-transport-security:\n{peer}")
}

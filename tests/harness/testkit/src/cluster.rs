//! A fixture of three members, started with the flags of the high-availability handbook.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use bytes::Bytes;
use http2::{Client, Status};
use prost::Message;

use crate::certificates::TestCa;
use crate::member::{Member, MemberSpec, Signal};
use crate::requests::{call, connect, connect_over};
use crate::wait::{ensure, until};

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
pub enum ConfigStyle {
    /// `--flag=value`
    Equals,
    /// `--flag value`
    Separate,
    /// `ETCD_FLAG=value`
    Environment,
    /// A YAML file, passed with `--config-file`.
    File,
}

/// The members of one cluster, addressed by index. A member that is not running is `None`.
pub struct Cluster {
    pub specs: Vec<MemberSpec>,
    pub members: Vec<Option<Member>>,
    pub tls: Option<TestCa>,
}

impl Cluster {
    /// Starts three members of a new cluster, each with a different [`ConfigStyle`]. Does not wait until they serve.
    pub fn start(dir: &Path, tls: Option<TestCa>) -> Cluster {
        Cluster::start_with(dir, tls, &[])
    }

    /// Like [`Self::start`], with extra flags for every member.
    pub fn start_with(dir: &Path, tls: Option<TestCa>, extra_flags: &[(&'static str, &str)]) -> Cluster {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let mut specs: Vec<MemberSpec> = (0..3).map(|index| named_spec(dir, index)).collect();
        let initial: Vec<String> = specs
            .iter()
            .enumerate()
            .map(|(index, spec)| format!("m{index}={scheme}://127.0.0.1:{}", spec.peer_port))
            .collect();
        let styles = if tls.is_some() {
            [ConfigStyle::Separate, ConfigStyle::Equals, ConfigStyle::File]
        } else {
            [ConfigStyle::Equals, ConfigStyle::Separate, ConfigStyle::Environment]
        };
        for (index, style) in styles.into_iter().enumerate() {
            let mut flags = flags(index, &specs[index], scheme, &initial.join(","), "new");
            flags.extend(extra_flags.iter().map(|(name, value)| (*name, (*value).to_owned())));
            if extra_flags.iter().any(|(name, _)| *name == "peer-auto-tls") {
                let has_peer_urls = |name: &str| name.contains("peer-urls") || name == "initial-cluster";
                for (_, value) in flags.iter_mut().filter(|(name, _)| has_peer_urls(name)) {
                    *value = value.replace("http:", "https:");
                }
            }
            if let Some(ca) = &tls {
                flags.extend(ca.mtls_flags("member"));
            }
            configure(&mut specs[index], dir, index, &flags, style);
        }
        let members = specs.iter().map(|spec| Some(spec.spawn())).collect();
        Cluster { specs, members, tls }
    }

    pub async fn client(&self, index: usize) -> std::io::Result<Client> {
        let endpoint = format!("127.0.0.1:{}", self.specs[index].client_port);
        let Some(ca) = &self.tls else {
            return connect(&endpoint).await;
        };
        let socket = tokio::net::TcpStream::connect(&endpoint).await?;
        let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("a name");
        let config = std::sync::Arc::new(ca.client(Some("member")));
        let stream = tokio_rustls::TlsConnector::from(config).connect(name, socket).await?;
        Ok(connect_over(&endpoint, stream))
    }

    /// Makes a unary call to a member, and retries until it succeeds.
    pub async fn call<A: Message + Default>(&self, index: usize, path: &'static str, request: &impl Message) -> A {
        let attempt = async || self.try_call(index, path, request).await;
        until(attempt, || format!("{path} of m{index}\n{}", self.log(index))).await
    }

    /// Makes one attempt, on a new connection.
    pub async fn try_call<A: Message + Default>(
        &self,
        index: usize,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A, String> {
        let client = self.client(index).await.map_err(|error| error.to_string())?;
        call(&client, path, request).await.map_err(|status: Status| format!("{status:?}"))
    }

    pub fn log(&self, index: usize) -> String {
        self.members.iter().flatten().for_each(Member::await_log);
        std::fs::read_to_string(&self.specs[index].log).unwrap_or_default()
    }

    pub async fn put(&self, index: usize, key: &str, value: &str) {
        let request = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..Default::default()
        };
        let _: pb::PutResponse = self.call(index, PUT, &request).await;
    }

    pub async fn get(&self, index: usize, key: &str, serializable: bool) -> Option<String> {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            serializable,
            ..Default::default()
        };
        let response: pb::RangeResponse = self.call(index, RANGE, &request).await;
        response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    }

    pub async fn status(&self, index: usize) -> pb::StatusResponse {
        self.call(index, STATUS, &pb::StatusRequest::default()).await
    }

    /// Waits until all running members agree on a running leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let check = async || {
            let mut seen = Vec::new();
            for index in self.running() {
                let status = self.status(index).await;
                seen.push((index, status.header.map_or(0, |header| header.member_id), status.leader));
            }
            let leader = seen[0].2;
            let own = seen.iter().find(|(_, id, _)| *id == leader);
            let agreed = own.filter(|_| seen.iter().all(|(.., led_by)| *led_by == leader));
            agreed
                .map(|(index, ..)| *index)
                .ok_or(format!("no agreement on a leader: {seen:?}"))
        };
        until(check, || self.log(0)).await
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|index| self.members[*index].is_some()).collect()
    }

    pub fn kill(&mut self, index: usize) {
        self.members[index].take().expect("the member is running").kill();
    }

    /// Waits until a member has had both kinds of stream to and from each peer. Only then can it notice that one exits.
    pub async fn wait_for_streams(&self, index: usize) {
        let member = self.members[index].as_ref().expect("a running member");
        let established = "established TCP streaming connection with remote peer";
        crate::wait::wait_for_log(member, established, 4 * (self.members.len() - 1)).await;
    }

    /// Sends SIGSTOP, which leaves the member's connections open.
    pub fn freeze(&self, index: usize) {
        self.members[index].as_ref().expect("the member is running").signal(Signal::STOP);
    }

    pub fn thaw(&self, index: usize) {
        self.members[index].as_ref().expect("the member is running").signal(Signal::CONT);
    }

    pub fn add_flags(&mut self, index: usize, flags: &[&str]) {
        let arguments = self.specs[index].arguments.as_mut().expect("the member is configured by flags");
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }

    pub fn restart(&mut self, index: usize) {
        self.members[index] = Some(self.specs[index].spawn());
    }

    /// Waits until all running members have the same revision and HashKV.
    pub async fn wait_for_convergence(&self) {
        let check = async || {
            let mut hashes = Vec::new();
            for index in self.running() {
                let hash: pb::HashKvResponse = self.call(index, HASH_KV, &pb::HashKvRequest::default()).await;
                hashes.push((hash.header.map_or(0, |header| header.revision), hash.hash));
            }
            let same = hashes.windows(2).all(|pair| pair[0] == pair[1]);
            ensure(same, &format!("the members differ: {hashes:?}")).map_err(str::to_owned)
        };
        until(check, String::new).await;
    }
}

pub fn named_spec(dir: &Path, index: usize) -> MemberSpec {
    let mut spec = MemberSpec::new(dir);
    spec.data = dir.join(format!("m{index}"));
    spec.log = dir.join(format!("m{index}.log"));
    spec
}

/// The flags from the handbook, named as on the command line.
pub fn flags(index: usize, spec: &MemberSpec, scheme: &str, initial: &str, state: &str) -> Vec<(&'static str, String)> {
    let client = format!("{scheme}://127.0.0.1:{}", spec.client_port);
    let peer = format!("{scheme}://127.0.0.1:{}", spec.peer_port);
    vec![
        ("name", format!("m{index}")),
        ("data-dir", spec.data.display().to_string()),
        ("listen-client-urls", client.clone()),
        ("advertise-client-urls", client),
        ("listen-peer-urls", peer.clone()),
        ("initial-advertise-peer-urls", peer),
        ("initial-cluster", initial.to_owned()),
        ("initial-cluster-token", "handbook".to_owned()),
        ("initial-cluster-state", state.to_owned()),
    ]
}

/// Makes `spec` pass `flags` in the given style.
pub fn configure(spec: &mut MemberSpec, dir: &Path, index: usize, flags: &[(&str, String)], style: ConfigStyle) {
    let mut arguments = Vec::new();
    match style {
        ConfigStyle::Equals => arguments.extend(flags.iter().map(|(name, value)| format!("--{name}={value}"))),
        ConfigStyle::Separate => {
            for (name, value) in flags {
                // A boolean flag does not take its value as a separate argument.
                match value.as_str() {
                    "true" => arguments.push(format!("--{name}")),
                    value => arguments.extend([format!("--{name}"), value.to_owned()]),
                }
            }
        }
        ConfigStyle::Environment => {
            let variable = |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            spec.environment
                .extend(flags.iter().map(|(name, value)| (variable(name), value.clone())));
        }
        ConfigStyle::File => {
            let path = dir.join(format!("m{index}.yaml"));
            std::fs::write(&path, yaml(flags)).expect("the file is written");
            arguments.push(format!("--config-file={}", path.display()));
        }
    }
    spec.arguments = Some(arguments);
}

/// Renders flags as a configuration file, which has separate sections for client and peer TLS.
fn yaml(flags: &[(&str, String)]) -> String {
    let (mut top, mut client, mut peer) = (String::new(), String::new(), String::new());
    for (name, value) in flags {
        let is_tls = name.contains("cert") || name.contains("key-file") || name.contains("ca-file");
        let (section, full_key) = match name.strip_prefix("peer-").filter(|_| is_tls) {
            Some(key) => (&mut peer, key),
            None if is_tls => (&mut client, *name),
            None => (&mut top, *name),
        };
        let key = full_key.strip_prefix("cert-").filter(|key| key.starts_with("allowed-"));
        let (key, value) = key.map_or((full_key, value.clone()), |key| (key, format!("[{value}]")));
        let indent = if is_tls { "  " } else { "" };
        section.push_str(&format!("{indent}{key}: {value}\n"));
    }
    for (name, section) in [("client", client), ("peer", peer)] {
        // etcd rejects an empty section for peers.
        if !section.is_empty() {
            top.push_str(&format!("{name}-transport-security:\n{section}"));
        }
    }
    top
}

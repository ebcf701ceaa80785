//! What was observed of a cluster. As JSON, it is the support bundle; docs/reference/doctor.md describes the format.

use std::collections::{BTreeMap, BTreeSet};

use api::pb::quorate::{MemberInfo, ReportResponse, SpaceResponse, TrafficRow};
use serde::{Deserialize, Serialize};

use crate::Scrape;
use crate::failure::{RequestError, stored_errors, stored_hash_error};

const FORMAT: u64 = 1;

/// The flags that members should agree on, with etcd's defaults.
pub(crate) const SHARED_FLAGS: [(&str, &str); 9] = [
    ("heartbeat-interval", "100"),
    ("election-timeout", "1000"),
    ("max-request-bytes", "1572864"),
    ("max-txn-ops", "128"),
    ("max-learners", "1"),
    ("auto-compaction-mode", "periodic"),
    ("auto-compaction-retention", "0"),
    ("pre-vote", "true"),
    ("strict-reconfig-check", "true"),
];
pub(crate) const ADVERTISED_PEER_URLS: &str = "initial-advertise-peer-urls";
pub(crate) const LISTEN_PEER_URLS: &str = "listen-peer-urls";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Evidence {
    /// The Unix time at which the examination began. Other times count from it.
    pub time_ms: i64,
    /// The cluster that most endpoints belong to. Empty, like `members`, if no endpoint returned a member list.
    pub cluster_id: String,
    pub members: Vec<MemberInfo>,
    pub probes: Vec<Probe>,
    /// Of the members that returned one.
    pub hashes: Vec<Hash>,
    /// Why another member returned none.
    #[serde(flatten, with = "stored_hash_error")]
    pub hash_error: Option<RequestError>,
    /// The `https` peer URLs, if the doctor has a client certificate.
    pub peer_ports: Vec<PeerPort>,
}

/// The result of a request to a member's peer URL, with the doctor's client certificate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeerPort {
    /// The member's ID.
    pub member: String,
    pub url: String,
    pub access: PeerAccess,
    /// The port serves the same certificate that the doctor has.
    pub serves_our_certificate: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum PeerAccess {
    /// It responded, and asked for no certificate.
    Open,
    Accepted,
    /// It rejected the certificate, so the member has counted a failed handshake.
    Rejected,
    /// It asked for a certificate of another CA, so the doctor presented none.
    OtherCa,
    /// No member of this cluster responded in time.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A server's entry in its own member list.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Identity {
    pub id: String,
    pub name: String,
    pub client_urls: Vec<String>,
}

/// The evidence from one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Probe {
    pub endpoint: String,
    /// The ID of the member that advertises this endpoint, if any does.
    pub advertised_by: Option<String>,
    /// By the name of the failed request.
    #[serde(flatten, with = "stored_errors")]
    pub errors: BTreeMap<String, RequestError>,
    pub status: Option<Status>,
    /// `/metrics` at the start and at the end.
    pub scrapes: Vec<Scrape>,
    /// From the service if that is permitted, otherwise from `/diagnostics`.
    pub report: Option<ReportResponse>,
    /// At the start and at the end.
    pub space: Vec<SpaceResponse>,
    /// An etcd member's flags, from [`flags_of_command_line`].
    pub flags: BTreeMap<String, String>,
    /// The bounds of how far its clock is ahead of ours.
    pub clock_offset_ms: Option<(i64, i64)>,
    /// The latencies of trivial HTTP requests on one connection.
    pub response_times_us: Vec<u64>,
    /// The expiry of the certificate that it serves, in Unix time.
    pub certificate_expiry_seconds: Option<i64>,
    /// From when that certificate is valid.
    pub certificate_start_seconds: Option<i64>,
    /// The key through which Kubernetes compacts exists.
    pub is_kubernetes: bool,
    /// The key of the prefix quotas exists. Checked only for a member without a recorder.
    pub has_prefix_quotas: bool,
    /// Each began after the one before it had ended at every endpoint.
    pub reads: Vec<Read>,
    /// The members that responded here, each with its cluster's ID if that is known.
    pub responders: BTreeMap<String, String>,
    /// How the servers that responded here list themselves.
    pub identities: BTreeSet<Identity>,
    /// It lists proxies in place of members.
    pub is_proxy: bool,
    /// If it did not respond in time: whether its port accepts a TCP connection.
    pub accepts_connections: Option<bool>,
    /// The keys and the client addresses with the most traffic right after the examination.
    pub busiest_keys: Vec<TrafficRow>,
    pub busiest_clients: Vec<TrafficRow>,
    /// The duration of those samples.
    pub sample_ms: u64,
}

/// A linearizable read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Read {
    /// Empty if the response named none.
    pub member: String,
    /// 0 if the response named none.
    pub revision: i64,
    pub took_us: u64,
    /// Empty if it succeeded.
    pub error: String,
}

/// A member's HashKV.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hash {
    pub member: String,
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub id: String,
    pub cluster_id: String,
    pub leader: String,
    pub term: u64,
    pub version: String,
    /// Alarms, as `endpoint status` prints them.
    pub errors: Vec<String>,
    pub database_bytes: i64,
    pub in_use_bytes: i64,
    /// 0 before etcd 3.6.
    pub quota_bytes: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bundle<E> {
    doctor_bundle_format: u64,
    evidence: E,
}

impl Probe {
    /// Whether it is a proxy or a load balancer, and not a member.
    pub fn is_intermediary(&self) -> bool {
        self.is_proxy || self.responders.len() > 1
    }

    /// Records who responded. Behind an intermediary, keeps only what is known to come from one member: the difference
    /// between two members' counters means nothing.
    pub fn attribute(&mut self) {
        let of_status = self.status.iter().map(|status| (&status.id, &status.cluster_id));
        let named = of_status.chain(self.report.iter().map(|report| (&report.id, &report.cluster_id)));
        self.responders.extend(named.map(|(id, cluster)| (id.clone(), cluster.clone())));
        let readers = self.reads.iter().map(|read| &*read.member).filter(|id| !id.is_empty());
        for id in self.scrapes.iter().filter_map(Scrape::member_id).chain(readers) {
            self.responders.entry(id.to_owned()).or_default();
        }
        if !self.is_intermediary() {
            return;
        }
        let owner = self.member_id().map(str::to_owned);
        self.scrapes.retain(|scrape| scrape.member_id() == owner.as_deref());
        self.report.take_if(|report| Some(&report.id) != owner.as_ref());
        (self.clock_offset_ms, self.certificate_expiry_seconds) = (None, None);
        self.flags.clear();
        self.response_times_us.clear();
    }
}

impl Evidence {
    pub fn to_bundle(&self) -> Vec<u8> {
        let bundle = Bundle {
            doctor_bundle_format: FORMAT,
            evidence: self,
        };
        serde_json::to_vec(&bundle).expect("evidence has only string keys")
    }

    /// # Errors
    /// The file is not a bundle, or has a later format.
    pub fn from_bundle(file: &[u8]) -> Result<Evidence, String> {
        let file = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file);
        let invalid =
            |error| compat::strconv::printable(&format!("not a complete file from etcdctl doctor --save: {error}"));
        match serde_json::from_slice::<Bundle<serde::de::IgnoredAny>>(file)
            .map_err(invalid)?
            .doctor_bundle_format
        {
            FORMAT => Ok(serde_json::from_slice::<Bundle<Evidence>>(file).map_err(invalid)?.evidence),
            other => Err(format!("bundle format {other} is not supported; use the etcdctl that saved it")),
        }
    }
}

/// The flags that the rules need, from a member's command line. No other flag is kept, since it could hold a secret.
///
/// Defaults apply only if the command line names the member. Otherwise its settings come from variables or a file.
pub fn flags_of_command_line(words: &[String]) -> BTreeMap<String, String> {
    let mut given = BTreeMap::new();
    for (n, word) in words.iter().enumerate().filter(|(_, word)| word.starts_with('-')) {
        let next = words.get(n + 1).map(String::as_str).filter(|next| !next.starts_with('-'));
        let flag = word.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or((flag, next.unwrap_or("true")));
        given.insert(name, value);
    }
    if given.contains_key("config-file") {
        return BTreeMap::new();
    }
    let has_defaults = given.contains_key("name");
    let shared = SHARED_FLAGS.map(|(name, default)| (name, has_defaults.then_some(default)));
    let wanted = shared.into_iter().chain([(ADVERTISED_PEER_URLS, None), (LISTEN_PEER_URLS, None)]);
    let value = |(name, default): (&str, Option<&str>)| {
        Some((name.to_owned(), given.get(name).copied().or(default)?.to_owned()))
    };
    wanted.filter_map(value).collect()
}

//! What every part of the transport knows: who we are, our limits of patience, the doors to the member around us.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::pb::raftpb::{Message, MessageType};
use api::{ClusterId, MemberId};
use http::header::{HeaderName, InvalidHeaderValue};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::seam::{Connect, Host, Level, Log, Metrics, Refusal, Value};
use crate::version::{self, MajorMinor};

/// The header that tells one life of a member from another, in the answer to a posted MsgHup: two processes may take
/// themselves for the same member, and an address may lead back to whoever asks. Go's answers have none.
pub const LIFE: HeaderName = HeaderName::from_static("x-etcd-life");

/// Between two lines that say the same of what comes with every heartbeat and every attempt.
const REPETITION_PAUSE: Duration = Duration::from_secs(10);

/// Who this member is.
#[derive(Clone, Debug)]
pub struct Config {
    pub id: MemberId,
    pub cluster: ClusterId,
    /// Another number for each life of the member.
    pub life: u64,
    /// The advertised peer URLs.
    pub urls: Vec<String>,
    /// The version we state; [`api::SERVER_VERSION`] in the product.
    pub version: String,
    /// The oldest cluster we take part in; [`api::MIN_CLUSTER_VERSION`] in the product.
    pub min_cluster_version: String,
    pub timing: Timing,
}

/// How long and how often; the defaults are etcd's.
#[derive(Clone, Debug)]
pub struct Timing {
    /// To get a connection and its answer to a stream's request: one second and an election timeout.
    pub dial: Duration,
    /// Between two attempts to open a stream.
    pub redial: Duration,
    /// How long a stream, a sender of a request or an idle connection may be silent, and a write be stuck.
    pub silence: Duration,
    /// Between two heartbeats on a stream.
    pub link_heartbeat: Duration,
    /// How long a peer may take to answer a posted message.
    pub post_answer: Duration,
    /// How long a peer may take to store a snapshot that it has received in full.
    pub snapshot_answer: Duration,
    /// Between two probes.
    pub probe: Duration,
}

impl Timing {
    /// etcd's times for this election timeout.
    pub fn for_election(timeout: Duration) -> Timing {
        let silence = Duration::from_secs(5);
        Timing {
            dial: Duration::from_secs(1) + timeout,
            redial: Duration::from_millis(100),
            silence,
            link_heartbeat: silence / 3,
            post_answer: Duration::from_secs(30),
            snapshot_answer: Duration::from_secs(300),
            probe: Duration::from_secs(1),
        }
    }
}

impl Default for Timing {
    fn default() -> Timing {
        Timing::for_election(Duration::from_secs(1))
    }
}

/// A configuration that cannot be stated to peers.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("not a version: {0:?}")]
    Version(String),
    #[error("invalid HTTP header value: {0}")]
    Header(#[from] InvalidHeaderValue),
}

pub(crate) struct Shared {
    pub config: Config,
    pub version: MajorMinor,
    pub min_cluster_version: MajorMinor,
    /// What every request to a peer says of us.
    pub headers: HeaderMap,
    pub host: Arc<dyn Host>,
    pub connector: Arc<dyn Connect>,
    pub metrics: Arc<dyn Metrics>,
    pub log: Arc<dyn Log>,
    pub runtime: Handle,
    said: Mutex<HashMap<&'static str, Instant>>,
}

impl Shared {
    pub fn new(
        config: Config,
        host: Arc<dyn Host>,
        connector: Arc<dyn Connect>,
        metrics: Arc<dyn Metrics>,
        log: Arc<dyn Log>,
        runtime: Handle,
    ) -> Result<Shared, ConfigError> {
        let parse = |text: &str| version::parse(text).ok_or_else(|| ConfigError::Version(text.to_owned()));
        let mut headers = HeaderMap::new();
        headers.insert("x-server-from", HeaderValue::from_str(&config.id.to_string())?);
        headers.insert("x-server-version", HeaderValue::from_str(&config.version)?);
        headers.insert("x-min-cluster-version", HeaderValue::from_str(&config.min_cluster_version)?);
        headers.insert("x-etcd-cluster-id", HeaderValue::from_str(&config.cluster.to_string())?);
        headers.insert("x-peerurls", HeaderValue::from_str(&config.urls.join(","))?);
        Ok(Shared {
            version: parse(&config.version)?,
            min_cluster_version: parse(&config.min_cluster_version)?,
            config,
            headers,
            host,
            connector,
            metrics,
            log,
            runtime,
            said: Mutex::default(),
        })
    }

    pub fn id(&self) -> MemberId {
        self.config.id
    }

    /// A line with our own id first, as etcd's are.
    pub fn log(&self, level: Level, message: &str, fields: &[(&'static str, Value)]) {
        if !self.log.is_on(level) {
            return;
        }
        let mut all = vec![("local-member-id", Value::from(self.id()))];
        all.extend_from_slice(fields);
        self.log.write(level, message, &all);
    }

    /// A message to a peer is lost before any of it has left.
    pub fn lost_unsent(&self, peer: MemberId, message: Message) {
        self.host.report_unreachable(peer);
        if message.r#type() == MessageType::MsgProp {
            self.host.unsent(message);
        }
    }

    /// Whether a message is for us and from somebody who may send it.
    pub fn admit_message(&self, message: &Message) -> Result<(), Undelivered> {
        let (from, to) = (MemberId(message.from()), MemberId(message.to()));
        if self.host.is_removed(from) {
            self.warn_seldom("rejected Raft message from removed member", &[("removed-member-id", from.into())]);
            return Err(Undelivered::FromRemoved);
        }
        if to != self.id() {
            // Whoever only asks who is here does not name himself.
            if from.0 != 0 {
                let fields = [("mismatch-member-id", to.into()), ("remote-peer-id", from.into())];
                self.warn_seldom("rejected Raft message to mismatch member", &fields);
            }
            return Err(Undelivered::NotForUs);
        }
        Ok(())
    }

    /// Says this now and then, however often it happens.
    pub fn warn_seldom(&self, message: &'static str, fields: &[(&'static str, Value)]) {
        let mut said = self.said.lock();
        if said.get(message).is_none_or(|last| last.elapsed() >= REPETITION_PAUSE) {
            said.insert(message, Instant::now());
            drop(said);
            self.log(Level::Warn, message, fields);
        }
    }

    /// Gives a message from the network to raft.
    pub fn deliver(&self, message: Message) -> Result<(), Undelivered> {
        self.admit_message(&message)?;
        // What a member says to itself has no business on the network.
        use MessageType as T;
        match message.r#type() {
            T::MsgHup | T::MsgBeat | T::MsgUnreachable | T::MsgSnapStatus | T::MsgCheckQuorum => Ok(()),
            T::MsgStorageAppend | T::MsgStorageAppendResp | T::MsgStorageApply | T::MsgStorageApplyResp => Ok(()),
            T::MsgProp => self.host.propose(message).map_err(Undelivered::Refused),
            _ => self.host.process(message).map_err(Undelivered::Refused),
        }
    }
}

/// Why a message did not reach raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Undelivered {
    #[error("cannot process message from removed member")]
    FromRemoved,
    #[error("cannot process message to mismatch member")]
    NotForUs,
    #[error(transparent)]
    Refused(Refusal),
}

/// A task that ends when this is dropped.
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub fn spawn(shared: &Shared, work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(shared.runtime.spawn(work))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

//! State shared by the transport's tasks: the member's identity, timeouts and hooks.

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

use crate::hooks::{Connect, Host, Level, Log, Metrics, Refusal, Value};
use crate::notes;
use crate::version::{self, MajorMinor};

/// The header that identifies a process incarnation, in the response to a POSTed MsgHup. Two processes may claim the
/// same member ID, and an address may lead back to the sender. etcd does not send it.
pub const INCARNATION_HEADER: HeaderName = HeaderName::from_static("x-etcd-life");

/// The header with the sender's birth, if it has one.
pub const BIRTH_HEADER: HeaderName = HeaderName::from_static("quorate-birth");

/// Minimum interval between repeats of a warning that every heartbeat or dial would trigger.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// This member's identity and timeouts.
#[derive(Clone, Debug)]
pub struct Config {
    pub id: MemberId,
    pub cluster: ClusterId,
    pub birth: Option<api::Birth>,
    /// The incarnation: a number that differs for each start of the member.
    pub life: u64,
    /// The advertised peer URLs.
    pub urls: Vec<String>,
    /// The advertised server version; [`api::SERVER_VERSION`] in production.
    pub version: String,
    /// The minimum cluster version that this member supports; [`api::MIN_CLUSTER_VERSION`] in production.
    pub min_cluster_version: String,
    pub timing: Timing,
}

/// Timeouts and intervals. The defaults follow etcd's.
#[derive(Clone, Debug)]
pub struct Timing {
    /// The election timeout. Peers replace a stream from this member that is silent for most of it.
    pub election: Duration,
    /// The timeout for connecting, and again for the response to a stream request: one second plus the election
    /// timeout.
    pub dial: Duration,
    /// The interval between attempts to open a stream.
    pub redial: Duration,
    /// The idle timeout of streams, incoming requests and connections, which also limits a blocked write.
    pub silence: Duration,
    /// The interval between link heartbeats on a stream.
    pub link_heartbeat: Duration,
    /// The timeout for the response to a pipeline POST, and for a blocked write of any POST.
    pub post_answer: Duration,
    /// The timeout for the response to a snapshot, from its last byte. The peer stores the image meanwhile.
    pub snapshot_answer: Duration,
    /// The interval between probes.
    pub probe: Duration,
}

impl Timing {
    /// The defaults for the given election timeout.
    pub fn for_election(timeout: Duration) -> Timing {
        let idle_timeout = Duration::from_secs(5);
        Timing {
            election: timeout,
            dial: Duration::from_secs(1) + timeout,
            redial: Duration::from_millis(100),
            silence: idle_timeout,
            link_heartbeat: idle_timeout / 3,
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

/// A configuration that cannot be expressed in request headers.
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
    /// The headers that identify this member in stream requests and POSTs.
    pub headers: HeaderMap,
    pub host: Arc<dyn Host>,
    pub connector: Arc<dyn Connect>,
    pub metrics: Arc<dyn Metrics>,
    pub log: Arc<dyn Log>,
    pub runtime: Handle,
    /// When each rate-limited warning was last logged.
    last_warned: Mutex<HashMap<&'static str, Instant>>,
}

impl Shared {
    pub(crate) fn new(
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
        if let Some(birth) = config.birth {
            headers.insert(BIRTH_HEADER, HeaderValue::from_str(&birth.to_string())?);
        }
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
            last_warned: Mutex::default(),
        })
    }

    pub(crate) fn id(&self) -> MemberId {
        self.config.id
    }

    /// Logs with `local-member-id` as the first field, as etcd does.
    pub(crate) fn log(&self, level: Level, message: &str, fields: &[(&'static str, Value)]) {
        if !self.log.is_on(level) {
            return;
        }
        let mut all = vec![("local-member-id", Value::from(self.id()))];
        all.extend_from_slice(fields);
        self.log.write(level, message, &all);
    }

    /// Reports a message that was dropped before any of it was sent.
    pub(crate) fn report_unsent(&self, peer: MemberId, message: Message) {
        if notes::is_note(&message) {
            return;
        }
        self.host.report_unreachable(peer);
        if message.r#type() == MessageType::MsgProp {
            self.host.unsent(message);
        }
    }

    /// Checks that the sender was not removed, and that the message is addressed to this member.
    pub(crate) fn check_message(&self, message: &Message) -> Result<(), DeliveryError> {
        let (from, to) = (MemberId(message.from()), MemberId(message.to()));
        if self.host.is_removed(from) {
            self.warn_rate_limited("rejected Raft message from removed member", &[("removed-member-id", from.into())]);
            return Err(DeliveryError::FromRemoved);
        }
        if to != self.id() {
            // An identity probe has no sender, and is expected to mismatch.
            if from.0 != 0 {
                let fields = [("mismatch-member-id", to.into()), ("remote-peer-id", from.into())];
                self.warn_rate_limited("rejected Raft message to mismatch member", &fields);
            }
            return Err(DeliveryError::WrongRecipient);
        }
        Ok(())
    }

    /// Logs a warning at most once per `WARNING_INTERVAL` for each `message`.
    pub(crate) fn warn_rate_limited(&self, message: &'static str, fields: &[(&'static str, Value)]) {
        let mut last_warned = self.last_warned.lock();
        if last_warned.get(message).is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            last_warned.insert(message, Instant::now());
            drop(last_warned);
            self.log(Level::Warn, message, fields);
        }
    }

    /// Passes a received message to the host.
    pub(crate) fn deliver(&self, message: Message) -> Result<(), DeliveryError> {
        self.check_message(&message)?;
        if notes::is_note(&message) {
            self.host.note(MemberId(message.from()), message.context.unwrap_or_default());
            return Ok(());
        }
        // Raft's local message types are never valid from the network, and are dropped.
        use MessageType as T;
        match message.r#type() {
            T::MsgHup | T::MsgBeat | T::MsgUnreachable | T::MsgSnapStatus | T::MsgCheckQuorum => Ok(()),
            T::MsgStorageAppend | T::MsgStorageAppendResp | T::MsgStorageApply | T::MsgStorageApplyResp => Ok(()),
            T::MsgProp => self.host.propose(message).map_err(DeliveryError::Refused),
            _ => self.host.process(message).map_err(DeliveryError::Refused),
        }
    }
}

/// Why a message did not reach Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DeliveryError {
    #[error("cannot process message from removed member")]
    FromRemoved,
    #[error("cannot process message to mismatch member")]
    WrongRecipient,
    #[error(transparent)]
    Refused(Refusal),
}

/// A spawned task that is aborted on drop.
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(shared: &Shared, work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(shared.runtime.spawn(work))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

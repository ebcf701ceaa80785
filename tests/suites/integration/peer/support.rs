//! Test members: a real transport, with a host that records every call.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::pb::raftpb::{Entry, Message, MessageType};
use api::{ClusterId, MemberId};
use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use peer::{
    BoxFuture, Config, Connect, Host, ImageReader, Io, Level, Log, Metrics, PeerEndpoints, PeerUrl, Refusal,
    RequestBody, StreamKind, StreamVerdict, Timing, Transport, Value,
};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xd328a1d63d11b972);

/// The messages, reports, log lines and metrics that a transport has produced.
#[derive(Default)]
pub(crate) struct Recorder {
    pub messages: Mutex<Vec<Message>>,
    pub proposals: Mutex<Vec<Message>>,
    pub images: Mutex<Vec<(Message, Vec<u8>)>>,
    pub snapshot_reports: Mutex<Vec<(MemberId, bool)>>,
    pub removed_ids: Mutex<HashSet<u64>>,
    pub unreachable: Mutex<HashMap<u64, u64>>,
    pub gone: Mutex<Vec<MemberId>>,
    pub unsent: Mutex<Vec<Message>>,
    pub notes: Mutex<Vec<(MemberId, Bytes)>>,
    pub checked: Mutex<Vec<(MemberId, bool)>>,
    pub verdicts: Mutex<HashMap<u64, StreamVerdict>>,
    /// If set, `process` fails with this error.
    pub refusal: Mutex<Option<Refusal>>,
    pub lines: Mutex<Vec<String>>,
    pub received: AtomicU64,
    pub sent: AtomicU64,
    pub probes: AtomicU64,
}

impl Recorder {
    pub(crate) fn count(&self, kind: MessageType) -> usize {
        self.messages.lock().iter().filter(|message| message.r#type() == kind).count()
    }

    pub(crate) fn has_line(&self, text: &str) -> bool {
        self.lines.lock().iter().any(|line| line.contains(text))
    }

    pub(crate) fn verdict(&self, id: MemberId) -> Option<StreamVerdict> {
        self.verdicts.lock().get(&id.0).copied()
    }

    pub(crate) fn unreachable(&self, id: MemberId) -> u64 {
        self.unreachable.lock().get(&id.0).copied().unwrap_or_default()
    }
}

pub(crate) struct RecordingHost(pub Arc<Recorder>);

impl Host for RecordingHost {
    fn process(&self, message: Message) -> Result<(), Refusal> {
        if let Some(refusal) = *self.0.refusal.lock() {
            return Err(refusal);
        }
        self.0.messages.lock().push(message);
        Ok(())
    }

    fn propose(&self, message: Message) -> Result<(), Refusal> {
        self.0.proposals.lock().push(message);
        Ok(())
    }

    fn is_removed(&self, id: MemberId) -> bool {
        self.0.removed_ids.lock().contains(&id.0)
    }

    fn report_unreachable(&self, id: MemberId) {
        *self.0.unreachable.lock().entry(id.0).or_default() += 1;
    }

    fn report_gone(&self, id: MemberId) {
        self.0.gone.lock().push(id);
    }

    fn note(&self, from: MemberId, note: Bytes) {
        self.0.notes.lock().push((from, note));
    }

    fn path_checked(&self, peer: MemberId, accepts_notes: bool) {
        self.0.checked.lock().push((peer, accepts_notes));
    }

    fn unsent(&self, proposal: Message) {
        self.0.unsent.lock().push(proposal);
    }

    fn report_snapshot(&self, id: MemberId, arrived: bool) {
        self.0.snapshot_reports.lock().push((id, arrived));
    }

    fn received(&self, peer: MemberId, _: &PeerUrl, verdict: StreamVerdict) {
        self.0.verdicts.lock().insert(peer.0, verdict);
    }

    fn receive_snapshot<'a>(&'a self, message: &'a Message, mut image: ImageReader) -> BoxFuture<'a, io::Result<u64>> {
        Box::pin(async move {
            let mut bytes = Vec::new();
            while let Some(chunk) = image.chunk().await {
                bytes.extend_from_slice(&chunk?);
            }
            let size = bytes.len() as u64;
            self.0.images.lock().push((message.clone(), bytes));
            Ok(size)
        })
    }
}

impl Metrics for Recorder {
    fn sent_bytes(&self, _: MemberId, bytes: u64) {
        self.sent.fetch_add(bytes, Ordering::SeqCst);
    }

    fn received_bytes(&self, _: MemberId, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::SeqCst);
    }

    fn round_trip(&self, _: MemberId, _: Duration) {
        self.probes.fetch_add(1, Ordering::SeqCst);
    }
}

impl Log for Recorder {
    fn is_on(&self, _: Level) -> bool {
        true
    }

    fn write(&self, level: Level, message: &str, fields: &[(&'static str, Value)]) {
        let fields: Vec<String> = fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
        self.lines.lock().push(format!("{level:?} {message} {}", fields.join(" ")));
    }
}

/// Connects over TCP or a Unix socket, without TLS.
struct PlainConnector;

impl Connect for PlainConnector {
    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            if url.is_unix() {
                return Ok(Box::new(UnixStream::connect(url.address()).await?) as Box<dyn Io>);
            }
            let stream = TcpStream::connect(url.address()).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }
}

/// Echoes the path and the body of any request outside `/raft`.
pub(crate) struct EchoEndpoints;

impl PeerEndpoints for EchoEndpoints {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'_, Response<Bytes>> {
        Box::pin(async move {
            let path = request.uri().path().to_owned();
            let body = request.into_body().read_all(1024).await.unwrap_or_default();
            Response::new(Bytes::from(format!("page {path} {}", String::from_utf8_lossy(&body))))
        })
    }
}

/// Short intervals keep tests fast. The timeouts keep their defaults, to tolerate a busy machine.
pub(crate) fn test_timing() -> Timing {
    Timing {
        election: Duration::from_millis(400),
        redial: Duration::from_millis(10),
        link_heartbeat: Duration::from_millis(50),
        probe: Duration::from_millis(50),
        ..Timing::default()
    }
}

pub(crate) fn config(id: u64, urls: Vec<String>) -> Config {
    Config {
        id: MemberId(id),
        cluster: CLUSTER,
        birth: None,
        life: id + 100,
        urls,
        version: "3.7.1".to_owned(),
        min_cluster_version: "3.0.0".to_owned(),
        timing: test_timing(),
    }
}

pub(crate) struct Member {
    pub id: MemberId,
    pub address: SocketAddr,
    pub transport: Transport,
    pub recorder: Arc<Recorder>,
    pub stop: watch::Sender<bool>,
    listening: JoinHandle<()>,
}

impl Member {
    pub(crate) async fn start(id: u64) -> Member {
        Member::start_with(TcpListener::bind("127.0.0.1:0").await.expect("a port"), id, |_| {}).await
    }

    pub(crate) async fn start_with(listener: TcpListener, id: u64, change: impl FnOnce(&mut Config)) -> Member {
        let address = listener.local_addr().expect("an address");
        let mut config = config(id, vec![format!("http://{address}")]);
        change(&mut config);
        let recorder = Arc::new(Recorder::default());
        let host = Arc::new(RecordingHost(recorder.clone()));
        let runtime = tokio::runtime::Handle::current();
        let transport =
            Transport::new(config, host, Arc::new(PlainConnector), recorder.clone(), recorder.clone(), runtime)
                .expect("a configuration");
        let (stop, stopped) = watch::channel(false);
        let serving = transport.clone();
        let listening = tokio::spawn(async move {
            let mut stop_signal = stopped.clone();
            while let Some(accepted) = tokio::select! { accepted = listener.accept() => Some(accepted),
            _ = stop_signal.wait_for(|stop| *stop) => None }
            {
                let (socket, from) = accepted.expect("a connection");
                socket.set_nodelay(true).expect("an open socket");
                let (transport, stop) = (serving.clone(), stopped.clone());
                tokio::spawn(
                    async move { transport.serve(socket, from.to_string(), Arc::new(EchoEndpoints), stop).await },
                );
            }
        });
        Member {
            id: MemberId(id),
            address,
            transport,
            recorder,
            stop,
            listening,
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn add_peer(&self, other: &Member) {
        self.transport.add_peer(other.id, &[other.url()]).expect("a valid URL");
    }

    pub(crate) fn message(&self, kind: MessageType, to: MemberId) -> Message {
        message(kind, self.id, to)
    }

    /// Stops gracefully, and returns the address, which is free again.
    pub(crate) async fn shut_down(self) -> SocketAddr {
        self.transport.stop();
        self.stop.send_replace(true);
        self.listening.await.expect("listening");
        self.address
    }

    /// Stops listening before its streams end.
    pub(crate) async fn kill(self) {
        self.listening.abort();
        let _ = self.listening.await;
        self.transport.stop();
    }

    pub(crate) fn has_streams_to(&self, other: &Member) -> bool {
        let attached = |kind| self.transport.is_attached(other.id, kind);
        attached(StreamKind::MsgApp) && attached(StreamKind::Message)
    }
}

pub(crate) fn message(kind: MessageType, from: MemberId, to: MemberId) -> Message {
    Message {
        r#type: Some(kind as i32),
        from: Some(from.0),
        to: Some(to.0),
        term: Some(2),
        ..Message::default()
    }
}

/// A MsgApp with one entry, at `index + 1`.
pub(crate) fn append(from: MemberId, to: MemberId, index: u64, data: Bytes) -> Message {
    Message {
        log_term: Some(2),
        index: Some(index),
        commit: Some(index),
        entries: vec![Entry {
            term: Some(2),
            index: Some(index + 1),
            data: Some(data),
            r#type: Some(0),
        }],
        ..message(MessageType::MsgApp, from, to)
    }
}

/// Starts members that are peers of each other, and waits until all streams are open.
pub(crate) async fn cluster(size: u64) -> Vec<Member> {
    let mut members = Vec::new();
    for id in 1..=size {
        members.push(Member::start(id).await);
    }
    for member in &members {
        for other in members.iter().filter(|other| other.id != member.id) {
            member.add_peer(other);
        }
    }
    wait_for_streams(&members).await;
    members
}

pub(crate) async fn wait_for_streams(members: &[Member]) {
    wait_until("all streams are open", || {
        let pairs = members.iter().flat_map(|a| members.iter().map(move |b| (a, b)));
        pairs.filter(|(a, b)| a.id != b.id).all(|(a, b)| a.has_streams_to(b))
    })
    .await;
}

/// Polls `condition`, and panics if it is still false after 60 seconds.
pub(crate) async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Runs a test on two threads.
pub(crate) fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(test);
}

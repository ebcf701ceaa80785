//! The server side of a connection: dispatches frames, enforces the keepalive policy, and shuts down gracefully.
//!
//! `request` parses headers, `call` runs the handlers, and `respond` sends their responses.

mod call;
mod request;
mod respond;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use crate::deadlines::Deadlines;
use crate::driver::{Driver, KeepAlive, Role};
use crate::frame::{self, ErrorCode, MAX_STREAM_ID};
use crate::ready::Ready;
use crate::wire::{Event, H2Error, Limits, Side, Wire};
use crate::{Config, Connection, HttpHandler, Service, Status};
use call::Call;
use request::RequestHead;

/// One more strike than this closes the connection, as in grpc-go.
const MAX_PING_STRIKES: u32 = 2;
/// The minimum interval between client pings while no call is open (grpc-go's `defaultPingTimeout`).
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// The payload and timeout of the ping between the two GOAWAY frames of a graceful shutdown.
const DRAIN_PING: [u8; 8] = *b"goawaypi";
const DRAIN_PING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client may keep sending a request whose response is complete.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of such streams per connection. Further ones are reset immediately.
const MAX_LINGERING: usize = 1000;

/// Serves one connection in the calling task until it closes. Each call receives `connection`. When `shutdown`
/// completes, the server sends GOAWAY, finishes the open calls, and closes the connection. Dropping the future drops
/// all calls.
pub async fn serve_connection<IO, S, H>(
    io: IO,
    config: Arc<Config>,
    connection: Connection,
    service: Arc<S>,
    http: Arc<H>,
    shutdown: impl Future<Output = ()> + Send,
) where
    IO: AsyncRead + AsyncWrite + Unpin + Send,
    S: Service,
    H: HttpHandler,
{
    let mut shutdown = std::pin::pin!(shutdown);
    let mut drain = None;
    if let Some(held) = service.connect(&connection) {
        tokio::select! {
            biased;
            admitted = held => drain = Some(admitted),
            () = &mut shutdown => return,
        }
    }
    let shutdown = async {
        let Some(drain) = &mut drain else { return shutdown.await };
        tokio::select! {
            () = shutdown => {}
            () = drain => {}
        }
    };
    let ready = Arc::new(Ready::default());
    let keepalive = KeepAlive {
        interval: Some(config.keepalive_interval),
        timeout: config.keepalive_timeout,
        without_streams: true,
    };
    let handshake_timeout = config.handshake_timeout;
    let server = Server::new(config, connection, service, http, ready.clone());
    let driver = Driver::new(io, server, ready, keepalive, Some(shutdown)).expect_preface(handshake_timeout);
    // The driver bounds its own work per poll. Tokio's cooperative budget would only delay handlers that are ready.
    tokio::task::unconstrained(driver).await;
}

/// The progress of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Drain {
    NotStarted,
    /// New streams are still accepted, because they may have been in flight. Lasts until the ping is acknowledged or
    /// this deadline passes.
    FirstGoAwaySent(Instant),
    FinalGoAwaySent,
}

struct Pings {
    last: Option<Instant>,
    strikes: u32,
}

struct Server<S, H> {
    wire: Wire<Call>,
    ready: Arc<Ready>,
    config: Arc<Config>,
    connection: Connection,
    service: Arc<S>,
    http: Arc<H>,
    head: RequestHead,
    deadlines: Deadlines,
    /// The number of streams whose response is complete, but which the client has not half-closed.
    lingering: usize,
    pings: Pings,
    drain: Drain,
    /// See [`crate::Metadata::has_skipped_handshake`].
    has_skipped_handshake: bool,
}

impl<S: Service, H: HttpHandler> Server<S, H> {
    fn new(
        config: Arc<Config>,
        connection: Connection,
        service: Arc<S>,
        http: Arc<H>,
        ready: Arc<Ready>,
    ) -> Server<S, H> {
        let limits = Limits {
            stream_window: config.initial_stream_window,
            connection_window: config.initial_connection_window,
            max_frame: config.max_frame_bytes,
            max_header_list: config.max_header_list_bytes,
            max_streams: config.max_concurrent_streams,
        };
        Server {
            wire: Wire::new(Side::Server, limits),
            ready,
            config,
            connection,
            service,
            http,
            head: RequestHead::default(),
            deadlines: Deadlines::default(),
            lingering: 0,
            has_skipped_handshake: false,
            pings: Pings { last: None, strikes: 0 },
            drain: Drain::NotStarted,
        }
    }

    fn open_calls(&self) -> usize {
        self.wire.streams.len() - self.lingering
    }

    /// Applies grpc-go's keepalive enforcement policy to a client ping.
    fn on_ping(&mut self) -> Result<(), H2Error> {
        let now = self.wire.now;
        let last = self.pings.last.replace(now);
        if std::mem::take(&mut self.wire.sent_since_ping) {
            self.pings.strikes = 0;
            return Ok(());
        }
        let use_idle_interval = self.open_calls() == 0 && !self.config.keepalive_without_streams;
        let interval = if use_idle_interval {
            IDLE_PING_INTERVAL
        } else {
            self.config.keepalive_min_interval
        };
        if last.is_some_and(|last| last + interval > now) {
            self.pings.strikes += 1;
        }
        if self.pings.strikes > MAX_PING_STRIKES {
            self.service.refused(&self.connection, None, "too_many_pings");
            return Err(H2Error::Connection(ErrorCode::ENHANCE_YOUR_CALM, "too_many_pings"));
        }
        Ok(())
    }

    /// Announces the last stream that will be served. Later streams are refused.
    fn send_final_goaway(&mut self) {
        self.drain = Drain::FinalGoAwaySent;
        let last = self.wire.last_peer_stream;
        frame::put_goaway(self.wire.out.buffer(), last, ErrorCode::NO_ERROR, b"");
    }
}

impl<S: Service, H: HttpHandler> Role for Server<S, H> {
    type Call = Call;

    fn wire(&mut self) -> &mut Wire<Call> {
        &mut self.wire
    }

    fn on_event(&mut self, event: Event<'_>) -> Result<(), H2Error> {
        match event {
            Event::Headers {
                id,
                target,
                end_stream,
                block,
            } => self.on_headers(id, target, end_stream, &block),
            Event::Data { slot, data, end_stream } => self.on_data(slot, data, end_stream),
            Event::Reset { slot, .. } => {
                self.abort(slot, Status::canceled());
                Ok(())
            }
            Event::Ping => self.on_ping(),
            Event::PingAck(DRAIN_PING) if matches!(self.drain, Drain::FirstGoAwaySent(_)) => {
                self.send_final_goaway();
                Ok(())
            }
            Event::PingAck(_) | Event::Settings | Event::GoAway { .. } | Event::Nothing => Ok(()),
        }
    }

    fn on_stream_error(&mut self, id: u32, _code: ErrorCode) {
        if let Some(slot) = self.wire.streams.find(id) {
            self.abort(slot, Status::canceled());
        }
    }

    fn on_wake(&mut self, slot: u32) {
        self.poll_call(slot);
    }

    fn on_writable(&mut self, slot: u32) {
        self.respond(slot);
    }

    fn next_deadline(&self) -> Option<Instant> {
        let drain = match self.drain {
            Drain::FirstGoAwaySent(until) => Some(until),
            _ => None,
        };
        [self.deadlines.next(), drain, self.wire.bdp_ack.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    fn on_timer(&mut self, now: Instant) {
        self.wire.bdp_ack.on_timer(now, &mut self.wire.out);
        while let Some((slot, id)) = self.deadlines.pop(now) {
            self.on_deadline(slot, id, now);
        }
        if let Drain::FirstGoAwaySent(until) = self.drain
            && until <= now
        {
            self.send_final_goaway();
        }
    }

    fn shutdown(&mut self) {
        if self.drain != Drain::NotStarted {
            return;
        }
        let out = self.wire.out.buffer();
        frame::put_goaway(out, MAX_STREAM_ID, ErrorCode::NO_ERROR, b"");
        frame::put_ping(out, false, &DRAIN_PING);
        self.drain = Drain::FirstGoAwaySent(Instant::now() + DRAIN_PING_TIMEOUT);
    }

    fn is_done(&mut self) -> bool {
        self.drain == Drain::FinalGoAwaySent && self.open_calls() == 0
    }

    fn end(&mut self, _reason: &str) {
        for slot in self.wire.streams.occupied() {
            self.abort(slot, Status::canceled());
        }
    }
}

//! The protocol state of one connection, without I/O. It turns received frames into events, and appends outgoing frames
//! to the output.
//!
//! It validates every frame against RFC 9113, and tracks flow control in both directions. Header lists and messages are
//! left to the roles.

mod autotune;
mod bdp_ping;
mod receive;
mod send;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::frame::{self, ErrorCode, setting};
use crate::hpack::{DEFAULT_TABLE_BYTES, Decoder, Encoder};
use crate::output::Output;
use crate::streams::{Stream, Streams};
pub(crate) use send::{Payload, Sent};

/// The maximum number of frames in one header block, against CONTINUATION floods.
const MAX_BLOCK_FRAMES: u32 = 128;
/// DATA framing pauses while more output than this is pending.
pub(crate) const OUTPUT_HIGH_WATERMARK: usize = 512 * 1024;
/// The burst size and rate allowed for overhead frames, which are cheap to send but cause work without progress.
const OVERHEAD_BURST: u32 = 10_000;
const OVERHEAD_PER_SECOND: u32 = 1_000;
/// A reset this soon after the stream was opened counts as an overhead frame (the rapid reset attack).
const RAPID_RESET_THRESHOLD: Duration = Duration::from_millis(50);
/// The number of locally reset streams that are tracked, so that their late frames are ignored.
const MAX_RECENT_RESETS: usize = 64;

/// A connection error with its GOAWAY debug data, or a stream error with its stream ID (RFC 9113 5.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum H2Error {
    Connection(ErrorCode, &'static str),
    Stream(u32, ErrorCode),
}

fn fatal<T>(code: ErrorCode, reason: &'static str) -> Result<T, H2Error> {
    Err(H2Error::Connection(code, reason))
}

/// The stream that a header block belongs to. Every block must be decoded, to keep the HPACK table in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    New,
    Open(u32),
    /// The peer has already sent `END_STREAM` on this stream.
    HalfClosed,
    /// The stream was closed locally, and the peer may not have known that yet.
    Ignored,
    /// The HEADERS frame is invalid: its stream depends on itself.
    Malformed,
}

/// The result of a received frame, for the role to handle.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    Nothing,
    Headers {
        id: u32,
        target: Target,
        end_stream: bool,
        block: Cow<'a, [u8]>,
    },
    Data {
        slot: u32,
        data: &'a [u8],
        end_stream: bool,
    },
    Reset {
        slot: u32,
        code: ErrorCode,
    },
    GoAway {
        last: u32,
        code: ErrorCode,
        debug: &'a [u8],
    },
    /// The peer's limits may have changed.
    Settings,
    Ping,
    PingAck([u8; 8]),
}

/// Which side of the connection we are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Server,
    Client,
}

/// The limits advertised to the peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub stream_window: u32,
    pub connection_window: u32,
    pub max_frame: u32,
    pub max_header_list: u32,
    pub max_streams: u32,
}

/// A header block that awaits CONTINUATION frames.
struct PartialHeaderBlock {
    id: u32,
    end_stream: bool,
    is_malformed: bool,
    bytes: Vec<u8>,
    frames: u32,
}

/// A token bucket for overhead frames. Exhausting it closes the connection with `ENHANCE_YOUR_CALM`.
struct OverheadLimiter {
    tokens: u32,
    refilled_at: Instant,
}

impl OverheadLimiter {
    fn spend(&mut self, cost: u32) -> Result<(), H2Error> {
        if self.tokens < cost {
            let now = Instant::now();
            let elapsed_ms = now.duration_since(self.refilled_at).as_millis();
            let earned = elapsed_ms.saturating_mul(u128::from(OVERHEAD_PER_SECOND)) / 1000;
            self.tokens = OVERHEAD_BURST.min(self.tokens.saturating_add(u32::try_from(earned).unwrap_or(u32::MAX)));
            self.refilled_at = now;
        }
        match self.tokens.checked_sub(cost) {
            Some(tokens) => self.tokens = tokens,
            None => return fatal(ErrorCode::ENHANCE_YOUR_CALM, "too many frames that make no progress"),
        }
        Ok(())
    }
}

/// The state of a connection.
pub(crate) struct Wire<T> {
    pub out: Output,
    pub encoder: Encoder,
    pub decoder: Decoder,
    pub streams: Streams<T>,
    /// Slots that may have something to send.
    pub send_queue: VecDeque<u32>,
    /// The highest stream ID that the peer has opened.
    pub last_peer_stream: u32,
    /// Headers or data were sent since the peer's last ping. As in grpc-go, the next ping then resets the strikes.
    pub sent_since_ping: bool,
    pub bdp_ack: bdp_ping::BdpAck,
    pub peer_max_streams: u32,
    /// When the input being processed was read. Cached, to avoid a clock read per frame.
    pub now: Instant,
    side: Side,
    limits: Limits,
    block: Option<PartialHeaderBlock>,
    window_blocked: Vec<u32>,
    recent_resets: VecDeque<u32>,
    /// The highest stream ID that was evicted from `recent_resets`.
    max_expired_reset: u32,
    /// The most recent range of stream IDs that the peer skipped.
    skipped_ids: Range<u32>,
    send_window: i64,
    recv_window: i64,
    recv_unacked: u32,
    peer_window: i64,
    peer_max_frame: usize,
    settings_seen: bool,
    next_local_stream: u32,
    overhead_limiter: OverheadLimiter,
    autotune: autotune::Autotune,
    /// The peer has acknowledged our first SETTINGS.
    pub is_handshake_complete: bool,
}

impl<T> Wire<T> {
    /// Queues the initial SETTINGS, after the preface on a client.
    pub(crate) fn new(side: Side, limits: Limits) -> Wire<T> {
        let mut out = Output::default();
        let buffer = out.buffer();
        let mut settings = vec![
            (setting::INITIAL_WINDOW_SIZE, limits.stream_window),
            (setting::MAX_FRAME_SIZE, limits.max_frame),
            (setting::MAX_HEADER_LIST_SIZE, limits.max_header_list),
        ];
        match side {
            Side::Client => {
                buffer.extend_from_slice(frame::PREFACE);
                settings.push((setting::ENABLE_PUSH, 0));
            }
            Side::Server if limits.max_streams < u32::MAX => {
                settings.push((setting::MAX_CONCURRENT_STREAMS, limits.max_streams))
            }
            Side::Server => {}
        }
        frame::put_settings(buffer, &settings);
        if let Some(increment) = limits
            .connection_window
            .checked_sub(frame::DEFAULT_WINDOW)
            .filter(|&increment| increment > 0)
        {
            frame::put_window_update(buffer, 0, increment);
        }
        Wire {
            out,
            encoder: Encoder::new(),
            decoder: Decoder::new(DEFAULT_TABLE_BYTES),
            streams: Streams::new(),
            send_queue: VecDeque::new(),
            last_peer_stream: 0,
            sent_since_ping: false,
            bdp_ack: bdp_ping::BdpAck::default(),
            peer_max_streams: u32::MAX,
            now: Instant::now(),
            side,
            limits,
            block: None,
            window_blocked: Vec::new(),
            recent_resets: VecDeque::new(),
            max_expired_reset: 0,
            skipped_ids: 0..0,
            send_window: i64::from(frame::DEFAULT_WINDOW),
            recv_window: i64::from(limits.connection_window.max(frame::DEFAULT_WINDOW)),
            recv_unacked: 0,
            peer_window: i64::from(frame::DEFAULT_WINDOW),
            peer_max_frame: frame::DEFAULT_MAX_FRAME,
            settings_seen: false,
            next_local_stream: 1,
            autotune: autotune::Autotune::new(),
            is_handshake_complete: false,
            overhead_limiter: OverheadLimiter {
                tokens: OVERHEAD_BURST,
                refilled_at: Instant::now(),
            },
        }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Charges an overhead frame to the rate limit.
    pub(crate) fn charge_overhead(&mut self, cost: u32) -> Result<(), H2Error> {
        self.overhead_limiter.spend(cost)
    }

    /// Opens a client stream with the next ID, and returns its slot. Returns `call` if the IDs are exhausted.
    pub(crate) fn open_local(&mut self, call: T) -> Result<u32, T> {
        let id = self.next_local_stream;
        if id > frame::MAX_STREAM_ID {
            return Err(call);
        }
        self.next_local_stream += 2;
        Ok(self.open(id, call))
    }

    /// Registers a stream, and returns its slot.
    pub(crate) fn open(&mut self, id: u32, call: T) -> u32 {
        self.streams.insert(Stream {
            id,
            opened: self.now,
            send_window: self.peer_window,
            recv_window: i64::from(self.limits.stream_window),
            recv_unacked: 0,
            remote_closed: false,
            queued: false,
            call,
        })
    }

    /// Adds a slot to `send_queue`, unless it is queued already.
    pub(crate) fn queue(&mut self, slot: u32) {
        if let Some(stream) = self.streams.get(slot)
            && !std::mem::replace(&mut stream.queued, true)
        {
            self.send_queue.push_back(slot);
        }
    }

    /// Pops the next slot from `send_queue`, skipping stale entries.
    pub(crate) fn next_queued(&mut self) -> Option<u32> {
        loop {
            let slot = self.send_queue.pop_front()?;
            if let Some(stream) = self.streams.get(slot)
                && std::mem::replace(&mut stream.queued, false)
            {
                return Some(slot);
            }
        }
    }

    /// Queues `RST_STREAM`. The stream need not be open, and the caller frees its slot.
    pub(crate) fn reset(&mut self, id: u32, code: ErrorCode) {
        frame::put_reset(self.out.buffer(), id, code);
        if self.recent_resets.len() == MAX_RECENT_RESETS {
            let oldest = self.recent_resets.pop_front();
            self.max_expired_reset = self.max_expired_reset.max(oldest.unwrap_or(0));
        }
        self.recent_resets.push_back(id);
    }
}

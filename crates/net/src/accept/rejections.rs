//! Logs and counts the connections that fail the TLS handshake or a certificate check.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dial::CertificateFault;
use telemetry::log::{self, Level, field};

use crate::tls::{self, ClientIdentity};

/// A gRPC client waits up to 120 s between attempts, plus a fifth.
const MAX_PAUSE: Duration = Duration::from_secs(150);

/// The label of each fault.
const REASONS: [(&str, CertificateFault); 4] = [
    ("expired", CertificateFault::Expired),
    ("unknown-authority", CertificateFault::UnknownAuthority),
    ("missing", CertificateFault::Missing),
    ("other", CertificateFault::Other),
];

static BAD_CERTIFICATES: Mutex<BTreeMap<&str, Streak>> = Mutex::new(BTreeMap::new());

type Observer = Box<dyn Fn(&'static str, &str, Option<SocketAddr>) + Send>;
static OBSERVER: Mutex<Option<Observer>> = Mutex::new(None);

/// Passes the kind of listener, the error and the client's address of this process's rejected handshakes to `observer`,
/// in place of the previous one.
pub fn observe_rejections(observer: impl Fn(&'static str, &str, Option<SocketAddr>) + Send + 'static) {
    *OBSERVER.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(observer));
}

struct Streak {
    /// Including those of earlier streaks.
    counts: [u64; REASONS.len()],
    first: Instant,
    last: Instant,
}

/// How many of this process's handshakes at one kind of listener have failed because of a certificate, by reason, and
/// for how long that has gone on without a long pause.
pub fn rejected_certificates(endpoint: &str) -> ([(&'static str, u64); REASONS.len()], Duration) {
    let streaks = BAD_CERTIFICATES.lock().unwrap_or_else(PoisonError::into_inner);
    let streak = streaks.get(endpoint);
    let counts = std::array::from_fn(|at| (REASONS[at].0, streak.map_or(0, |streak| streak.counts[at])));
    let lasting = streak.filter(|streak| streak.last.elapsed() < MAX_PAUSE);
    (counts, lasting.map_or(Duration::ZERO, |streak| streak.last - streak.first))
}

/// A failed TLS handshake or certificate check, with what is known of the client.
pub(super) struct Rejection {
    pub server_name: String,
    pub identity: Option<ClientIdentity>,
    pub error: String,
    pub cause: Cause,
}

#[derive(PartialEq, Eq)]
pub(super) enum Cause {
    /// The client disconnected first, as port scanners and health checks do.
    HungUp,
    /// Either side refused the other's certificate, or the client had none.
    Certificate(CertificateFault),
    Other,
}

impl Rejection {
    /// The handshake itself failed, so only the error is known.
    pub(crate) fn in_handshake(error: io::Error) -> Rejection {
        Rejection {
            server_name: String::new(),
            identity: None,
            cause: match error.kind() {
                io::ErrorKind::UnexpectedEof => Cause::HungUp,
                _ => CertificateFault::of(&error).map_or(Cause::Other, Cause::Certificate),
            },
            error: tls::failure_reason(&error),
        }
    }

    pub(crate) fn report(&self, endpoint: &'static str, address: Option<SocketAddr>) {
        if let Cause::Certificate(fault) = self.cause {
            let (mut streaks, now) = (BAD_CERTIFICATES.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
            let earlier = streaks.get(endpoint);
            let mut counts = earlier.map(|streak| streak.counts).unwrap_or_default();
            counts[REASONS
                .iter()
                .position(|(_, listed)| *listed == fault)
                .expect("each fault has a label")] += 1;
            let first = earlier
                .filter(|streak| now - streak.last < MAX_PAUSE)
                .map_or(now, |streak| streak.first);
            streaks.insert(endpoint, Streak { counts, first, last: now });
        }
        if self.cause != Cause::HungUp
            && let Some(observer) = &*OBSERVER.lock().unwrap_or_else(PoisonError::into_inner)
        {
            observer(endpoint, &self.error, address);
        }
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        let mut fields = vec![field("remote-addr", address), field("server-name", &self.server_name)];
        if let Some(identity) = &self.identity {
            let addresses: Vec<String> = identity.addresses.iter().map(ToString::to_string).collect();
            fields.push(field("ip-addresses", addresses));
            fields.push(field("dns-names", identity.dns_names.as_slice()));
        }
        fields.push(field("error", &self.error));
        let level = if self.cause == Cause::HungUp { Level::Debug } else { Level::Warn };
        log::current().log(level, &format!("rejected connection on {endpoint} endpoint"), &fields);
    }
}

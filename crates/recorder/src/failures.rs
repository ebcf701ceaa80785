//! The errors that clients currently get, each with its last example.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use api::Error;
use api::pb::quorate::Failure;
use parking_lot::Mutex;

use crate::key_name;
use crate::recorder::age_ms;

const MAX_KINDS: usize = 32;
const MAX_ERROR_BYTES: usize = 256;
/// A gRPC client waits up to 120 s between attempts, plus a fifth.
const MAX_PAUSE: Duration = Duration::from_secs(150);

/// One failed request or connection.
pub struct Failed<'f> {
    pub method: &'static str,
    pub error: &'f str,
    pub key: &'f [u8],
    pub address: Option<SocketAddr>,
    pub request_bytes: usize,
}

struct Streak {
    first: Duration,
    last: Duration,
    failure: Failure,
}

#[derive(Default)]
pub struct Failures(Mutex<Vec<Streak>>);

/// An error without the sizes and names that vary between its occurrences.
fn kind(error: &str) -> &str {
    error.split(|c: char| c.is_ascii_digit() || c == '"').next().unwrap_or(error)
}

impl Failures {
    pub fn add(&self, now: Duration, failed: &Failed<'_>) {
        // When every request fails, the connection threads must not queue here.
        let Some(mut streaks) = self.0.try_lock() else { return };
        streaks.retain(|streak| now.saturating_sub(streak.last) < MAX_PAUSE);
        let error = &failed.error[..failed.error.floor_char_boundary(MAX_ERROR_BYTES)];
        let is_same = |it: &Streak| it.failure.method == failed.method && kind(&it.failure.error) == kind(error);
        let earlier = streaks.iter().position(is_same).map(|at| streaks.remove(at));
        if streaks.len() == MAX_KINDS {
            streaks.remove(0);
        }
        streaks.push(Streak {
            first: earlier.as_ref().map_or(now, |streak| streak.first),
            last: now,
            failure: Failure {
                method: failed.method.to_owned(),
                error: error.to_owned(),
                key: key_name(failed.key),
                address: failed.address.map(|it| it.ip().to_canonical().to_string()).unwrap_or_default(),
                request_bytes: failed.request_bytes as u64,
                count: earlier.map_or(0, |streak| streak.failure.count) + 1,
                ..Failure::default()
            },
        });
    }

    pub(crate) fn report(&self, now: Duration) -> Vec<Failure> {
        let aged = |streak: &Streak| Failure {
            age_ms: age_ms(now, streak.last),
            first_age_ms: age_ms(now, streak.first),
            ..streak.failure.clone()
        };
        let is_current = |streak: &&Streak| now.saturating_sub(streak.last) < MAX_PAUSE;
        self.0.lock().iter().filter(is_current).map(aged).collect()
    }
}

pub(crate) fn redact(failure: &mut Failure) {
    failure.key.clear();
    failure.address.clear();
    if failure.method.ends_with("-connection") {
        failure.error = without_names(&failure.error);
    } else if !Error::ALL.iter().any(|error| error.message() == failure.error) {
        // Other errors can name a prefix or a user.
        failure.error = "see its log".to_owned();
    }
}

/// Removes the host names and addresses from a handshake's error.
///
/// The report has the error only as text, which the doctor classifies by the phrases in its `rules/connections.rs`. So
/// the other words must stay, including the leads below.
fn without_names(error: &str) -> String {
    let outside_quotes: Vec<&str> = error.split('"').step_by(2).collect();
    let mut text = outside_quotes.join("...");
    // Unquoted host names follow these, and nothing tells them from other words.
    for lead in ["valid for ", "lookup "] {
        if let Some(at) = text.find(lead) {
            text.replace_range(at + lead.len().., "...");
        }
    }
    let is_address = |word: &str| {
        let word = word.trim_start_matches('(').trim_end_matches([',', ':', ')']);
        word.parse::<IpAddr>().is_ok() || word.parse::<SocketAddr>().is_ok()
    };
    Vec::from_iter(text.split(' ').map(|word| if is_address(word) { "..." } else { word })).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(failures: &Failures, seconds: u64, error: &str) {
        let failed = Failed {
            method: "Put",
            error,
            key: b"/secret",
            address: "10.0.0.1:5".parse().ok(),
            request_bytes: 0,
        };
        failures.add(Duration::from_secs(seconds), &failed);
    }

    #[test]
    fn errors_of_one_kind_form_a_streak_until_a_long_pause() {
        let failures = Failures::default();
        let streaks = |seconds| {
            let report = failures.report(Duration::from_secs(seconds));
            Vec::from_iter(report.into_iter().map(|it| (it.error, it.count, it.first_age_ms, it.age_ms)))
        };
        add(&failures, 0, "too large (5 vs. 4)");
        add(&failures, 100, "too large (6 vs. 4)");
        assert_eq!(streaks(101), [("too large (6 vs. 4)".to_owned(), 2, 101_000, 1000)]);
        assert_eq!(streaks(250), []);
        add(&failures, 250, "too large (7 vs. 4)");
        assert_eq!(streaks(250)[0].1, 1);
        (0..100).for_each(|length| add(&failures, 251, &"x".repeat(length)));
        assert_eq!(streaks(251).len(), MAX_KINDS);
    }

    #[test]
    fn a_handshake_error_loses_its_unquoted_names() {
        for (error, public) in [
            ("certificate is valid for a.example, not 10.9.9.9", "certificate is valid for ..."),
            (
                "cannot validate certificate for ::1 because",
                "cannot validate certificate for ... because",
            ),
            ("does not match (lookup a.example: no such host)", "does not match (lookup ..."),
        ] {
            assert_eq!(without_names(error), public);
        }
    }

    #[test]
    fn only_fixed_errors_are_public() {
        let failures = Failures::default();
        add(&failures, 0, Error::RequestTooLarge.message());
        add(&failures, 0, "prefix /secret is full");
        add(&failures, 0, r#"tls: "10.0.0.1" does not match any of DNSNames ["secret"]"#);
        let mut report = failures.report(Duration::ZERO);
        report[2].method = "peer-connection".to_owned();
        report.iter_mut().for_each(redact);
        assert_eq!(report[2].error, "tls: ... does not match any of DNSNames [...]");
        let text = format!("{report:?}");
        assert!(
            text.contains("too large") && !text.contains("secret") && !text.contains("10.0"),
            "{text}"
        );
    }
}

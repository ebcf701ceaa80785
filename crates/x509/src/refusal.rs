//! Why a certificate is rejected, in Go's words.

/// Why a certificate, chain or CRL was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// No chain leads to a trusted CA.
    #[error("x509: certificate signed by unknown authority{}", .0.as_ref().map(Hint::to_string).unwrap_or_default())]
    Unknown(Option<Hint>),
    /// The certificate, or a CA above it, has expired or is not yet valid.
    #[error("x509: certificate has expired or is not yet valid: current time {} is {} {}", time(.now),
        if .now < .limit { "before" } else { "after" }, time(.limit))]
    Expired {
        /// Unix time in seconds, like `limit`.
        now: i64,
        limit: i64,
    },
    /// Any other error, with Go's text.
    #[error("x509: {0}")]
    Other(String),
}

/// A candidate CA that had the issuer's name, and the reason why it was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(" (possibly because of {why:?} while trying to verify candidate authority certificate {name:?})")]
pub struct Hint {
    pub(crate) why: String,
    pub(crate) name: String,
}

impl Refusal {
    pub(crate) fn other(text: impl Into<String>) -> Refusal {
        Refusal::Other(text.into())
    }
}

/// Formats Unix time as RFC 3339, as in Go's error messages.
fn time(seconds: &i64) -> String {
    let Ok(time) = x509_parser::time::ASN1Time::from_timestamp(*seconds) else {
        return seconds.to_string();
    };
    let time = time.to_datetime();
    let (month, day) = (u8::from(time.month()), time.day());
    format!(
        "{:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z",
        time.year(),
        time.hour(),
        time.minute(),
        time.second()
    )
}

//! The texts and causes of failed handshakes. The texts that operators search for match Go's.

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use x509::Refusal;

/// The other side's certificate is valid, but has none of the allowed names.
#[derive(Debug, thiserror::Error)]
#[error("client certificate authentication failed")]
pub struct NameRejected;

impl NameRejected {
    pub(crate) fn is_cause_of(error: &std::io::Error) -> bool {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        matches!(cause, Some(Error::InvalidCertificate(CertificateError::NotValidForName)))
    }
}

fn reason(error: &Error) -> String {
    match error {
        // Only the check of allowed names returns this variant, which has no context.
        Error::InvalidCertificate(CertificateError::NotValidForName) => NameRejected.to_string(),
        Error::InvalidCertificate(error) => format!("tls: failed to verify certificate: {}", certificate_reason(error)),
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        other => format!("tls: {other}"),
    }
}

fn certificate_reason(error: &CertificateError) -> String {
    let expired = |now: &UnixTime, limit: &UnixTime| {
        let seconds = |time: &UnixTime| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let (now, limit) = (seconds(now), seconds(limit));
        Refusal::Expired { now, limit }.to_string()
    };
    match error {
        CertificateError::NotValidForNameContext { presented, .. } => presented.concat(),
        CertificateError::UnknownIssuer => Refusal::Unknown(None).to_string(),
        CertificateError::ExpiredContext { time, not_after } => expired(time, not_after),
        CertificateError::NotValidYetContext { time, not_before } => expired(time, not_before),
        other => other.to_string(),
    }
}

fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::InternalError => "internal error",
        other => return format!("alert({})", u8::from(other)),
    };
    text.to_owned()
}

/// Returns the error text if `error` wraps a TLS error.
pub fn io_reason(error: &std::io::Error) -> Option<String> {
    let inner = error.get_ref()?.downcast_ref::<Error>()?;
    Some(reason(inner))
}

/// What one side of a handshake has against the other's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateFault {
    /// Also one that is not yet valid.
    Expired,
    UnknownAuthority,
    Missing,
    Other,
}

impl CertificateFault {
    /// `None` if the handshake has failed for another reason.
    pub fn of(error: &std::io::Error) -> Option<CertificateFault> {
        use AlertDescription as Alert;
        use CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};
        Some(match error.get_ref()?.downcast_ref::<Error>()? {
            Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. })
            | Error::AlertReceived(Alert::CertificateExpired) => CertificateFault::Expired,
            Error::InvalidCertificate(UnknownIssuer) | Error::AlertReceived(Alert::UnknownCA) => {
                CertificateFault::UnknownAuthority
            }
            Error::NoCertificatesPresented => CertificateFault::Missing,
            Error::InvalidCertificate(_)
            | Error::AlertReceived(
                Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::CertificateRequired,
            ) => CertificateFault::Other,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certificate_errors_have_a_fault() {
        let (time, not_after) = (UnixTime::now(), UnixTime::now());
        for (error, fault) in [
            (
                CertificateError::ExpiredContext { time, not_after }.into(),
                Some(CertificateFault::Expired),
            ),
            (
                Error::AlertReceived(AlertDescription::CertificateExpired),
                Some(CertificateFault::Expired),
            ),
            (CertificateError::UnknownIssuer.into(), Some(CertificateFault::UnknownAuthority)),
            (
                Error::AlertReceived(AlertDescription::UnknownCA),
                Some(CertificateFault::UnknownAuthority),
            ),
            (Error::NoCertificatesPresented, Some(CertificateFault::Missing)),
            (CertificateError::BadSignature.into(), Some(CertificateFault::Other)),
            (
                Error::AlertReceived(AlertDescription::BadCertificate),
                Some(CertificateFault::Other),
            ),
            (Error::AlertReceived(AlertDescription::ProtocolVersion), None),
        ] {
            assert_eq!(CertificateFault::of(&std::io::Error::other(error.clone())), fault, "{error}");
        }
    }
}

//! The rustls certificate verifier for all server, client and peer certificates.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio_rustls::rustls;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme};
use x509::{Certificate, KeyKind, Purpose, Refusal};

use super::Authorities;

/// In bits. Longer keys could be used to waste the verifier's CPU time.
const MAX_RSA_KEY_BITS: usize = 8192;
/// Handshake signatures by shorter keys cannot be verified. Go accepts 1024 bits.
const MIN_RSA_KEY_BITS: usize = 2048;

/// An additional check of a leaf certificate, after its chain is verified.
pub trait Rule: fmt::Debug + Send + Sync {
    /// # Errors
    /// The certificate is rejected.
    fn check(&self, certificate: &Certificate) -> Result<(), Error>;

    /// Receives the reason why a CA with the issuer's name did not verify a client certificate. The handshake's error
    /// cannot carry it.
    fn hear(&self, _reason: &Refusal) {}
}

/// No additional check.
impl Rule for () {
    fn check(&self, _certificate: &Certificate) -> Result<(), Error> {
        Ok(())
    }
}

/// Accepts certificates that chain to a trusted CA. A server's certificate must also match the dialed host.
#[derive(Debug)]
pub struct CertVerifier<R> {
    authorities: Authorities,
    /// The CA names sent to clients, so that one with several certificates can choose.
    subjects: Vec<DistinguishedName>,
    signatures: SignatureVerifier,
    rule: R,
}

impl<R: Rule> CertVerifier<R> {
    pub fn new(authorities: Authorities, algorithms: WebPkiSupportedAlgorithms, rule: R) -> Self {
        let subjects = match &authorities {
            Authorities::Named(authorities) => authorities.subjects().map(|subject| subject.to_vec().into()).collect(),
            Authorities::System => Vec::new(),
        };
        CertVerifier {
            authorities,
            subjects,
            signatures: SignatureVerifier(algorithms),
            rule,
        }
    }

    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<Certificate, Refusal> {
        let sent = std::iter::once(leaf).chain(intermediates).map(|der| Certificate::read(der));
        let mut sent: Vec<Certificate> = sent.collect::<Result<_, _>>()?;
        let is_long =
            |certificate: &Certificate| matches!(certificate.key_kind(), KeyKind::Rsa(bits) if bits > MAX_RSA_KEY_BITS);
        if sent.iter().any(is_long) {
            return Err(Refusal::Other(format!(
                "certificate contains an RSA key larger than {MAX_RSA_KEY_BITS} bits"
            )));
        }
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        x509::verify(&sent, self.authorities.get(), purpose, host, seconds)?;
        let leaf = sent.swap_remove(0);
        match leaf.key_kind() {
            KeyKind::Rsa(bits) if bits < MIN_RSA_KEY_BITS => Err(Refusal::Other(format!(
                "certificate contains an RSA key of {bits} bits; the minimum is {MIN_RSA_KEY_BITS}"
            ))),
            KeyKind::Useless | KeyKind::Unknown => {
                Err(Refusal::Other("certificate contains an unsupported type of public key".to_owned()))
            }
            _ => Ok(leaf),
        }
    }
}

impl<R: Rule> ServerCertVerifier for CertVerifier<R> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let host = server_name.to_str();
        let certificate = self
            .verify_chain(certificate, intermediates, Purpose::Server, Some(&host), now)
            .map_err(bad_certificate)?;
        self.rule.check(&certificate)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.0.supported_schemes()
    }
}

impl<R: Rule> ClientCertVerifier for CertVerifier<R> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = self.verify_chain(certificate, intermediates, Purpose::Client, None, now).map_err(
            |refusal| match refusal {
                Refusal::Unknown(hint) => {
                    if hint.is_some() {
                        self.rule.hear(&Refusal::Unknown(hint));
                    }
                    Error::InvalidCertificate(CertificateError::UnknownIssuer)
                }
                Refusal::Expired { now, limit } => Error::InvalidCertificate(expired(now, limit)),
                refusal => bad_certificate(refusal),
            },
        )?;
        self.rule.check(&certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.0.supported_schemes()
    }
}

/// rustls derives the TLS alert from the error variant. This variant can carry a reason, and its alert is "bad
/// certificate", as in Go.
fn bad_certificate(refusal: Refusal) -> Error {
    Error::InvalidCertificate(CertificateError::NotValidForNameContext {
        expected: ServerName::from(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        presented: vec![refusal.to_string()],
    })
}

fn expired(now: i64, limit: i64) -> CertificateError {
    let time = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or_default()));
    match now < limit {
        true => CertificateError::NotValidYetContext {
            time: time(now),
            not_before: time(limit),
        },
        false => CertificateError::ExpiredContext {
            time: time(now),
            not_after: time(limit),
        },
    }
}

/// Verifies handshake signatures, which prove that the peer has its certificate's private key.
#[derive(Debug)]
struct SignatureVerifier(WebPkiSupportedAlgorithms);

impl SignatureVerifier {
    fn check_tls12(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = Certificate::read(certificate).map_err(bad_certificate)?;
        let (_, algorithms) = (self.0.mapping.iter())
            .find(|(scheme, _)| *scheme == signature.scheme)
            .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        // In TLS 1.2, the scheme does not determine the curve, so try each algorithm.
        let key = certificate.key_bits();
        match algorithms
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, message, signature.signature()).is_ok())
        {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(Error::InvalidCertificate(CertificateError::BadSignature)),
        }
    }

    fn check_tls13(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = Certificate::read(certificate).map_err(bad_certificate)?;
        let key = SubjectPublicKeyInfoDer::from(certificate.key_info());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
    }
}

/// Accepts any server certificate. Only the handshake signature is verified.
#[derive(Debug)]
pub struct InsecureServerVerifier(SignatureVerifier);

impl InsecureServerVerifier {
    pub fn new(algorithms: WebPkiSupportedAlgorithms) -> InsecureServerVerifier {
        InsecureServerVerifier(SignatureVerifier(algorithms))
    }
}

impl ServerCertVerifier for InsecureServerVerifier {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.check_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.check_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.0.supported_schemes()
    }
}

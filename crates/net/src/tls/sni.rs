//! Accepts a ClientHello whose server name (SNI) is not a DNS name, such as `host:port`, as Go does.
//!
//! A member has one certificate and ignores the name, but rustls 0.23 has no setting for that. So for such connections
//! alone, [`HelloFilter`] renumbers the extension to one that rustls skips, and [`restoring`] undoes that in the
//! transcript hash. The handshake therefore still authenticates exactly the bytes that the client sent; a mismatch can
//! only fail it.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs, hash};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};
use tokio::io::{AsyncRead, ReadBuf};

const RECORD_HEADER: usize = 5;
const CHANGE_CIPHER_SPEC: u8 = 20;
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const SERVER_NAME: [u8; 2] = [0, 0];
/// An extension number from the range for private use.
const HIDDEN: [u8; 2] = [0xff, 0x51];

/// The content of the length-prefixed field at `at`.
fn field(message: &[u8], at: usize, width: usize) -> Option<std::ops::Range<usize>> {
    let len = message
        .get(at..at + width)?
        .iter()
        .fold(0, |len, byte| len << 8 | usize::from(*byte));
    Some(at + width..at + width + len)
}

/// The position of the server name extension, hidden or not, if the message is a ClientHello.
fn find_extension(message: &[u8]) -> Option<usize> {
    const SESSION_ID: usize = 38;
    message.first().filter(|kind| **kind == CLIENT_HELLO)?;
    let cipher_suites = field(message, SESSION_ID, 1)?.end;
    let compression = field(message, cipher_suites, 2)?.end;
    let extensions = field(message, field(message, compression, 1)?.end, 2)?;
    let mut at = extensions.start;
    while ![SERVER_NAME, HIDDEN].contains(message.get(at..)?.first_chunk()?) {
        at = field(message, at + 2, 2)?.end;
    }
    extensions.contains(&at).then_some(at)
}

fn server_name(message: &[u8]) -> Option<&[u8]> {
    let at = find_extension(message).filter(|at| message[*at..].starts_with(&SERVER_NAME))?;
    // After the extension's number and length, the list's length and the name's type.
    message.get(field(message, at + 7, 2)?)
}

/// Hides the extension or restores it: the function is its own inverse. Returns whether it was there.
fn toggle(message: &mut [u8]) -> bool {
    let Some(at) = find_extension(message) else { return false };
    message[at] ^= HIDDEN[0];
    message[at + 1] ^= HIDDEN[1];
    true
}

/// Reads the first records of a connection and hides an invalid server name in them.
#[derive(Default)]
pub(crate) struct HelloFilter {
    record: Vec<u8>,
    /// Bytes of the record that were returned to the reader; `None` while it is incomplete.
    delivered: Option<usize>,
    /// Another ClientHello may follow a HelloRetryRequest.
    is_hiding: bool,
}

impl HelloFilter {
    /// Reads the next record. Returns whether the name is being hidden.
    pub(crate) fn poll_record(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<bool>> {
        while self.delivered.is_none() {
            let len = match self.record[..] {
                [HANDSHAKE | CHANGE_CIPHER_SPEC, 3, ..] if let Some(content) = field(&self.record, 3, 2) => content.end,
                _ => RECORD_HEADER,
            };
            let mut chunk = [0; 2048];
            let wanted = (len - self.record.len()).min(chunk.len());
            let mut buffer = ReadBuf::new(&mut chunk[..wanted]);
            if wanted > 0 {
                ready!(Pin::new(&mut *source).poll_read(cx, &mut buffer))?;
            }
            self.record.extend(buffer.filled());
            if buffer.filled().is_empty() {
                self.delivered = Some(0);
                self.is_hiding = match &mut self.record[..] {
                    [HANDSHAKE, _, _, _, _, message @ ..] => {
                        let is_invalid = server_name(message).is_some_and(|name| ServerName::try_from(name).is_err());
                        (self.is_hiding || is_invalid) && toggle(message)
                    }
                    [CHANGE_CIPHER_SPEC, ..] => self.is_hiding,
                    _ => false,
                };
            }
        }
        Poll::Ready(Ok(self.is_hiding))
    }

    /// Reads filtered bytes into `buffer`. Returns whether the filter is finished.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut (impl AsyncRead + Unpin),
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<bool>> {
        ready!(self.poll_record(cx, source))?;
        let start = self.delivered.take().unwrap_or(0);
        let end = self.record.len().min(start + buffer.remaining());
        buffer.put_slice(&self.record[start..end]);
        if end < self.record.len() {
            self.delivered = Some(end);
        } else {
            self.record.clear();
        }
        Poll::Ready(Ok(self.record.is_empty() && !self.is_hiding))
    }
}

/// The same provider, for connections whose server name is hidden.
pub(super) fn restoring(mut provider: CryptoProvider) -> CryptoProvider {
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
        let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
            hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
            ..*common
        };
        let wrap = |suite: &SupportedCipherSuite| match *suite {
            SupportedCipherSuite::Tls12(suite) => SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
                common: common(&suite.common),
                ..*suite
            }))),
            SupportedCipherSuite::Tls13(suite) => SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
                common: common(&suite.common),
                ..*suite
            }))),
        };
        aws_lc_rs::ALL_CIPHER_SUITES.iter().map(wrap).collect()
    });
    let wrapped = |own: &SupportedCipherSuite| SUITES.iter().find(|suite| suite.suite() == own.suite()).copied();
    provider.cipher_suites = provider.cipher_suites.iter().filter_map(wrapped).collect();
    provider
}

/// Gives the wrapped hash or verifier the ClientHello as it was sent.
#[derive(Debug)]
pub(super) struct Restoring<T>(pub T);

fn restored(transcript: &[u8]) -> Vec<u8> {
    let mut original = transcript.to_vec();
    toggle(&mut original);
    original
}

impl hash::Hash for Restoring<&'static dyn hash::Hash> {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> hash::Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> hash::HashAlgorithm {
        self.0.algorithm()
    }
}

impl hash::Context for Restoring<Box<dyn hash::Context>> {
    fn fork_finish(&self) -> hash::Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> hash::Output {
        self.0.finish()
    }

    fn update(&mut self, message: &[u8]) {
        self.0.update(&restored(message));
    }
}

impl<V: ClientCertVerifier> ClientCertVerifier for Restoring<Arc<V>> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(leaf, chain, now)
    }

    /// TLS 1.2 signs the transcript itself instead of its hash.
    fn verify_tls12_signature(
        &self,
        transcript: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(&restored(transcript), leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

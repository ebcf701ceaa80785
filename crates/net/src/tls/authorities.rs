//! The trusted CAs, and when a changed file replaces them.

use dial::{Authorities, CertVerifier, FileStamp, ReloadingPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};

use super::{Side, TlsError, TlsSettings};

/// The versions of the files on which [`reload_cas`] depends.
pub(super) type Stamps = [Option<FileStamp>; 2];

pub(super) fn stamps(settings: &TlsSettings, side: Side) -> Stamps {
    let own = (side == Side::Peers).then(|| FileStamp::of(settings.outgoing_pair().0));
    [FileStamp::of(&settings.trusted_ca_file), own.flatten()]
}

pub(super) fn load_cas(settings: &TlsSettings) -> Result<Authorities, TlsError> {
    Ok(Authorities::read(&settings.trusted_ca_file)?)
}

/// Loads a CA file that has changed. An empty one may be in the middle of being rewritten. One that rejects this
/// member's own peer certificate was staged for a restart, as is safe with etcd, and would lock out all peers.
pub(super) fn reload_cas(settings: &TlsSettings, side: Side) -> Result<Authorities, TlsError> {
    let cas = load_cas(settings)?;
    if cas.is_empty() {
        return Err(TlsError::File("it holds no certificate".to_owned()));
    }
    if side == Side::Peers && !settings.trusted_ca_file.is_empty() && lacks_own_issuer(settings, &cas) {
        return Err(TlsError::File("it lacks the issuer of this member's own certificate".to_owned()));
    }
    Ok(cas)
}

fn lacks_own_issuer(settings: &TlsSettings, cas: &Authorities) -> bool {
    let (provider, (cert, key)) = (aws_lc_rs::default_provider(), settings.outgoing_pair());
    // A pair that cannot be read is being replaced too.
    let Ok(own) = ReloadingPair::read(cert, key).and_then(|pair| pair.current()) else {
        return false;
    };
    let verifier = CertVerifier::new(cas.clone(), provider.signature_verification_algorithms, ());
    own.cert.split_first().is_some_and(|(leaf, chain)| {
        let verified = verifier.verify_client_cert(leaf, chain, UnixTime::now());
        matches!(verified, Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
    })
}

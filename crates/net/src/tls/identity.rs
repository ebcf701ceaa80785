//! The identity in a client certificate, and the CRL check.

use super::TlsError;
use compat::errno;
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::path::Path;
use x509::{Certificate, Refusal, Revoked};

/// The subject's names in a verified certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    /// The user name if auth is enabled. Empty if the certificate has no common name.
    pub common_name: String,
    /// The DNS SANs.
    pub dns_names: Vec<String>,
    /// The IP SANs.
    pub addresses: Vec<IpAddr>,
    /// The URI SANs.
    pub uris: Vec<String>,
}

impl ClientIdentity {
    /// Reads a certificate that the handshake has verified.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<ClientIdentity, TlsError> {
        let certificate = Certificate::read(certificate).map_err(parse_error)?;
        let names = certificate.names();
        Ok(ClientIdentity {
            common_name: certificate.common_name().to_owned(),
            dns_names: names.dns.clone(),
            addresses: names.addresses.clone(),
            uris: names.uris.clone(),
        })
    }
}

fn parse_error(reason: Refusal) -> TlsError {
    TlsError::Rustls(format!("failed to parse certificate: {reason}"))
}

/// # Errors
/// The file is unreadable, or holds no CRL.
pub fn read_revoked(crl_file: &str) -> Result<Revoked, TlsError> {
    let bytes =
        std::fs::read(crl_file).map_err(|error| TlsError::File(errno::at_path("open", Path::new(crl_file), &error)))?;
    Revoked::read(&bytes).map_err(|reason| TlsError::File(format!("{reason} ({crl_file})")))
}

/// Fails if the serial number of any certificate in the chain is listed. As in etcd, only serial numbers are compared,
/// and the CRL's issuer and signature are ignored.
pub(super) fn check_revoked(revoked: &Revoked, certificates: &[CertificateDer<'_>]) -> Result<(), TlsError> {
    for certificate in certificates {
        let certificate = Certificate::read(certificate).map_err(parse_error)?;
        if revoked.contains(&certificate) {
            return Err(TlsError::Revoked(hex::encode(certificate.serial())));
        }
    }
    Ok(())
}

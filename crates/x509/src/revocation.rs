//! Revocation lists: which certificates are no longer good. Only the serial numbers count, not who signed the list nor
//! when: so does etcd.

use std::collections::HashSet;

use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::{Certificate, Refusal, pem};

/// The serial numbers of all lists in a file.
#[derive(Clone, Debug, Default)]
pub struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    /// Reads a file of lists, as PEM blocks or one behind the other in DER.
    ///
    /// # Errors
    /// When there is no list, or one that can't be read: whom it names would be let in.
    pub fn read(file: &[u8]) -> Result<Revoked, Refusal> {
        let blocks = pem::blocks(file).into_iter().filter(|block| block.label.ends_with("CRL"));
        let blocks: Vec<Vec<u8>> = blocks.map(|block| block.content).collect();
        let begun = file.split(|byte| *byte == b'\n');
        let begun =
            begun.filter(|line| line.starts_with(b"-----BEGIN ") && line.trim_ascii_end().ends_with(b"CRL-----"));
        if blocks.len() != begun.count() {
            return Err(Refusal::other("malformed crl: a PEM block is corrupt"));
        }
        let mut revoked = Revoked::default();
        if blocks.is_empty() {
            revoked.add(file)?;
        }
        for block in blocks {
            revoked.add(&block)?;
        }
        Ok(revoked)
    }

    fn add(&mut self, mut der: &[u8]) -> Result<(), Refusal> {
        loop {
            let (rest, list) = CertificateRevocationList::from_der(der).map_err(|_| Refusal::other("malformed crl"))?;
            let serials = list.iter_revoked_certificates();
            self.0.extend(serials.map(|entry| entry.user_certificate.to_bytes_be()));
            // Another list begins with the same byte; what else stands there, such as a line's end, means nothing.
            if !rest.starts_with(&der[..1]) {
                return Ok(());
            }
            der = rest;
        }
    }

    /// Whether the certificate is on a list.
    pub fn hold(&self, certificate: &Certificate) -> bool {
        self.0.contains(certificate.serial())
    }
}

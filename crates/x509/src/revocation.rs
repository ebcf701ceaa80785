//! Certificate revocation lists (CRLs). As in etcd, only serial numbers are compared: a CRL's signature and dates are
//! not checked.

use std::collections::HashSet;

use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::{Certificate, Refusal, pem};

/// The revoked serial numbers of all CRLs in a file.
#[derive(Clone, Debug, Default)]
pub struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    /// Parses a file of CRLs, as PEM blocks or concatenated DER.
    ///
    /// # Errors
    /// The file has no CRL, or a corrupt one. Skipping that would accept the certificates that it revokes.
    pub fn read(file: &[u8]) -> Result<Revoked, Refusal> {
        let blocks = pem::blocks(file).into_iter().filter(|block| block.label.ends_with("CRL"));
        let blocks: Vec<Vec<u8>> = blocks.map(|block| block.content).collect();
        let begin_lines = file.split(|byte| *byte == b'\n');
        let begin_lines =
            begin_lines.filter(|line| line.starts_with(b"-----BEGIN ") && line.trim_ascii_end().ends_with(b"CRL-----"));
        if blocks.len() != begin_lines.count() {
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
            // Another CRL would start with the same tag. Other trailing data, such as a newline, is ignored.
            if !rest.starts_with(&der[..1]) {
                return Ok(());
            }
            der = rest;
        }
    }

    pub fn serials(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(Vec::as_slice)
    }

    /// Whether the certificate's serial number is revoked.
    pub fn contains(&self, certificate: &Certificate) -> bool {
        self.0.contains(certificate.serial())
    }
}

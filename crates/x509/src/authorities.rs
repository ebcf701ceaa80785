//! A pool of trusted certificates, indexed by subject.

use std::collections::HashMap;

use crate::{Certificate, Refusal, pem};

/// Trusted certificates (Go's `CertPool`): CAs, and leaf certificates that are trusted directly.
#[derive(Clone, Debug, Default)]
pub struct Authorities {
    certificates: Vec<Certificate>,
    by_subject: HashMap<Vec<u8>, Vec<usize>>,
}

impl Authorities {
    /// Parses a configured CA file. Malformed PEM blocks and other text are skipped, so the result may be empty.
    ///
    /// # Errors
    /// A well-formed block is not a certificate. A private key, for example, suggests that the wrong file was given.
    pub fn read(file: &[u8]) -> Result<Authorities, Refusal> {
        let mut authorities = Authorities::default();
        for block in pem::blocks(file) {
            authorities.add(Certificate::read(&block.content)?);
        }
        Ok(authorities)
    }

    /// Adds the valid certificates of a system CA file. One invalid certificate must not disable hundreds of others.
    pub fn add_readable(&mut self, file: &[u8]) {
        let blocks = pem::blocks(file).into_iter();
        let blocks = blocks.filter(|block| block.label == "CERTIFICATE" && block.headers.is_empty());
        blocks
            .filter_map(|block| Certificate::read(&block.content).ok())
            .for_each(|certificate| self.add(certificate));
    }

    fn add(&mut self, certificate: Certificate) {
        if !self.contains(&certificate) {
            let same_name = self.by_subject.entry(certificate.subject.clone()).or_default();
            same_name.push(self.certificates.len());
            self.certificates.push(certificate);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty()
    }

    /// The DER-encoded subjects.
    pub fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.certificates.iter().map(Certificate::subject)
    }

    fn with_subject(&self, subject: &[u8]) -> impl Iterator<Item = &Certificate> {
        let indices = self.by_subject.get(subject).into_iter().flatten();
        indices.map(|index| &self.certificates[*index])
    }

    /// Whether this exact certificate is trusted.
    pub(crate) fn contains(&self, certificate: &Certificate) -> bool {
        self.with_subject(&certificate.subject)
            .any(|trusted| trusted.der == certificate.der)
    }

    /// The candidate issuers of a certificate, most likely first.
    pub(crate) fn issuers<'a>(&'a self, child: &Certificate) -> Vec<&'a Certificate> {
        sort_by_key_id(self.with_subject(&child.issuer).collect(), child)
    }
}

/// Sorts candidate issuers by key identifier: matching first, then absent on one side, then different.
pub(crate) fn sort_by_key_id<'a>(mut candidates: Vec<&'a Certificate>, child: &Certificate) -> Vec<&'a Certificate> {
    let wanted = &child.extensions.issuer_key_id;
    candidates.sort_by_key(|issuer| match &issuer.extensions.key_id {
        own if own == wanted => 0,
        own if own.is_empty() || wanted.is_empty() => 1,
        _ => 2,
    });
    candidates
}

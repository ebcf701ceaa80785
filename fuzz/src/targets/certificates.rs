//! Fuzzes `x509`: the certificates that a peer presents in a TLS handshake, CA files and CRLs.

use x509::{Authorities, Certificate, Purpose, Revoked, pem, verify};

use super::Iteration;

#[derive(serde::Deserialize)]
struct Recorded {
    now: i64,
    certificates: Vec<String>,
}

const DICTIONARY: [&[u8]; 12] = [
    &[0x30, 0x80],
    &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff],
    &[0x55, 0x1d, 0x11],
    &[0x55, 0x1d, 0x1e],
    &[0x55, 0x1d, 0x20],
    &[0x82, 1, b'.'],
    &[0x87, 0],
    &[2, 1, 0x80],
    &[3, 1, 0],
    b"-----BEGIN CERTIFICATE-----\n",
    b"\n-----END X509 CRL-----",
    b": ",
];

/// Verifies chains of mutated certificates, with all recorded certificates as trusted CAs, and parses mutated CA files
/// and CRLs.
pub(crate) fn chains() -> Iteration {
    let text = include_str!("../../../crates/x509/tests/chains/verdicts.json");
    let recorded: Recorded = serde_json::from_str(text).expect("the recorded chains");
    let to_pem = |base64: &String| format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n");
    let files: Vec<Vec<u8>> = recorded.certificates.iter().map(|base64| to_pem(base64).into_bytes()).collect();
    let seeds: Vec<Vec<u8>> = files.iter().flat_map(|file| pem::blocks(file)).map(|block| block.content).collect();
    let mut all = Authorities::default();
    files.iter().for_each(|file| all.add_readable(file));
    Box::new(move |rng| {
        let sent: Vec<Vec<u8>> = (0..=rng.below(3)).map(|_| rng.mutated(&seeds, &DICTIONARY)).collect();
        let sent: Vec<Certificate> = sent.iter().filter_map(|der| Certificate::read(der).ok()).collect();
        for purpose in [Purpose::Client, Purpose::Server] {
            let _ = verify(&sent, &all, purpose, Some("etcd.example"), recorded.now);
        }
        let file = rng.mutated(&files, &DICTIONARY);
        let _ = Authorities::read(&file);
        let _ = Revoked::read(&file);
        let _ = Revoked::read(&rng.mutated(&seeds, &DICTIONARY));
    })
}

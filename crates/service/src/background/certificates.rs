//! Publishes when the member's certificates expire. It rereads the files, since they are rotated without a restart.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use api::pb::quorate::Certificate;
use config::Config;

use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The flags that name certificate files, with their values.
pub fn files(config: &Config) -> Vec<(&'static str, String)> {
    let (client, peer) = (net::tls::TlsSettings::client(config), net::tls::TlsSettings::peer(config));
    let generated = |is_on: bool, directory: &str, given: String| match is_on && given.is_empty() {
        true => config
            .data_dir_path()
            .join("fixtures")
            .join(directory)
            .join("cert.pem")
            .display()
            .to_string(),
        false => given,
    };
    let mut files = vec![
        ("cert-file", generated(config.auto_tls, "client", client.cert_file)),
        ("client-cert-file", client.client_cert_file),
        ("trusted-ca-file", client.trusted_ca_file),
        ("peer-cert-file", generated(config.peer_auto_tls, "peer", peer.cert_file)),
        ("peer-client-cert-file", peer.client_cert_file),
        ("peer-trusted-ca-file", peer.trusted_ca_file),
    ];
    files.retain(|(_, path)| !path.is_empty());
    files
}

/// A chain expires with its earliest certificate. A CA bundle may keep an old CA during a rotation, so its latest
/// expiry applies.
fn validity(flag: &str, path: &str) -> Option<Range<i64>> {
    // A pipe would block, and was read at startup.
    let text = std::fs::metadata(path).ok()?.is_file().then(|| std::fs::read(path).ok())??;
    let blocks = x509::pem::blocks(&text);
    let certificates = blocks.iter().filter_map(|block| x509::Certificate::read(&block.content).ok());
    let periods = certificates.map(|certificate| certificate.valid_from()..certificate.expiry());
    if flag.ends_with("ca-file") {
        periods.max_by_key(|period| period.end)
    } else {
        periods.min_by_key(|period| period.end)
    }
}

pub async fn monitor(node: Arc<Node>, files: Vec<(&'static str, String)>) {
    let mut known = std::collections::BTreeMap::new();
    while !files.is_empty() {
        for (flag, path) in files.clone() {
            // While a file is unreadable, the member keeps using what it last read.
            if let Ok(Some(period)) = tokio::task::spawn_blocking(move || validity(flag, &path)).await {
                node.metrics().certificate_start_time_seconds.with(&[flag]).set(period.start);
                node.metrics().certificate_expiry_time_seconds.with(&[flag]).set(period.end);
                known.insert(flag, period.end);
            }
        }
        let certificate = |(flag, expiry): (&&str, &i64)| Certificate {
            flag: (*flag).to_owned(),
            expiry_seconds: *expiry,
        };
        *node.diagnostics().certificates.lock() = known.iter().map(certificate).collect();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

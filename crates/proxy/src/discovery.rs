//! Finds a proxy's endpoints through DNS SRV records.

use std::time::Duration;

use compat::cobra::Values;
use dial::srv::{self, Found, Resolver};
use net::{ClientTls, TlsSettings, Trust};
use telemetry::log::{self, error_field, field};

/// The timeout of the reachability check for a discovered member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The members in the SRV records of `--discovery-srv`, or none without that flag. Unless `--insecure-discovery` is
/// set, only `https` endpoints that accept a TCP connection are kept. `ca_file` must load, but no certificate is
/// verified here.
pub(crate) async fn discover(values: &Values, ca_file: &str) -> Result<Vec<Found>, String> {
    let (domain, name) = (
        values.text("discovery-srv").to_owned(),
        values.text("discovery-srv-name").to_owned(),
    );
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let query_domain = domain.clone();
    let lookup = tokio::task::spawn_blocking(move || srv::client_urls(&Resolver::system(), &query_domain, &name));
    let mut found = lookup.await.map_err(|error| error.to_string())??;
    let urls = |found: &[Found]| found.iter().map(|found| found.url.clone()).collect::<Vec<_>>();
    let log_endpoints = |message: &str, found: &[Found]| {
        log::info(message, &[field("srv-server", &domain), field("endpoints", urls(found))])
    };
    log_endpoints("discovered cluster from SRV", &found);
    if values.flag("insecure-discovery") {
        return Ok(found);
    }
    log_endpoints("validating discovered SRV endpoints", &found);
    let settings = TlsSettings {
        trusted_ca_file: ca_file.to_owned(),
        ..TlsSettings::default()
    };
    if let Err(error) = ClientTls::new(settings, Trust::Authorities) {
        log::warn(
            "failed to validate discovered endpoints",
            &[field("srv-server", &domain), error_field(&error)],
        );
        return Ok(Vec::new());
    }
    let mut validated = Vec::new();
    for endpoint in found.drain(..) {
        let reason = if !endpoint.url.starts_with("https://") {
            "is insecure".to_owned()
        } else {
            match tokio::time::timeout(DIAL_TIMEOUT, dial::dial(&endpoint.record.host(), endpoint.record.port)).await {
                Ok(Ok(_)) => {
                    validated.push(endpoint);
                    continue;
                }
                Ok(Err(error)) => compat::errno::reason(&error),
                Err(_) => "i/o timeout".to_owned(),
            }
        };
        log::warn(
            "skipped a discovered endpoint",
            &[field("endpoint", &endpoint.url), error_field(&reason)],
        );
    }
    log_endpoints("using validated discovered SRV endpoints", &validated);
    Ok(validated)
}

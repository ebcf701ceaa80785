//! `etcd gateway` and `etcd grpc-proxy`: stateless proxies in front of a cluster.
//!
//! The gateway forwards TCP connections to members. The gRPC proxy interprets etcd's calls: it caches recent reads, and
//! coalesces watches of the same range. Neither opens a member's data directory.

mod cache;
pub mod commands;
pub mod gateway;
pub mod grpc;
mod leasing;
mod namespace;
mod pages;
mod registry;
mod services;
mod upstream;
mod watch;

use std::time::Duration;

use client::srv::{self, Found, Resolver};
use compat::cobra::Values;
use net::tls::{ClientTls, TlsSettings, Trust};
use telemetry::log::{self, error_field, field};

/// The timeout of the reachability check for a discovered member.
const REACH_LIMIT: Duration = Duration::from_secs(5);

/// The members in the SRV records of `--discovery-srv`, or none without that flag. Unless `--insecure-discovery` is
/// set, only `https` endpoints that accept a TCP connection are kept. `ca_file` must load, but no certificate is
/// verified here.
async fn discover(values: &Values, authorities: &str) -> Result<Vec<Found>, String> {
    let (domain, name) = (
        values.text("discovery-srv").to_owned(),
        values.text("discovery-srv-name").to_owned(),
    );
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let asked = domain.clone();
    let asking = tokio::task::spawn_blocking(move || srv::client_urls(&Resolver::system(), &asked, &name));
    let mut found = asking.await.map_err(|error| error.to_string())??;
    let urls = |found: &[Found]| found.iter().map(|found| found.url.clone()).collect::<Vec<_>>();
    let tell = |message: &str, found: &[Found]| {
        log::info(message, &[field("srv-server", &domain), field("endpoints", urls(found))])
    };
    tell("discovered cluster from SRV", &found);
    if values.flag("insecure-discovery") {
        return Ok(found);
    }
    tell("validating discovered SRV endpoints", &found);
    let files = TlsSettings {
        trusted_ca_file: authorities.to_owned(),
        ..TlsSettings::default()
    };
    if let Err(error) = ClientTls::new(files, Trust::Authorities) {
        log::warn(
            "failed to validate discovered endpoints",
            &[field("srv-server", &domain), error_field(&error)],
        );
        return Ok(Vec::new());
    }
    let mut sound = Vec::new();
    for one in found.drain(..) {
        let reason = if !one.url.starts_with("https://") {
            "is insecure".to_owned()
        } else {
            match tokio::time::timeout(REACH_LIMIT, client::dial(&one.record.host(), one.record.port)).await {
                Ok(Ok(_)) => {
                    sound.push(one);
                    continue;
                }
                Ok(Err(error)) => compat::errno::reason(&error),
                Err(_) => "i/o timeout".to_owned(),
            }
        };
        log::warn(
            "skipped a discovered endpoint",
            &[field("endpoint", &one.url), error_field(&reason)],
        );
    }
    tell("using validated discovered SRV endpoints", &sound);
    Ok(sound)
}

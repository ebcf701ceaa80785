//! The client and metrics listeners.

use std::sync::Arc;
use std::time::Duration;

use compat::url::Url;
use config::Config;
use gateway::{Access, Http, Options};
use net::accept::{Admission, Places};
use net::tls::ServerTls;
use telemetry::log::{self, field};

use super::RunError;
use super::open::Listeners;
use super::work::Working;
use crate::grpc::Services;
use crate::report::MemberPages;
use gateway::workers::{Door, Workers};

/// The connection threads, and the settings of the listeners that feed them.
pub struct Doors {
    workers: Workers<Services>,
    places: Places,
    tls: Option<Arc<ServerTls>>,
    /// The settings of a gRPC client listener without TLS, from which the others are derived.
    usual: Door<Services>,
    without_grpc: Arc<http2::Config>,
    client_urls: Vec<Url>,
    http_client_urls: Vec<Url>,
}

impl Doors {
    pub fn new(member: &Working, places: Places) -> Result<Doors, RunError> {
        let (node, config) = (&member.node, &member.prepared.config);
        let cores = host::workers();
        let workers =
            Workers::start_with(cores, node.leaving(), || drop(tokio::spawn(crate::queues::deliver_wakeups())))?;
        for runtime in workers.runtimes() {
            node.metrics().watch_runtime(runtime.clone());
        }
        let services = Services::new(node.clone());
        let pages = Arc::new(MemberPages::new(node.clone()));
        let http = Http::new(services.clone(), pages, node.metrics().clone(), http_options(config));
        let usual = Door {
            services,
            http,
            doors: gateway::Doors::Client,
            pages: config.listen_client_http_urls.is_empty(),
            admission: Admission::of_clients(None),
            config: Arc::new(transport_config(config)),
        };
        let without_grpc = Arc::new(http2::Config {
            grpc: false,
            ..transport_config(config)
        });
        Ok(Doors {
            workers,
            places,
            tls: member.prepared.tls.clients.clone(),
            usual,
            without_grpc,
            client_urls: config.listen_client_urls.clone(),
            http_client_urls: config.listen_client_http_urls.clone(),
        })
    }

    /// Starts the `--listen-metrics-urls` listeners, which serve only metrics and health.
    pub fn serve_metrics(&self, listeners: Listeners) {
        let places = Places::evicting(host::FILES_FOR_METRICS);
        for (url, listener) in listeners {
            log::info("serving metrics", &[field("address", url.to_string())]);
            let door = Door {
                admission: Admission::of_clients(self.tls.clone().filter(|_| url.is_secure())),
                doors: gateway::Doors::Metrics,
                pages: true,
                config: self.without_grpc.clone(),
                ..self.usual.clone()
            };
            tokio::spawn(self.workers.clone().listen(listener, door, places.clone()));
        }
    }

    /// Starts the client listeners. Those in `http` (`--listen-client-http-urls`) do not serve gRPC.
    pub fn serve_clients(&self, grpc: Listeners, http: Listeners) {
        for (url, listener) in grpc {
            let (line, traffic) = if url.is_secure() {
                ("serving client traffic securely", "grpc+https")
            } else {
                ("serving client traffic insecurely; this is strongly discouraged!", "grpc+http")
            };
            log::info(line, &[field("traffic", traffic), field("address", url.address())]);
            let door = self.spoken(&self.client_urls, &url);
            tokio::spawn(self.workers.clone().listen(listener, door, self.places.clone()));
        }
        for (url, listener) in http {
            let door = Door {
                pages: true,
                config: self.without_grpc.clone(),
                ..self.spoken(&self.http_client_urls, &url)
            };
            tokio::spawn(self.workers.clone().listen(listener, door, self.places.clone()));
        }
    }

    /// The settings for one address. It accepts both TLS and plaintext if `urls` lists it with both schemes.
    fn spoken(&self, urls: &[Url], at: &Url) -> Door<Services> {
        let same = || urls.iter().filter(|url| url.address() == at.address());
        Door {
            admission: Admission {
                plain: same().any(|url| !url.is_secure()),
                ..Admission::of_clients(self.tls.clone().filter(|_| same().any(Url::is_secure)))
            },
            ..self.usual.clone()
        }
    }

    /// Waits until all connections have closed, for at most `timeout`.
    pub async fn drained(&self, limit: Duration) {
        self.workers.drained(limit).await;
    }
}

fn http_options(config: &Config) -> Options {
    Options {
        gateway: config.enable_grpc_gateway,
        pprof: config.enable_pprof || config.log_level == "debug",
        trace_pages: config.log_level == "debug",
        access: Access {
            origins: config.cors.clone(),
            hosts: config.host_whitelist.clone(),
        },
        client_cert_auth: config.client_cert_auth,
        max_message_bytes: (config.max_request_bytes + api::limits::GRPC_OVERHEAD_BYTES) as usize,
    }
}

fn transport_config(config: &Config) -> http2::Config {
    let or_never = |time: Duration| {
        if time.is_zero() {
            Duration::from_secs(365 * 24 * 3600)
        } else {
            time
        }
    };
    http2::Config {
        max_receive_message_bytes: (config.max_request_bytes + api::limits::GRPC_OVERHEAD_BYTES) as usize,
        max_concurrent_streams: config.max_concurrent_streams,
        keepalive_interval: or_never(config.grpc_keepalive_interval.to_std()),
        keepalive_timeout: or_never(config.grpc_keepalive_timeout.to_std()),
        keepalive_min_interval: config.grpc_keepalive_min_time.to_std(),
        ..http2::Config::default()
    }
}

//! The client and metrics listeners.

use std::sync::Arc;
use std::time::Duration;

use compat::url::Url;
use config::{Config, Prepared};
use gateway::{Access, Http, Options};
use net::{Admission, ConnectionLimiter, ServerTls};
use telemetry::log::{self, field};
use tokio::sync::watch;

use super::RunError;
use super::open::Listeners;
use crate::grpc::Services;
use crate::node::Node;
use crate::report::MemberEndpoints;
use gateway::{ListenerConfig, Workers};

/// The connection threads, and the settings of the listeners that feed them.
pub(crate) struct ClientListeners {
    workers: Workers<Services>,
    limiter: ConnectionLimiter,
    tls: Option<Arc<ServerTls>>,
    /// The settings of a gRPC client listener without TLS, from which the others are derived.
    template: ListenerConfig<Services>,
    without_grpc: Arc<http2::Config>,
    client_urls: Vec<Url>,
    http_client_urls: Vec<Url>,
    /// One for each gRPC listener.
    grpc_urls: Vec<Url>,
    is_serving: watch::Sender<bool>,
}

impl ClientListeners {
    pub(crate) fn new(
        node: &Arc<Node>,
        prepared: &Prepared,
        limiter: ConnectionLimiter,
    ) -> Result<ClientListeners, RunError> {
        let config = &prepared.config;
        // The member's other threads need the other half, and fewer event loops get larger batches with fewer wake-ups.
        let threads = host::workers().div_ceil(2);
        let workers = Workers::start(threads, node.departure.leaving(), || {
            drop(tokio::spawn(crate::queues::deliver_wakeups()))
        })?;
        for runtime in workers.runtimes() {
            node.metrics.watch_runtime(runtime.clone());
        }
        let services = Services::new(node.clone());
        let endpoints = Arc::new(MemberEndpoints::new(node.clone()));
        let http = Http::new(services.clone(), endpoints, node.metrics.clone(), http_options(config));
        let template = ListenerConfig {
            services,
            http,
            doors: gateway::ListenerKind::Client,
            pages: config.listen_client_http_urls.is_empty(),
            admission: Admission::of_clients(None),
            config: Arc::new(transport_config(config)),
        };
        let without_grpc = Arc::new(http2::Config {
            grpc: false,
            ..transport_config(config)
        });
        Ok(ClientListeners {
            workers,
            limiter,
            tls: prepared.tls.clients.clone(),
            template,
            without_grpc,
            client_urls: config.listen_client_urls.clone(),
            http_client_urls: config.listen_client_http_urls.clone(),
            grpc_urls: Vec::new(),
            is_serving: node.diagnostics.is_serving().clone(),
        })
    }

    /// Starts the `--listen-metrics-urls` listeners, which serve only metrics and health.
    pub(crate) fn serve_metrics(&self, listeners: Listeners) {
        let limiter = ConnectionLimiter::evicting(host::FILES_FOR_METRICS);
        for (url, listener) in listeners {
            log::info("serving metrics", &[field("address", url.to_string())]);
            let listener_config = ListenerConfig {
                admission: Admission::of_clients(self.tls.clone().filter(|_| url.is_secure())),
                doors: gateway::ListenerKind::Metrics,
                pages: true,
                config: self.without_grpc.clone(),
                ..self.template.clone()
            };
            tokio::spawn(self.workers.clone().listen(listener, listener_config, limiter.clone()));
        }
    }

    /// Starts the client listeners, which respond only to the doctor until [`ClientListeners::serve_clients`]. Those in
    /// `http` (`--listen-client-http-urls`) do not serve gRPC.
    pub(crate) fn accept_clients(&mut self, grpc: Listeners, http: Listeners) {
        let workers = self.workers.clone().starting(self.is_serving.subscribe());
        for (url, listener) in grpc {
            let listener_config = self.config_for(&self.client_urls, &url);
            tokio::spawn(workers.clone().listen(listener, listener_config, self.limiter.clone()));
            self.grpc_urls.push(url);
        }
        for (url, listener) in http {
            let listener_config = ListenerConfig {
                pages: true,
                config: self.without_grpc.clone(),
                ..self.config_for(&self.http_client_urls, &url)
            };
            tokio::spawn(workers.clone().listen(listener, listener_config, self.limiter.clone()));
        }
    }

    pub(crate) fn serve_clients(&self) {
        for url in &self.grpc_urls {
            let (line, traffic) = if url.is_secure() {
                ("serving client traffic securely", "grpc+https")
            } else {
                ("serving client traffic insecurely; this is strongly discouraged!", "grpc+http")
            };
            log::info(line, &[field("traffic", traffic), field("address", url.address())]);
        }
        self.is_serving.send_replace(true);
    }

    /// The settings for one address. It accepts both TLS and plaintext if `urls` lists it with both schemes.
    fn config_for(&self, urls: &[Url], at: &Url) -> ListenerConfig<Services> {
        let same = || urls.iter().filter(|url| url.address() == at.address());
        ListenerConfig {
            admission: Admission {
                plain: same().any(|url| !url.is_secure()),
                ..Admission::of_clients(self.tls.clone().filter(|_| same().any(Url::is_secure)))
            },
            ..self.template.clone()
        }
    }

    /// Waits until all connections have closed, for at most `timeout`.
    pub(crate) async fn drained(&self, timeout: Duration) {
        self.workers.drained(timeout).await;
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
            advertised: config
                .advertise_client_urls
                .iter()
                .filter_map(|url| Some(url.host_port()?.0))
                .collect(),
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

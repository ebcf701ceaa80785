//! The proxy's HTTP endpoints: `/metrics` and `/health` for the upstream cluster, `/proxy/metrics` and `/proxy/health`
//! for the proxy itself, and optionally `/debug/pprof/`.

use std::sync::Arc;
use std::time::Duration;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest};
use api::{Error, Status};
use client::Client;
use compat::url;
use config::arguments;
use futures_util::stream::{FuturesUnordered, StreamExt};
use gateway::{Body, BoxFuture, ListenerKind, Peer, Site, profile, response};
use http::{Method, Request, Response, StatusCode};
use net::{Call, Client as Fetcher};
use telemetry::metrics::{Format, Metrics, render};

use super::upstream::Upstream;

/// The key that health checks read and watch. It need not exist.
const KEY: &str = "a";
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long, the next member is queried too, so that a frozen one does not use up a scrape's timeout.
const METRICS_STAGGER: Duration = Duration::from_secs(2);

pub(crate) struct HttpEndpoints {
    pub cluster: Upstream,
    /// A client of this proxy's advertised address.
    pub self_client: Option<Client>,
    pub fetcher: Fetcher,
    pub metrics: Arc<Metrics>,
    /// `--enable-pprof`
    pub profiles: bool,
}

impl Site for HttpEndpoints {
    fn handle(self: Arc<Self>, kind: ListenerKind, _peer: Peer, request: Request<Body>) -> BoxFuture<Response<Body>> {
        Box::pin(async move {
            let request = request.map(drop);
            match request.uri().path() {
                "/metrics" => self.upstream_metrics().await,
                "/proxy/metrics" => response::ok(
                    "text/plain; version=0.0.4; charset=utf-8; escaping=underscores",
                    Body::full(render(&self.metrics.collect(), Format::Text)),
                ),
                path @ ("/health" | "/proxy/health") => {
                    if request.method() != Method::GET {
                        return response::error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
                    }
                    let reason = if path == "/health" {
                        read(&self.cluster.client).await
                    } else {
                        self.proxy_health().await
                    };
                    gateway::health_verdict(reason.err().as_deref())
                }
                path => match path.strip_prefix("/debug/pprof/") {
                    Some(name) if self.profiles && kind == ListenerKind::Client => {
                        profile(&arguments(), name, &request)
                    }
                    _ => response::not_found(),
                },
            }
        })
    }
}

impl HttpEndpoints {
    /// Returns the metrics of the first member that responds.
    async fn upstream_metrics(&self) -> Response<Body> {
        let endpoints = self.cluster.client.endpoints();
        let urls: Vec<_> = endpoints.iter().filter_map(|it| url::parse(&it.to_string()).ok()).collect();
        let (call, mut attempts) = (Call::get("/metrics"), FuturesUnordered::new());
        let mut untried = urls.iter();
        loop {
            if let Some(url) = untried.next() {
                attempts.push(self.fetcher.call(url, &call, METRICS_TIMEOUT));
            }
            match tokio::time::timeout(METRICS_STAGGER, attempts.next()).await {
                Ok(Some(Ok(response))) => return response::ok("text/plain; version=0.0.4", Body::full(response.body)),
                Ok(None) => break,
                Ok(Some(Err(_))) | Err(_) => {}
            }
        }
        response::error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
    }

    async fn proxy_health(&self) -> Result<(), String> {
        let Some(client) = &self.self_client else {
            return Err("no connection to proxy".to_owned());
        };
        read(client).await?;
        match tokio::time::timeout(WATCH_TIMEOUT, watch(client)).await {
            Ok(Ok(())) => Ok(()),
            _ => Err("WATCH TIMEOUT".to_owned()),
        }
    }
}

async fn read(client: &Client) -> Result<(), String> {
    let request = RangeRequest {
        key: KEY.into(),
        ..RangeRequest::default()
    };
    match tokio::time::timeout(READ_TIMEOUT, client.range(&request)).await {
        Ok(Ok(_)) => Ok(()),
        // An auth error still proves that a member responded.
        Ok(Err(status)) if status == Error::PermissionDenied.into() || status == Error::UserEmpty.into() => Ok(()),
        Ok(Err(status)) => Err(format!("GET ERROR:{}", status.message)),
        Err(_) => Err("GET ERROR:context deadline exceeded".to_owned()),
    }
}

async fn watch(client: &Client) -> Result<(), Status> {
    let (sender, mut receiver) = client.watch().await?;
    let create = WatchCreateRequest {
        key: KEY.into(),
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    // If the stream has ended, the receiver reports why.
    let _ = sender.send(&request).await;
    receiver.message().await.map(drop)
}

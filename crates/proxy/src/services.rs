//! The proxy's gRPC services. Calls are forwarded unchanged, except for cached reads, coalesced watches, MemberList,
//! leasing and the namespace.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::{MemberListResponse, RangeRequest, RangeResponse};
use api::{Code, METHODS, Method};
use bytes::Bytes;
use gateway::{count_call, grpc_route};
use http2::{BoxFuture, CallEvent, Context, Encoded, MessageReceiver, MessageSender, MethodId, Reply, Route, Status};
use prost::{DecodeError, Message};
use telemetry::log::{self, field};
use telemetry::metrics::Metrics;

use super::cache::{Cache, Interval, Lookup};
use super::leasing::Leasing;
use super::namespace::decode_operation;
use super::registry::Registry;
use super::streams;
use super::upstream::{Upstream, malformed, path, to_grpc_status};
use super::watch::Watches;

/// The optional features that the flags enable.
pub(crate) struct Options {
    pub registry: Registry,
    pub leasing: Option<Arc<Leasing>>,
    /// `--experimental-serializable-ordering`: no read returns an older revision than an earlier read did.
    pub ordered: bool,
    /// `--experimental-enable-grpc-logging`
    pub logged: bool,
}

/// All services of a proxy.
#[derive(Clone)]
pub(crate) struct Services(Arc<Inner>);

struct Inner {
    upstream: Upstream,
    options: Options,
    cache: Cache,
    watches: Arc<Watches>,
    /// The highest revision that a read has returned. Tracked only if `ordered` is set.
    max_revision: AtomicI64,
    metrics: Arc<Metrics>,
}

impl Services {
    pub(crate) fn new(upstream: Upstream, options: Options, metrics: Arc<Metrics>) -> Arc<Services> {
        Arc::new(Services(Arc::new(Inner {
            watches: Watches::new(upstream.clone(), metrics.clone()),
            upstream,
            options,
            cache: Cache::default(),
            max_revision: AtomicI64::new(0),
            metrics,
        })))
    }
}

impl http2::Service for Services {
    fn route(&self, service: &str, method: &str) -> Route {
        grpc_route(service, method)
    }

    fn unary(&self, index: MethodId, cx: Context, message: Bytes) -> Reply {
        let inner = self.0.clone();
        Reply::later(async move { inner.unary(index as usize, &cx, message).await })
    }

    fn stream(
        &self,
        index: MethodId,
        cx: Context,
        requests: MessageReceiver,
        responses: MessageSender,
    ) -> BoxFuture<Result<(), Status>> {
        let inner = self.0.clone();
        if METHODS[index as usize].method == Method::Watch {
            return Box::pin(inner.watches.clone().serve(cx, requests, responses));
        }
        Box::pin(async move { streams::serve(&inner.upstream, index as usize, cx, requests, responses).await })
    }

    fn observe(&self, method: MethodId, event: CallEvent) {
        count_call(&self.0.metrics, method as usize, event);
        if let CallEvent::Handled { code, took } = event
            && self.0.options.logged
        {
            let (path, code) = (path(method as usize), Code::from_number(u32::from(code)));
            log::info(
                "finished a call",
                &[field("method", path), field("code", format!("{code:?}")), field("took", took)],
            );
        }
    }
}

impl Inner {
    async fn unary(&self, index: usize, cx: &Context, message: Bytes) -> Result<Encoded, Status> {
        let response = match METHODS[index].method {
            Method::Range => self.range(index, cx, message).await?,
            Method::Put | Method::DeleteRange | Method::Txn => {
                if METHODS[index].method == Method::Txn {
                    api::check_depth(&message).map_err(to_grpc_status)?;
                }
                let touched = Touched::from_request(METHODS[index].method, &message).map_err(malformed)?;
                let response = match (&self.options.leasing, touched.request) {
                    (Some(leasing), Some(request)) if !touched.written.is_empty() => {
                        leasing.write(cx, request, &touched.written).await
                    }
                    _ => self.upstream.forward(index, cx, &message).await,
                };
                // Invalidate even after an error, because the write may have been applied.
                self.cache.invalidate(&touched.written);
                self.cache.invalidate(&touched.compared);
                self.update_cache_metric();
                response?
            }
            Method::Compact => {
                let response = self.upstream.forward(index, cx, &message).await;
                self.cache.clear();
                self.update_cache_metric();
                response?
            }
            Method::MemberList => {
                match self.options.registry.members(&self.upstream.client).await.map_err(to_grpc_status)? {
                    Some(members) => {
                        return Ok(Encoded::message(&MemberListResponse { header: None, members }));
                    }
                    None => self.upstream.forward(index, cx, &message).await?,
                }
            }
            _ => self.upstream.forward(index, cx, &message).await?,
        };
        Ok(response.into())
    }

    async fn range(&self, index: usize, cx: &Context, message: Bytes) -> Result<Bytes, Status> {
        let request = RangeRequest::decode(message.clone()).map_err(malformed)?;
        if let Some(leasing) = &self.options.leasing
            && let Some(response) = leasing.range(cx, &request).await
        {
            return Ok(response);
        }
        if self.options.ordered {
            return self.ordered_range(index, cx, message, request).await;
        }
        let token = cx.metadata.get("token").or_else(|| cx.metadata.get("authorization"));
        let ticket = match self.cache.lookup(token.unwrap_or_default(), &request) {
            Lookup::Hit(response) => {
                self.metrics.grpc_proxy_cache_hits_total.add(1);
                return Ok(response);
            }
            Lookup::Miss(ticket) => ticket,
        };
        if request.serializable {
            self.metrics.grpc_proxy_cache_misses_total.add(1);
        }
        let response = self.upstream.forward(index, cx, &message).await?;
        self.cache.fill(ticket, &response);
        self.update_cache_metric();
        Ok(response)
    }

    /// Repeats a serializable read as a linearizable one if its revision is older than one that was already returned.
    async fn ordered_range(
        &self,
        index: usize,
        cx: &Context,
        message: Bytes,
        mut request: RangeRequest,
    ) -> Result<Bytes, Status> {
        let max_revision = self.max_revision.load(Ordering::Acquire);
        let revision = |response: &Bytes| {
            let decoded = RangeResponse::decode(response.clone()).map_err(malformed)?;
            Ok::<i64, Status>(decoded.header.map_or(0, |header| header.revision))
        };
        let mut response = self.upstream.forward(index, cx, &message).await?;
        let mut returned = revision(&response)?;
        if request.serializable && returned < max_revision {
            request.serializable = false;
            response = self.upstream.forward(index, cx, &request.encode_to_vec().into()).await?;
            returned = revision(&response)?;
        }
        self.max_revision.fetch_max(returned, Ordering::AcqRel);
        Ok(response)
    }

    fn update_cache_metric(&self) {
        self.metrics.grpc_proxy_cache_keys_total.set(self.cache.len() as i64);
    }
}

/// The key ranges that a request writes or compares.
struct Touched {
    request: Option<Request>,
    written: Vec<Interval>,
    /// Also invalidated, because the client may have built its comparisons from stale cached reads.
    compared: Vec<Interval>,
}

impl Touched {
    fn from_request(method: Method, message: &Bytes) -> Result<Touched, DecodeError> {
        let request = decode_operation(method, message)?;
        let mut touched = Touched {
            request: None,
            written: Vec::new(),
            compared: Vec::new(),
        };
        touched.add(request.as_ref());
        touched.request = request;
        Ok(touched)
    }

    fn add(&mut self, request: Option<&Request>) {
        match request {
            Some(Request::RequestPut(request)) => self.written.push((request.key.clone(), Bytes::new())),
            Some(Request::RequestDeleteRange(request)) => {
                self.written.push((request.key.clone(), request.range_end.clone()))
            }
            Some(Request::RequestTxn(txn)) => txn.enter(|txn| {
                let compared = txn.compare.iter().map(|compare| (compare.key.clone(), compare.range_end.clone()));
                self.compared.extend(compared);
                let all = txn.success.iter().chain(&txn.failure);
                all.for_each(|operation| self.add(operation.request.as_ref()));
            }),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

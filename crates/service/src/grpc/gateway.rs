//! Routes the JSON gateway's calls, by gRPC path, to the handlers that also serve gRPC.

use std::sync::Arc;

use api::{Code, Status};
use bytes::Bytes;
use gateway::{BoxFuture, Call, Rpc};
use http2::{Encoded, Reply, Route};
use tokio::sync::mpsc;

use super::Services;
use super::call_metrics::CallMetrics;
use super::status::from_transport;
use super::streams::{Requests, Responses};
use crate::auth::Caller;

fn unknown_method(path: &str) -> Status {
    Status::new(Code::Unimplemented, format!("no method {path}"))
}

impl Services {
    fn method_index(&self, path: &str) -> Option<usize> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        match http2::Service::route(self, service, method) {
            Route::Unary(index) | Route::Stream(index) => Some(index as usize),
            Route::UnknownMethod | Route::UnknownService => None,
        }
    }
}

impl Rpc for Services {
    fn denied(&self, call: Call, reason: &'static str) {
        if let Some(index) = self.method_index(call.path) {
            let (caller, error) = (Caller::Gateway(call.metadata), Status::new(api::Code::PermissionDenied, reason));
            self.node
                .auditor
                .record_call(&api::METHODS[index], &caller, &Bytes::new(), Some(&error), None);
        }
    }

    fn unary(&self, call: Call, request: Bytes) -> BoxFuture<Result<Encoded, Status>> {
        let Some(index) = self.method_index(call.path) else {
            return Box::pin(std::future::ready(Err(unknown_method(call.path))));
        };
        let metrics = CallMetrics::begin(&self.node.metrics, index);
        metrics.received(request.len());
        let reply = self.handle_unary(index, Caller::Gateway(call.metadata), request);
        Box::pin(async move {
            let result = match reply {
                Reply::Ready(result) => result,
                Reply::Later(future) => future.await,
            };
            let result = result.map_err(from_transport);
            if let Ok(response) = &result {
                metrics.sent(response.len());
            }
            metrics.set_result(&result);
            result
        })
    }

    fn stream(
        &self,
        call: Call,
        requests: mpsc::Receiver<Bytes>,
        responses: mpsc::Sender<Bytes>,
    ) -> BoxFuture<Result<(), Status>> {
        let Some(index) = self.method_index(call.path) else {
            return Box::pin(std::future::ready(Err(unknown_method(call.path))));
        };
        let metrics = Arc::new(CallMetrics::begin(&self.node.metrics, index));
        let (requests, responses) = (
            Requests::Gateway(requests, Some(metrics.clone())),
            Responses::Gateway(responses, Some(metrics.clone())),
        );
        let running = self.handle_stream(index, Caller::Gateway(call.metadata), requests, responses);
        Box::pin(async move {
            let result = running.await.map_err(from_transport);
            metrics.set_result(&result);
            result
        })
    }

    fn take_time(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<Result<(), Status>> {
        let reads = self.node.pools.reads.clone();
        Box::pin(async move { reads.finish(work).await })
    }
}

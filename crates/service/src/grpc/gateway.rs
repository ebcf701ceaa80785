//! Routes the JSON gateway's calls, by gRPC path, to the handlers that also serve gRPC.

use std::sync::Arc;

use api::{Code, Status};
use bytes::Bytes;
use gateway::{BoxFuture, Call, Rpc};
use http2::{Encoded, Reply, Route};
use tokio::sync::mpsc;

use super::Services;
use super::status::from_transport;
use super::streams::{Answers, Requests};
use super::tally::Tally;
use crate::auth::Caller;

fn unknown(path: &str) -> Status {
    Status::new(Code::Unimplemented, format!("no method {path}"))
}

impl Services {
    fn find(&self, path: &str) -> Option<usize> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        match http2::Service::route(self, service, method) {
            Route::Unary(number) | Route::Stream(number) => Some(number as usize),
            Route::UnknownMethod | Route::UnknownService => None,
        }
    }
}

impl Rpc for Services {
    fn denied(&self, call: Call, reason: &'static str) {
        if let Some(number) = self.find(call.path) {
            let (caller, error) = (Caller::Gateway(call.metadata), Status::new(api::Code::PermissionDenied, reason));
            self.node
                .record_call(&member::methods::METHODS[number], &caller, &Bytes::new(), Some(&error), None);
        }
    }

    fn unary(&self, call: Call, request: Bytes) -> BoxFuture<Result<Encoded, Status>> {
        let Some(number) = self.find(call.path) else {
            return Box::pin(std::future::ready(Err(unknown(call.path))));
        };
        let tally = Tally::begin(self.node.metrics(), number);
        tally.received(request.len());
        let reply = self.answer(number, Caller::Gateway(call.metadata), request);
        Box::pin(async move {
            let result = match reply {
                Reply::Ready(result) => result,
                Reply::Later(future) => future.await,
            };
            let result = result.map_err(from_transport);
            if let Ok(answer) = &result {
                tally.sent(answer.len());
            }
            tally.answered(&result);
            result
        })
    }

    fn stream(
        &self,
        call: Call,
        requests: mpsc::Receiver<Bytes>,
        answers: mpsc::Sender<Bytes>,
    ) -> BoxFuture<Result<(), Status>> {
        let Some(number) = self.find(call.path) else {
            return Box::pin(std::future::ready(Err(unknown(call.path))));
        };
        let tally = Arc::new(Tally::begin(self.node.metrics(), number));
        let (requests, answers) = (
            Requests::Gateway(requests, Some(tally.clone())),
            Answers::Gateway(answers, Some(tally.clone())),
        );
        let running = self.run(number, Caller::Gateway(call.metadata), requests, answers);
        Box::pin(async move {
            let result = running.await.map_err(from_transport);
            tally.answered(&result);
            result
        })
    }

    fn take_time(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<Result<(), Status>> {
        let reads = self.node.pools().reads.clone();
        Box::pin(async move { reads.finish(work).await })
    }
}

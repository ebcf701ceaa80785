//! Checks that every response is the one that etcd must give at its header's revision, and that those revisions respect
//! real-time order.
//!
//! Revisions order all writes, so no search is needed. The response to any request, including a nested transaction or a
//! page of an old revision, must follow from the keys in the timeline. A write must have changed exactly what it
//! requested.

use std::collections::BTreeMap;
use std::fmt;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::mvccpb::event::EventType;
use api::pb::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use super::execute::Execution;
use super::revisions::{self, Timed};
use super::timeline::Timeline;
use super::{Nanos, Revision};

/// A completed call, as etcd's request and response messages. Calls without a response are not checked, but
/// [`find_duplicate_put`] finds a put that took effect more than once.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: u32,
    pub request: Request,
    /// For a serializable read, the member and incarnation that served it. Its revision is compared only with those of
    /// other serializable reads from that incarnation.
    pub stale: Option<(usize, u64)>,
    pub begun: Nanos,
    pub ended: Nanos,
    pub response: Response,
}

#[derive(Clone, Debug)]
pub enum Fault {
    /// The response does not match the timeline at its revision.
    Wrong(Call),
    /// The response's revision is beyond the end of the timeline.
    Future(Call),
    /// The revisions of two calls are inconsistent with their real-time order, or two writes share one.
    Time(Box<revisions::Fault<Call>>),
}

/// Checks all calls against the timeline and against each other. Returns the number of calls.
///
/// # Errors
/// The first violation.
pub fn check(timeline: &Timeline, calls: &[Call]) -> Result<usize, Box<Fault>> {
    for call in calls {
        check_call(timeline, call)?;
    }
    let mut groups: BTreeMap<Option<(usize, u64)>, Vec<Call>> = BTreeMap::new();
    for call in calls {
        groups.entry(call.stale).or_default().push(call.clone());
    }
    for group in groups.values() {
        revisions::check(group).map_err(|fault| Box::new(Fault::Time(fault)))?;
    }
    Ok(calls.len())
}

fn check_call(timeline: &Timeline, call: &Call) -> Result<(), Box<Fault>> {
    let revision = revision(&call.response);
    if revision > timeline.last() {
        return Err(Box::new(Fault::Future(call.clone())));
    }
    let actual = strip_headers(call.response.clone());
    let explains = |before: Revision| {
        let mut execution = Execution::new(timeline, before);
        if execution.run(&call.request) != actual {
            return false;
        }
        if execution.changed.is_empty() {
            before == revision
        } else {
            before < revision && execution.changed == changed(timeline.changes(revision))
        }
    };
    // A call that changed nothing ran on the state at its revision. A write ran on the state before it.
    if explains(revision) || explains(revision - 1) {
        Ok(())
    } else {
        Err(Box::new(Fault::Wrong(call.clone())))
    }
}

fn changed(events: &[Event]) -> BTreeMap<Bytes, Option<KeyValue>> {
    let change = |event: &Event| {
        let kv = event.kv.clone().unwrap_or_default();
        (kv.key.clone(), (event.r#type == EventType::Put as i32).then_some(kv))
    };
    events.iter().map(change).collect()
}

/// Returns the two revisions of a put that took effect twice. Requires that clients send each value only once.
pub fn find_duplicate_put(timeline: &Timeline) -> Option<(Revision, Revision)> {
    find_duplicate_put_except(timeline, &[])
}

/// As [`find_duplicate_put`], but clients may repeat a value for keys with one of these prefixes.
pub fn find_duplicate_put_except(timeline: &Timeline, prefixes: &[&str]) -> Option<(Revision, Revision)> {
    let mut seen: BTreeMap<(&Bytes, &Bytes), Revision> = BTreeMap::new();
    for (revision, events) in timeline.between(0, timeline.last()) {
        for kv in events
            .iter()
            .filter(|event| event.r#type == EventType::Put as i32)
            .filter_map(|event| event.kv.as_ref())
            .filter(|kv| !prefixes.iter().any(|prefix| kv.key.starts_with(prefix.as_bytes())))
        {
            if let Some(before) = seen.insert((&kv.key, &kv.value), revision) {
                return Some((before, revision));
            }
        }
    }
    None
}

/// The revision in the response's header, or 0 if it has no header.
pub fn revision(response: &Response) -> Revision {
    let header = match response {
        Response::ResponseRange(range) => range.header,
        Response::ResponsePut(put) => put.header,
        Response::ResponseDeleteRange(delete) => delete.header,
        Response::ResponseTxn(txn) => txn.enter(|txn| txn.header),
    };
    header.map_or(0, |header| header.revision)
}

fn strip_headers(response: Response) -> Response {
    match response {
        Response::ResponseRange(range) => Response::ResponseRange(pb::RangeResponse { header: None, ..range }),
        Response::ResponsePut(put) => Response::ResponsePut(pb::PutResponse { header: None, ..put }),
        Response::ResponseDeleteRange(delete) => {
            Response::ResponseDeleteRange(pb::DeleteRangeResponse { header: None, ..delete })
        }
        Response::ResponseTxn(txn) => Response::ResponseTxn(txn.enter(strip_txn_headers).into()),
    }
}

fn strip_txn_headers(txn: &pb::TxnResponse) -> pb::TxnResponse {
    let responses = txn.responses.iter().map(|op| pb::ResponseOp {
        response: op.response.clone().map(strip_headers),
    });
    pb::TxnResponse {
        header: None,
        succeeded: txn.succeeded,
        responses: responses.collect(),
    }
}

/// Whether the response reports a change to any key.
fn has_written(response: &Response) -> bool {
    match response {
        Response::ResponseRange(_) => false,
        Response::ResponsePut(_) => true,
        Response::ResponseDeleteRange(delete) => delete.deleted > 0,
        Response::ResponseTxn(txn) => {
            txn.enter(|txn| txn.responses.iter().filter_map(|op| op.response.as_ref()).any(has_written))
        }
    }
}

impl Timed for Call {
    fn begun(&self) -> Nanos {
        self.begun
    }

    fn answered(&self) -> Option<(Nanos, Revision)> {
        Some((self.ended, revision(&self.response)))
    }

    fn made(&self) -> Option<Revision> {
        has_written(&self.response).then(|| revision(&self.response))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (self.begun as f64 / 1e9, self.ended as f64 / 1e9);
        write!(
            out,
            "client {}, {from:.6} s to {to:.6} s: {:?} -> {:?}",
            self.client, self.request, self.response
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Wrong(call) => write!(out, "the response does not match the store at its revision: {call}"),
            Fault::Future(call) => write!(out, "the response has a revision that does not exist: {call}"),
            Fault::Time(fault) => fault.fmt(out),
        }
    }
}

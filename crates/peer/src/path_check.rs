//! Checks that a new connection to a peer carries large packets in both directions.
//!
//! With a wrong MTU, heartbeats pass and entries do not. The check has its own connection, so that it blocks no stream.

use std::sync::Arc;

use api::MemberId;
use bytes::Bytes;
use http::{Method, StatusCode};

use crate::body::Body;
use crate::client::{self, HttpClient, Timeouts};
use crate::notes;
use crate::shared::Shared;
use crate::url::UrlPicker;

/// More than a jumbo frame.
pub(crate) const PADDING_BYTES: usize = 10_000;

/// Reports a success to the host. A failure is silent, like the fault that it detects.
pub(crate) async fn run(shared: Arc<Shared>, peer: MemberId, urls: Arc<UrlPicker>) {
    let (url, dial) = (urls.pick(), shared.config.timing.dial);
    let padding = Body::full(Bytes::from_static(&[b' '; PADDING_BYTES]));
    let Ok(request) = client::request(&url, Method::POST, "/raft/probing").body(padding) else {
        return;
    };
    let timeouts = Timeouts {
        dial,
        read: None,
        write: None,
    };
    let mut client = HttpClient::new(shared.clone(), timeouts);
    if let Ok(Ok((head, _))) = tokio::time::timeout(2 * dial, client.exchange(&url, request)).await
        && head.status == StatusCode::OK
    {
        shared.host.path_checked(peer, head.headers.contains_key(notes::HEADER));
    }
}

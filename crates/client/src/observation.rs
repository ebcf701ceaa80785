//! The Election service's Observe stream, resumed at another member when necessary.

use api::Status;
use api::pb::v3electionpb::LeaderResponse;
use http2::Encoded;

use crate::failover::{REOPEN_DELAY, Resumption, stream_ended};
use crate::{Client, Receiver};

const OBSERVE: &str = "/v3electionpb.Election/Observe";

/// After an outage it continues with the current leader, and skips those in between.
pub struct Observation {
    client: Client,
    request: Encoded,
    stream: Option<Receiver<LeaderResponse>>,
    resumption: Resumption,
    last: Option<LeaderResponse>,
}

impl Observation {
    pub fn new(client: &Client, request: Encoded) -> Observation {
        Observation {
            client: client.with_movable_streams(),
            request,
            stream: None,
            resumption: Resumption::default(),
            last: None,
        }
    }

    /// # Errors
    /// A status that is not retryable.
    pub async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            match self.receive().await {
                Ok(response) => {
                    self.resumption.on_response();
                    // A new stream begins with the current leader.
                    if self.last.replace(response.clone()).is_none_or(|last| last.kv != response.kv) {
                        return Ok(response);
                    }
                }
                Err(error) => {
                    let link = self.stream.take().map(|stream| stream.link);
                    self.resumption.on_error(&self.client, link.as_ref(), error)?;
                    tokio::time::sleep(REOPEN_DELAY).await;
                }
            }
        }
    }

    async fn receive(&mut self) -> Result<LeaderResponse, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => self.stream.insert(self.client.server_stream(OBSERVE, self.request.clone()).await?),
        };
        let link = stream.link.clone();
        tokio::select! {
            response = stream.message() => response?.ok_or_else(stream_ended),
            () = link.left() => Err(stream_ended()),
        }
    }
}

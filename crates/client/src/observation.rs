//! The Election service's Observe stream, resumed at another member when necessary.

use api::pb::v3electionpb::LeaderResponse;
use api::{Code, Error, Status};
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
                    self.resumption.on_error(&self.client, link.as_ref(), with_original_code(error))?;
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

/// The Election service reports every error of its reads as `Unknown`, also a timeout or a leader change.
fn with_original_code(status: Status) -> Status {
    match Error::ALL
        .iter()
        .find(|error| status.is(**error) && error.code() == Code::Unavailable)
    {
        Some(_) => Status::new(Code::Unavailable, status.message),
        None => status,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_observer_recognizes_an_outage_by_its_message() {
        let code = |error: Error| with_original_code(Status::new(Code::Unknown, error.message())).code;
        let codes = [Error::Timeout, Error::LeaderChanged, Error::PermissionDenied].map(code);
        assert_eq!(codes, [Code::Unavailable, Code::Unavailable, Code::Unknown]);
    }
}

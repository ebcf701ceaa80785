//! The requests of a damaged or empty member (`docs/internals/peer-protocol.md#repair-and-automatic-joins`).

use std::time::Duration;

use api::ClusterId;
use api::pb::raftpb;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};
use net::{Call, CallError};
use prost::Message;

use super::calls::{PROTOBUF, Peers, cluster_header};
use super::secret::{self, SECRET};

pub(crate) const REPAIR_PATH: &str = "/members/repair";
pub(crate) const IMAGE_PATH: &str = "/members/repair/image";
pub(crate) const JOIN_PATH: &str = "/members/join";
pub(crate) const PROMOTE_PATH: &str = "/members/join/promote";
/// In each response of a process that waits to join. The value identifies the process.
pub(crate) const APPLICANT: HeaderName = HeaderName::from_static("quorate-applicant");
/// In the response to `/members`: the ID of the member that responds. Only if the request has this header too.
pub(crate) const RESPONDER: HeaderName = HeaderName::from_static("quorate-member");
/// In the response to `/members`; see [`ExistingCluster::is_restored`].
pub(crate) const RESTORED: HeaderName = HeaderName::from_static("quorate-restored");

/// A request about one member of the cluster.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberRequest {
    #[prost(fixed64, tag = "1")]
    pub member: u64,
    /// For a part of an image: [`Offer::token`], and the offset.
    #[prost(fixed64, tag = "2")]
    pub token: u64,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// The maximum size of that part; 0 leaves it to the donor.
    #[prost(uint64, tag = "4")]
    pub length: u64,
}

/// An image that a donor holds ready, and verifies as it is read.
#[derive(Clone, PartialEq, Message)]
pub struct Offer {
    #[prost(fixed64, tag = "1")]
    pub token: u64,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// The MsgSnap that would precede the image.
    #[prost(message, required, tag = "3")]
    pub message: raftpb::Message,
}

#[derive(Clone, PartialEq, Message)]
pub struct JoinRequest {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    /// The value of [`APPLICANT`] at those URLs.
    #[prost(string, tag = "3")]
    pub applicant: String,
    /// Asks only whether it would be admitted. Nothing changes.
    #[prost(bool, tag = "4")]
    pub is_trial: bool,
    /// The applicant has compared its token and its list with the cluster's. Quorate 0.2.0 does not.
    #[prost(bool, tag = "5")]
    pub has_checked_cluster: bool,
}

impl Peers {
    /// What this process shows at its peer URL, so that other members accept its requests.
    pub(crate) fn secret_hash(&self) -> HeaderValue {
        secret::hash(&self.secret)
    }

    /// Posts to one of the paths above. The error of a refusal is its text.
    pub(crate) async fn post_healing(
        &self,
        url: &str,
        cluster: ClusterId,
        path: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let mut call = Call::post(path, PROTOBUF, request.encode_to_vec());
        call.headers.extend(cluster_header(cluster));
        call.headers.insert(SECRET, self.secret.clone());
        let response = self.request(url, &call, timeout).await?;
        match response.status {
            StatusCode::OK => Ok(response.body),
            StatusCode::NOT_FOUND => Err(CallError::Answer(format!("{url} runs etcd or an earlier release"))),
            // Its text is its own reason to wait, which may in turn quote this member's.
            StatusCode::SERVICE_UNAVAILABLE => Err(CallError::Answer(format!("{url} is waiting too"))),
            _ => Err(CallError::Answer(format!("{url}: {}", response.text()))),
        }
    }

    /// Repeats a lost request once, because a failure discards the whole copy. A donor closes the connection 5 s after
    /// it has buffered a part, and on a slow link, that races with the next request.
    pub(crate) async fn fetch_part(
        &self,
        url: &str,
        cluster: ClusterId,
        request: &MemberRequest,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let post = || self.post_healing(url, cluster, IMAGE_PATH, request, timeout);
        match post().await {
            Err(CallError::Connection(_) | CallError::Refused(_)) => post().await,
            result => result,
        }
    }

    /// A header of the response to `/members`, whatever its status is.
    pub(crate) async fn waiting_header(&self, url: &str, name: HeaderName, timeout: Duration) -> Option<String> {
        let response = self.request(url, &Call::get("/members"), timeout).await.ok()?;
        Some(response.headers.get(name)?.to_str().ok()?.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use net::{Dialler, TlsSettings, Trust};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_part_survives_one_closed_connection() {
        let donor = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", donor.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut closed, _) = donor.accept().await.unwrap();
            closed.read_u8().await.unwrap();
            drop(closed);
            let (mut open, _) = donor.accept().await.unwrap();
            open.read_u8().await.unwrap();
            open.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\npart").await.unwrap();
            let _ = open.read_to_end(&mut Vec::new()).await;
        });
        let peers = Peers::new(Dialler::new(TlsSettings::default(), Trust::Authorities));
        let part = peers
            .fetch_part(&url, ClusterId(1), &MemberRequest::default(), Duration::from_secs(60))
            .await;
        assert_eq!(part.unwrap(), "part");
    }
}

//! The Lock service (`v3lockpb`): named mutexes for clients that lack clientv3's `concurrency` package.

use api::Status;
use api::pb::etcdserverpb as pb;
use api::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;
use http2::Encoded;

use super::internal_client::InternalClient;
use super::session::Session;
use super::{Method, decode};

/// Handles Lock. It responds once the client holds the lock, which lasts until the key is deleted or the lease expires.
pub(crate) async fn lock(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: LockRequest = decode(message)?;
    let session = Session::open(client, request.lease).await?;
    let (entry, header) = session.acquire(request.name, Bytes::new(), "mutex: session is expired").await?;
    Ok(Encoded::message(&LockResponse { header, key: entry.key }))
}

/// Handles Unlock by deleting the lock's key.
pub(crate) async fn unlock(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: UnlockRequest = decode(message)?;
    let delete = pb::DeleteRangeRequest {
        key: request.key,
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = client.call(Method::DeleteRange, &delete).await?;
    Ok(Encoded::message(&UnlockResponse { header: deleted.header }))
}

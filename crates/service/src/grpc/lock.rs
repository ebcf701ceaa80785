//! The Lock service (`v3lockpb`): named mutexes for clients that lack clientv3's `concurrency` package.

use api::pb::etcdserverpb as pb;
use api::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use api::{Code, Status};
use bytes::Bytes;
use http2::Encoded;

use super::internal_client::InternalClient;
use super::session::Session;
use super::{Method, decode};

/// Handles Lock. It responds once the client holds the lock, which lasts until the key is deleted or the lease expires.
pub async fn lock(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: LockRequest = decode(message)?;
    let session = Session::open(client.clone(), request.lease).await?;
    let entry = session.acquire(request.name, Bytes::new()).await?;
    let mut header = entry.header;
    if !entry.is_first {
        // The lease may have expired while the client waited.
        let get_own_key = pb::RangeRequest {
            key: entry.key.clone(),
            ..Default::default()
        };
        let found: pb::RangeResponse = client.call(Method::Range, &get_own_key).await?;
        if found.kvs.is_empty() {
            return Err(Status::new(Code::Unknown, "mutex: session is expired"));
        }
        header = found.header;
    }
    Ok(Encoded::message(&LockResponse { header, key: entry.key }))
}

/// Handles Unlock by deleting the lock's key.
pub async fn unlock(client: InternalClient, message: Bytes) -> Result<Encoded, Status> {
    let request: UnlockRequest = decode(message)?;
    let delete = pb::DeleteRangeRequest {
        key: request.key,
        ..Default::default()
    };
    let deleted: pb::DeleteRangeResponse = client.call(Method::DeleteRange, &delete).await?;
    Ok(Encoded::message(&UnlockResponse { header: deleted.header }))
}

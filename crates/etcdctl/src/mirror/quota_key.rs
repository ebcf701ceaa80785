//! The mirror's copy of the prefix quotas. It never stops the mirror, and never replaces the destination's own quotas.

use api::Status;
use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use api::pb::mvccpb::KeyValue;
use api::quotas::KEY;
use bytes::Bytes;
use client::Client;
use compat::strconv::printable;

use crate::print;

pub(super) struct QuotaKey {
    source: Client,
    destination: Client,
    /// The source's key that becomes the destination's quota key, if any does.
    origin: Option<Bytes>,
    /// The value that this mirror last found or put at the destination, if it was the source's.
    copied: Option<Bytes>,
}

/// How many earlier values of the source's quotas are compared with the destination's.
const MAX_VERSIONS: usize = 100;

async fn read(client: &Client, key: Bytes, revision: i64) -> Result<Option<KeyValue>, Status> {
    let request = RangeRequest {
        key,
        revision,
        ..RangeRequest::default()
    };
    Ok(client.range(&request).await?.kvs.pop())
}

fn warn(reason: &str) {
    print::to_stderr(&format!("Warning: the quotas in {KEY} are not copied: {}\n", printable(reason)));
}

impl QuotaKey {
    pub(crate) fn new(source: &Client, destination: &Client, prefix: &str, new_prefix: &str) -> QuotaKey {
        QuotaKey {
            source: source.clone(),
            destination: destination.clone(),
            origin: KEY.strip_prefix(new_prefix).map(|rest| format!("{prefix}{rest}").into()),
            copied: None,
        }
    }

    /// Writes this value of the source to the destination. `None` deletes the key.
    pub(crate) async fn copy(&mut self, value: Option<Bytes>) {
        match self.read_destination().await {
            Ok(current) if current == value => self.copied = value,
            Ok(Some(current)) if self.copied.as_ref() != Some(&current) => {
                warn("the destination has quotas of its own; to follow the source's, delete that key there");
            }
            Ok(_) => match self.write(value.clone()).await {
                Ok(()) => self.copied = value,
                Err(error) => warn(&error.message),
            },
            Err(error) => warn(&error.message),
        }
    }

    /// Removes the mirrored quotas from the destination, so that a rejected write can be retried. Returns them.
    pub(crate) async fn suspend(&mut self) -> Option<Bytes> {
        let current = self
            .read_destination()
            .await
            .ok()?
            .filter(|current| self.copied.as_ref() == Some(current))?;
        self.write(None).await.ok().map(|()| current)
    }

    /// Reads the destination's value. If the source once had it, an earlier run copied it, so it is recorded in
    /// `copied`.
    async fn read_destination(&mut self) -> Result<Option<Bytes>, Status> {
        let current = read(&self.destination, KEY.into(), 0).await?.map(|kv| kv.value);
        let Some(origin) = self.origin.as_ref().filter(|_| current.is_some() && current != self.copied) else {
            return Ok(current);
        };
        let mut revision = 0;
        for _ in 0..MAX_VERSIONS {
            // A compaction ends the search, too.
            let Ok(Some(version)) = read(&self.source, origin.clone(), revision).await else {
                break;
            };
            if current == Some(version.value) {
                self.copied.clone_from(&current);
                break;
            }
            revision = version.mod_revision - 1;
        }
        Ok(current)
    }

    async fn write(&self, value: Option<Bytes>) -> Result<(), Status> {
        let key = Bytes::from(KEY);
        match value {
            Some(value) => {
                let put = PutRequest {
                    key,
                    value,
                    ..PutRequest::default()
                };
                self.destination.put(&put).await.map(drop)
            }
            None => {
                let delete = DeleteRangeRequest {
                    key,
                    ..DeleteRangeRequest::default()
                };
                self.destination.delete_range(&delete).await.map(drop)
            }
        }
    }
}

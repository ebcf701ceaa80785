//! The mirror's copy of the prefix quotas. It never stops the mirror, and never replaces the destination's own quotas.

use api::Status;
use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use client::Client;
use compat::strconv::printable;
use quotas::KEY;

use crate::print;

pub(super) struct QuotaKey {
    source: Client,
    destination: Client,
    /// The source's key that becomes the destination's quota key, if any does.
    origin: Option<Bytes>,
    /// The value that this mirror last found or put at the destination, if it was the source's.
    copied: Option<Bytes>,
}

async fn read(client: &Client, key: Bytes) -> Result<Option<Bytes>, Status> {
    let request = RangeRequest {
        key,
        ..RangeRequest::default()
    };
    Ok(client.range(&request).await?.kvs.pop().map(|kv| kv.value))
}

fn warn(reason: &str) {
    print::complain(&format!("Warning: the quotas in {KEY} are not copied: {}\n", printable(reason)));
}

impl QuotaKey {
    pub fn new(source: &Client, destination: &Client, prefix: &str, new_prefix: &str) -> QuotaKey {
        QuotaKey {
            source: source.clone(),
            destination: destination.clone(),
            origin: KEY.strip_prefix(new_prefix).map(|rest| format!("{prefix}{rest}").into()),
            copied: None,
        }
    }

    /// Gives the destination this value of the source, or none.
    pub async fn copy(&mut self, value: Option<Bytes>) {
        match self.held().await {
            Ok(held) if held == value => self.copied = value,
            Ok(Some(held)) if self.copied.as_ref() != Some(&held) => {
                warn("the destination has quotas of its own; to follow the source's, delete that key there");
            }
            Ok(_) => match self.write(value.clone()).await {
                Ok(()) => self.copied = value,
                Err(error) => warn(&error.message),
            },
            Err(error) => warn(&error.message),
        }
    }

    /// Removes the source's quotas from the destination, which has rejected what the source holds. Returns them.
    pub async fn lift(&mut self) -> Option<Bytes> {
        let held = self.held().await.ok()?.filter(|held| self.copied.as_ref() == Some(held))?;
        self.write(None).await.ok().map(|()| held)
    }

    /// The destination's value. One that equals the source's is from an earlier run.
    async fn held(&mut self) -> Result<Option<Bytes>, Status> {
        let held = read(&self.destination, KEY.into()).await?;
        if let Some(origin) = self.origin.clone().filter(|_| held.is_some() && held != self.copied)
            && read(&self.source, origin).await? == held
        {
            self.copied.clone_from(&held);
        }
        Ok(held)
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

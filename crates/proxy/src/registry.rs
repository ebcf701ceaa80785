//! `--resolver-prefix`: proxies register their addresses in the cluster, so that clients can discover them all.
//!
//! Each keeps a key `PREFIX/ADDRESS` attached to a lease, in the format of etcd's Go naming package, and registers
//! again if the lease is lost.

use std::time::Duration;

use api::pb::etcdserverpb::{LeaseGrantRequest, Member, PutRequest, RangeRequest};
use api::{Error, Status};
use client::{Client, LeaseKeeper};
use serde::{Deserialize, Serialize};
use telemetry::log::{self, error_field, field};

use super::upstream::Upstream;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The value of a proxy's key.
#[derive(Serialize, Deserialize)]
struct Entry {
    /// 0 means add.
    #[serde(rename = "Op")]
    operation: u8,
    #[serde(rename = "Addr")]
    address: String,
    /// A [`Metadata`], encoded as a JSON string.
    #[serde(rename = "Metadata")]
    metadata: String,
}

#[derive(Serialize, Deserialize)]
struct Metadata {
    name: String,
}

/// This proxy's advertised address, and where it registers.
#[derive(Clone)]
pub(crate) struct Registry {
    /// If empty, MemberList returns the cluster's own members.
    pub address: String,
    /// If empty, the proxy does not register, and MemberList returns only this proxy.
    pub prefix: String,
    pub ttl: i64,
}

impl Registry {
    /// Keeps this proxy registered for the rest of the process.
    pub(crate) async fn run(self, upstream: Upstream) {
        if self.prefix.is_empty() || self.address.is_empty() {
            return;
        }
        loop {
            if let Err(error) = self.register(&upstream.client).await {
                log::warn(
                    "failed to register the proxy",
                    &[field("prefix", &self.prefix), error_field(&error.message)],
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Registers, then renews the lease until it is lost.
    async fn register(&self, client: &Client) -> Result<(), Status> {
        let granted = client.lease_grant(&LeaseGrantRequest { ttl: self.ttl, id: 0 }).await?;
        let entry = Entry {
            operation: 0,
            address: self.address.clone(),
            metadata: to_json(&Metadata { name: host_name() }),
        };
        let request = PutRequest {
            key: format!("{}/{}", self.prefix, self.address).into(),
            value: to_json(&entry).into(),
            lease: granted.id,
            ..PutRequest::default()
        };
        client.put(&request).await?;
        log::info(
            "registered new grpc-proxy endpoint",
            &[field("prefix", &self.prefix), field("addr", &self.address)],
        );
        LeaseKeeper::new(client).keep(granted.id, |_, _| true).await
    }

    /// The proxies that MemberList returns instead of the cluster's members. With `None`, the call is forwarded.
    pub(crate) async fn members(&self, client: &Client) -> Result<Option<Vec<Member>>, Status> {
        if self.address.is_empty() {
            return Ok(None);
        }
        let member = |name: String, address: &str| Member {
            name,
            client_ur_ls: vec![address.to_owned()],
            ..Member::default()
        };
        if !self.prefix.is_empty() {
            let request = RangeRequest {
                key: format!("{}/", self.prefix).into(),
                range_end: format!("{}0", self.prefix).into(),
                serializable: true,
                ..RangeRequest::default()
            };
            let found = match client.range(&request).await {
                // The proxy has no user, so with authentication it can only list itself, as in etcd.
                Err(error) if error.is(Error::UserEmpty) || error.is(Error::PermissionDenied) => Vec::new(),
                result => result?.kvs,
            };
            let entries = found.iter().filter_map(|kv| serde_json::from_slice::<Entry>(&kv.value).ok());
            let named = entries.filter_map(|entry| {
                Some((serde_json::from_str::<Metadata>(&entry.metadata).ok()?.name, entry.address))
            });
            let members: Vec<Member> = named.map(|(name, address)| member(name, &address)).collect();
            if !members.is_empty() {
                return Ok(Some(members));
            }
        }
        Ok(Some(vec![member(host_name(), &self.address)]))
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Empty if the host name cannot be read.
fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

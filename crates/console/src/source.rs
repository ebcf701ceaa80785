//! Where the console gets its data.

use bytes::Bytes;
use doctor::Evidence;
use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Value,
    Changes,
    /// Of the keys with a prefix.
    Deletions,
}

/// How much of each value the page gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Size,
    Values,
    Secrets,
}

pub struct Lookup {
    pub subject: Subject,
    pub key: Bytes,
    pub detail: Detail,
    /// The last revision; `None` means the latest.
    pub through: Option<i64>,
    /// Whether to replay the backup for compacted revisions.
    pub uses_backup: bool,
}

/// The cluster, with the caller's credentials.
#[allow(async_fn_in_trait)] // the console runs on one thread
pub trait Source: 'static {
    /// A quick examination takes one scrape, which is enough for everything but findings.
    async fn examine(&self, is_quick: bool) -> Evidence;
    /// A client of one member, and whether a quorum has just confirmed that it is current.
    async fn client(&self) -> Result<(client::Client, bool), String>;
    /// What `etcdctl history` knows of a key or a prefix. The work ends when the future is dropped.
    async fn look_up(&self, client: client::Client, lookup: Lookup) -> Result<Value, String>;
    /// A sample of `etcdctl top`, by user or else by address.
    async fn clients(&self, is_by_user: bool, prefix: Bytes) -> Result<Value, String>;
}

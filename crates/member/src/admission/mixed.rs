//! Keeps transactions that would make etcd 3.5 and 3.6 diverge out of the Raft log.
//!
//! Those releases drop the top-level reads of a transaction unless they proposed it, because no client waits for the
//! result there. If a read makes the transaction fail, they therefore still apply its writes. A read fails for its
//! revision, or for lack of permission.

use api::pb::etcdserverpb::TxnRequest;
use api::pb::etcdserverpb::request_op::Request;

use crate::cluster::Version;

/// From this cluster version on, every member checks the reads.
const READS_CHECKED_FROM: Version = Version::new(3, 7, 0);

/// What must be checked before a transaction with a write is proposed. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Precheck {
    None,
    Permissions,
    Revisions,
}

impl Precheck {
    pub fn of(txn: &TxnRequest, cluster_version: Option<Version>) -> Precheck {
        if cluster_version >= Some(READS_CHECKED_FROM) {
            return Precheck::None;
        }
        let checks = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
            Some(Request::RequestRange(range)) if range.revision != 0 => Precheck::Revisions,
            Some(Request::RequestRange(_)) => Precheck::Permissions,
            _ => Precheck::None,
        });
        checks.max().unwrap_or(Precheck::None)
    }
}

//! The backend quota (`--quota-backend-bytes`): the cost of a request, and whether it fits.
//!
//! It is checked twice: by the server before it proposes, and by the applier. At apply it never stops an entry, but
//! makes this member raise `NOSPACE`.

use api::MemberId;
use api::pb::etcdserverpb::alarm_request::AlarmAction;
use api::pb::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest, request_op,
};

use crate::limits::{LEASE_COST_BYTES, PUT_OVERHEAD_BYTES};

/// A limit on the database's size, in bytes; `None` when turned off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    limit: Option<u64>,
}

impl Quota {
    /// From `--quota-backend-bytes`: 0 is the default of 2 GiB, negative turns the quota off.
    pub fn new(quota_bytes: i64) -> Quota {
        let limit = match quota_bytes {
            0 => Some(api::limits::QUOTA_BACKEND_BYTES as u64),
            bytes => u64::try_from(bytes).ok(),
        };
        Quota { limit }
    }

    /// The limit in bytes; 0 when turned off.
    pub fn bytes(&self) -> u64 {
        self.limit.unwrap_or(0)
    }

    /// Whether a request of this cost still fits a database of this size.
    pub(crate) fn fits(&self, db_size: u64, cost: u64) -> bool {
        cost == 0 || self.limit.is_none_or(|limit| db_size.saturating_add(cost) < limit)
    }

    /// Whether at least a tenth of the quota is free. With less, a cleared alarm would soon be raised again.
    pub fn has_room(&self, db_size: u64) -> bool {
        self.limit.is_none_or(|limit| db_size <= limit - limit / 10)
    }
}

/// The request that raises or clears a member's NOSPACE alarm.
pub(crate) fn no_space(member: MemberId, action: AlarmAction) -> AlarmRequest {
    AlarmRequest {
        action: action as i32,
        member_id: member.0,
        alarm: AlarmType::Nospace as i32,
    }
}

pub fn put_cost(put: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + put.key.len() as u64 + put.value.len() as u64
}

pub fn lease_cost(_: &LeaseGrantRequest) -> u64 {
    LEASE_COST_BYTES
}

/// The cost of a request that is small or frees space.
pub(crate) fn free<M>(_: &M) -> u64 {
    0
}

/// The cost of the more expensive branch, including nested transactions.
pub fn txn_cost(txn: &TxnRequest) -> u64 {
    branch_cost(&txn.success).max(branch_cost(&txn.failure))
}

fn branch_cost(ops: &[RequestOp]) -> u64 {
    ops.iter()
        .map(|op| match &op.request {
            Some(request_op::Request::RequestPut(put)) => put_cost(put),
            Some(request_op::Request::RequestTxn(txn)) => txn.enter(txn_cost),
            _ => 0,
        })
        .sum()
}

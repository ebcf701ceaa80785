//! The hashes by which members' states are compared.

use std::ops::ControlFlow;

use backend::Bucket;

use super::{Incarnation, Stop, stop};

/// A member's state at one index. Each member compacts at its own pace, so neither hash covers compacted revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateHash {
    pub kv: u32,
    pub revision: i64,
    pub compacted: i64,
    /// The CRC of all other replicated data: leases, users, alarms, members and versions.
    pub others: u32,
}

impl Incarnation {
    pub(crate) fn state_hash(&self) -> Result<StateHash, Stop> {
        let kv = self.parts.store.hash_kv(0).map_err(stop)?;
        let view = self.parts.backend.view();
        let mut others = 0;
        for bucket in Bucket::ALL {
            if matches!(bucket, Bucket::Key | Bucket::Meta) {
                continue;
            }
            others = crc32c::crc32c_append(others, bucket.name());
            view.scan(bucket, &[], &[], &mut |key, value| {
                others = crc32c::crc32c_append(crc32c::crc32c_append(others, key), value);
                ControlFlow::Continue(())
            })
            .map_err(stop)?;
        }
        Ok(StateHash {
            kv: kv.hash,
            revision: kv.revision,
            compacted: kv.compact_revision,
            others,
        })
    }

    /// The hash of the entire database. It is comparable between members only when all are idle.
    pub(crate) fn database_hash(&self) -> Result<u32, Stop> {
        self.parts.backend.view().hash().map_err(stop)
    }
}

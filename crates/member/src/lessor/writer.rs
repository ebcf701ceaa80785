//! The applier's half of the lessor: the changes that happen in Raft log order.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::LeaseId;
use api::pb::leasepb;
use backend::{Batch, Bucket, schema};
use bytes::Bytes;
use mvcc::LeaseSink;

use super::attachments::Attachments;
use super::lease::Lease;
use super::{LeaseError, Lessor};

/// Grants and revokes leases, and attaches keys. The applier owns the only instance.
#[derive(Debug)]
pub struct LeaseWriter {
    lessor: Lessor,
    keys: Attachments,
}

impl LeaseWriter {
    /// The writing half of a lessor that holds no leases yet.
    pub fn new(lessor: Lessor) -> LeaseWriter {
        LeaseWriter {
            lessor,
            keys: Attachments::default(),
        }
    }

    pub(crate) fn lessor(&self) -> &Lessor {
        &self.lessor
    }

    /// Loads a lease from the database, before any key is attached. Its timer starts when this member becomes the
    /// leader.
    pub fn restore(&mut self, stored: leasepb::Lease) {
        let ttl = stored.ttl.max(self.lessor.inner.config.min_ttl_seconds);
        let lease = Lease::new(LeaseId(stored.id), ttl, stored.remaining_ttl.max(0));
        self.insert(Arc::new(lease));
    }

    /// Drops all leases, before those of a received database are restored.
    pub(crate) fn clear(&mut self) {
        self.keys = Attachments::default();
        for shard in &self.lessor.inner.shards {
            let removed = std::mem::take(&mut *shard.write());
            self.lessor.inner.count.fetch_sub(removed.len(), Ordering::Relaxed);
            removed.values().for_each(|lease| lease.revoke());
        }
        self.lessor.inner.newly_granted.lock().clear();
        self.lessor.inner.expiries.lock().clear();
        self.lessor.inner.checkpoints.lock().clear();
    }

    fn insert(&mut self, lease: Arc<Lease>) {
        let before = self.lessor.shard(lease.id).write().insert(lease.id.0, lease);
        if before.is_none() {
            self.lessor.inner.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Grants a lease, and returns its TTL.
    ///
    /// # Errors
    /// `NotFound` for ID 0, `TtlTooLarge` or `Exists`, checked in this order as in etcd.
    pub(crate) fn grant(&mut self, id: LeaseId, ttl: i64, now: Duration, batch: &mut Batch) -> Result<i64, LeaseError> {
        if id.0 == 0 {
            return Err(LeaseError::NotFound);
        }
        if ttl > api::limits::MAX_LEASE_TTL {
            return Err(LeaseError::TtlTooLarge);
        }
        if self.lessor.get(id).is_some() {
            return Err(LeaseError::Exists);
        }
        let ttl = ttl.max(self.lessor.inner.config.min_ttl_seconds);
        let lease = Arc::new(Lease::new(id, ttl, 0));
        batch.put(Bucket::Lease, schema::lease_key(id), lease.encode());
        self.insert(lease.clone());
        // Checked after the insertion, so that a concurrent `promote` cannot miss this lease.
        if self.lessor.is_primary() {
            lease.refresh(now, Duration::ZERO);
            self.lessor.schedule_checkpoint(&lease, now);
            self.lessor.inner.newly_granted.lock().push(lease);
        }
        Ok(ttl)
    }

    /// Removes a lease, and returns its keys, sorted, for the caller to delete.
    ///
    /// # Errors
    /// `NotFound`.
    pub(crate) fn revoke(&mut self, id: LeaseId, batch: &mut Batch) -> Result<Vec<Bytes>, LeaseError> {
        let lease = self.lessor.shard(id).write().remove(&id.0).ok_or(LeaseError::NotFound)?;
        self.lessor.inner.count.fetch_sub(1, Ordering::Relaxed);
        lease.revoke();
        self.lessor
            .inner
            .expired
            .fetch_add(u64::from(lease.is_revocation_proposed()), Ordering::Relaxed);
        let keys = lease.keys();
        for key in &keys {
            self.keys.remove(key);
        }
        batch.delete(Bucket::Lease, schema::lease_key(id));
        Ok(keys)
    }

    /// Records a lease's remaining TTL, and stores it in the database if `persist` is set. An unknown lease is ignored.
    pub(crate) fn checkpoint(
        &mut self,
        id: LeaseId,
        remaining_ttl: i64,
        persist: bool,
        now: Duration,
        batch: &mut Batch,
    ) {
        let Some(lease) = self.lessor.get(id) else { return };
        lease.set_checkpointed(remaining_ttl);
        if persist {
            batch.put(Bucket::Lease, schema::lease_key(id), lease.encode());
        }
        if self.lessor.is_primary() {
            self.lessor.schedule_checkpoint(&lease, now);
        }
    }
}

impl LeaseSink for LeaseWriter {
    fn exists(&self, lease: LeaseId) -> bool {
        self.lessor.shard(lease).read().contains_key(&lease.0)
    }

    fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.keys.get(key)
    }

    fn attach(&mut self, lease: LeaseId, key: &Bytes) {
        // A key whose lease does not exist stays unattached, as in etcd.
        let Some(lease) = self.lessor.get(lease) else { return };
        let key: Arc<[u8]> = Arc::from(&key[..]);
        lease.attach(key.clone());
        self.keys.insert(key, lease.id);
    }

    fn detach(&mut self, lease: LeaseId, key: &[u8]) {
        if let Some(lease) = self.lessor.get(lease) {
            lease.detach(key);
        }
        if self.keys.get(key) == Some(lease) {
            self.keys.remove(key);
        }
    }
}

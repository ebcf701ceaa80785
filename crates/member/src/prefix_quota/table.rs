//! The quotas of one revision of the settings key, with their usage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use api::pb::etcdserverpb::RangeRequest;
use api::quotas::{KEY, Limits, Settings};
use mvcc::Meters;
use parking_lot::Mutex;

use super::charges::Charge;
use super::flight::Flight;
use super::{QuotaView, Resource};

/// Marking a Kubernetes object for deletion adds less than this.
const SMALL_GROWTH_BYTES: u64 = 256;
/// How much one key may take of the last headroom, so that a client that keeps appending leaves it to the other keys.
const ALLOWANCE_BYTES: u64 = 2 * SMALL_GROWTH_BYTES;
/// The growth of further keys is not remembered.
const MAX_ALLOWANCES: usize = 1 << 16;

fn with_update_headroom(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 10)
}

fn with_all_headroom(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 5)
}

#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct Account {
    pub limits: Limits,
    /// New settings begin with none.
    pub flight: Mutex<Flight>,
    /// The growth that this member has admitted in the last headroom, by [`Charge::key_hash`].
    allowances: Mutex<BTreeMap<u64, u64>>,
    /// The lowest usage since the quota was loaded. A quota is often set on a prefix that is already beyond it, and the
    /// objects there still need headroom.
    lowest_bytes: AtomicU64,
}

impl Account {
    pub(crate) fn limit(&self, resource: Resource) -> Option<u64> {
        match resource {
            Resource::Bytes => self.limits.bytes,
            Resource::Keys => self.limits.keys,
        }
    }

    /// The usage up to which a write of this kind is accepted.
    pub(crate) fn ceiling(&self, resource: Resource, charge: Charge, used: u64, view: QuotaView) -> u64 {
        let limit = self.limit(resource).unwrap_or(u64::MAX);
        if resource == Resource::Keys {
            return limit;
        }
        let (base, requested) = (self.base(limit, used), charge.of(Resource::Bytes));
        // Only an exact charge counts against an allowance.
        let has_allowance = || {
            let spent = || self.allowances.lock().get(&charge.key_hash).copied().unwrap_or(0);
            self.limits.warn || view == QuotaView::Confirmed && spent() + requested <= ALLOWANCE_BYTES
        };
        match requested {
            _ if charge.of(Resource::Keys) > 0 => limit,
            // Objects can still be deleted after growing updates have used up their headroom.
            ..=SMALL_GROWTH_BYTES if has_allowance() => with_all_headroom(base),
            _ => with_update_headroom(base),
        }
    }

    /// What the headroom is a share of.
    fn base(&self, limit: u64, used: u64) -> u64 {
        let lowest = self.lowest_bytes.load(Relaxed);
        if lowest > limit && used < lowest {
            self.lowest_bytes.fetch_min(used, Relaxed);
        }
        limit.max(lowest.min(used))
    }

    /// Takes an admitted write out of its key's allowance. A write that needs none renews them all.
    pub(crate) fn note_growth(&self, charge: Charge, used: u64) {
        let Some(limit) = self.limits.bytes else { return };
        let (mut allowances, requested) = (self.allowances.lock(), charge.of(Resource::Bytes));
        if used + requested <= with_update_headroom(self.base(limit, used)) {
            allowances.clear();
        } else if allowances.len() < MAX_ALLOWANCES || allowances.contains_key(&charge.key_hash) {
            *allowances.entry(charge.key_hash).or_default() += requested;
        }
    }
}

#[derive(Debug, Default)]
pub struct QuotaTable {
    /// The settings key's `mod_revision`; 0 if it does not exist.
    pub revision: i64,
    /// Why the settings are unreadable. No quota applies then.
    pub error: Option<String>,
    pub(super) lease: i64,
    pub(super) meters: Arc<Meters>,
    /// By the meter's number, which is also the quota's.
    pub(super) accounts: Vec<Account>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage<'t> {
    pub prefix: &'t [u8],
    pub limits: Limits,
    pub bytes: u64,
    pub keys: u64,
}

impl QuotaTable {
    pub(super) fn load(writer: &mut mvcc::Writer, previous: &QuotaTable, has_changed: bool) -> QuotaTable {
        let request = RangeRequest {
            key: KEY.into(),
            ..RangeRequest::default()
        };
        let found = writer.store().range(&request).and_then(mvcc::RangeResult::into_message);
        let (lease, parsed) = match found.map(|mut found| found.kvs.pop()) {
            Ok(Some(stored)) => (stored.lease, Settings::parse(&stored.value)),
            Ok(None) => (0, Ok(Settings::default())),
            Err(error) => (0, Err(error.to_string())),
        };
        let error = parsed.as_ref().err().cloned();
        let Settings(quotas) = parsed.unwrap_or_default();
        let meters = writer.meter(&quotas.keys().map(Vec::as_slice).collect::<Vec<_>>(), KEY.as_bytes());
        let mut accounts = Vec::from_iter(std::iter::repeat_with(Account::default).take(meters.slots()));
        for (&n, limits) in meters.numbers().iter().zip(quotas.into_values()) {
            let known = previous.meters.find(meters.prefix(n)).map(|n| &previous.accounts[n]);
            let lowest = known
                .filter(|known| known.limits == limits)
                .map(|known| known.lowest_bytes.load(Relaxed));
            accounts[n].limits = limits;
            // Updates may have used the headroom, and a restart must not renew it.
            let is_beyond_headroom = limits.bytes.is_some_and(|limit| meters.bytes(n) > with_all_headroom(limit));
            let found = if has_changed || is_beyond_headroom { meters.bytes(n) } else { 0 };
            accounts[n].lowest_bytes = lowest.unwrap_or(found).into();
        }
        QuotaTable {
            revision: writer.store().mod_revision(KEY.as_bytes()),
            error,
            lease,
            accounts,
            meters,
        }
    }

    pub(super) fn used(&self, quota: usize, resource: Resource) -> u64 {
        match resource {
            Resource::Bytes => self.meters.bytes(quota),
            Resource::Keys => self.meters.keys(quota),
        }
    }

    fn usage(&self, quota: usize) -> Usage<'_> {
        Usage {
            prefix: self.meters.prefix(quota),
            limits: self.accounts[quota].limits,
            bytes: self.meters.bytes(quota),
            keys: self.meters.keys(quota),
        }
    }

    /// In the order of their prefixes.
    pub fn quotas(&self) -> impl ExactSizeIterator<Item = Usage<'_>> {
        self.meters.numbers().iter().map(|quota| self.usage(*quota))
    }

    /// The quotas that apply to a key.
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = Usage<'_>> {
        self.meters.covering(key).map(|quota| self.usage(quota))
    }
}

impl Usage<'_> {
    pub fn share(&self) -> f64 {
        self.limits.used_share(self.bytes, self.keys)
    }
}

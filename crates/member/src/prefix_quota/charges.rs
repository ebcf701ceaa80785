//! What a request adds to each quota.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use api::pb::etcdserverpb::{DeleteRangeRequest, PutRequest};
use api::quotas::{KEY, Settings};
use api::{Code, Status};
use mvcc::{KeyRange, MvccError, Store};
use smallvec::SmallVec;

use super::{QuotaTable, Resource, share};
use crate::request::{Operation, Request};

/// Negative if the request frees room.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charge {
    keys: i64,
    bytes: i64,
    /// Identifies the keys that grow. Only exact charges have it.
    pub key_hash: u64,
}

impl Charge {
    pub(crate) fn of(self, resource: Resource) -> u64 {
        let change = match resource {
            Resource::Bytes => self.bytes,
            Resource::Keys => self.keys,
        };
        change.max(0) as u64
    }

    /// `previous` is the size of the key plus its value, if the key exists.
    fn of_put(put: &PutRequest, previous: Option<u32>) -> Charge {
        // Such a put of a missing key fails.
        if put.ignore_value || put.ignore_lease && previous.is_none() {
            return Charge::default();
        }
        Charge {
            keys: i64::from(previous.is_none()),
            bytes: (put.key.len() + put.value.len()) as i64 - previous.map_or(0, i64::from),
            key_hash: 0,
        }
    }
}

/// Sorted by the number of the quota.
#[derive(Default)]
pub(super) struct Charges(pub SmallVec<(usize, Charge), 2>);

impl Charges {
    fn add(&mut self, quotas: impl Iterator<Item = usize>, charge: Charge) {
        for quota in quotas {
            let at = self.0.binary_search_by_key(&quota, |(quota, _)| *quota).unwrap_or_else(|at| {
                self.0.insert(at, (quota, Charge::default()));
                at
            });
            let (_, sum) = &mut self.0[at];
            (sum.keys, sum.bytes) = (sum.keys + charge.keys, sum.bytes + charge.bytes);
            sum.key_hash ^= charge.key_hash;
        }
    }

    /// An upper bound: the puts of all branches.
    pub(crate) fn estimate(table: &QuotaTable, store: &Store, members: u64, request: &Request) -> Charges {
        let mut charges = Charges::default();
        request.each_operation(&mut |operation| {
            let Operation::Put(put) = operation else { return };
            let quotas = table.meters.covering(&put.key);
            // Far from a limit, every put counts as a new key, which saves a search of the index.
            let new_key = Charge {
                keys: 1,
                bytes: (put.key.len() + put.value.len()) as i64,
                key_hash: 0,
            };
            if quotas.clone().all(|quota| is_far_from_limits(table, quota, new_key, members)) {
                return charges.add(quotas, new_key);
            }
            let mut charge = Charge::of_put(put, store.size(&put.key));
            charge.bytes = charge.bytes.max(0);
            charges.add(quotas, charge);
        });
        charges
    }

    /// The net change that the request would make to the store as it is now.
    pub(crate) fn exact(table: &QuotaTable, store: &Store, request: &Request) -> Result<Charges, MvccError> {
        let mut operations = Vec::new();
        match request {
            Request::Txn(txn) => operations.extend(store.plan(txn)?.into_iter().filter_map(Operation::of)),
            _ => request.each_operation(&mut |operation| operations.push(operation)),
        }
        let (mut charges, mut deletes) = (Charges::default(), Vec::new());
        for operation in operations {
            match operation {
                Operation::Put(put) => {
                    let mut charge = Charge::of_put(put, store.size(&put.key));
                    if charge.bytes > 0 {
                        charge.key_hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&put.key);
                    }
                    charges.add(table.meters.covering(&put.key), charge);
                }
                Operation::Delete(delete) => deletes.push(delete),
                Operation::Range(_) => {}
            }
        }
        if !charges.0.is_empty() {
            charges.credit(table, store, &deletes);
        }
        Ok(charges)
    }

    /// The deletes of a transaction may overlap each other, but none of its puts.
    fn credit(&mut self, table: &QuotaTable, store: &Store, deletes: &[&DeleteRangeRequest]) {
        let mut seen = BTreeSet::new();
        for delete in deletes {
            store.sizes(KeyRange::of(&delete.key, &delete.range_end), &mut |key, size| {
                if deletes.len() == 1 || seen.insert(key.to_vec()) {
                    let bytes = -i64::from(size);
                    self.add(
                        table.meters.covering(key),
                        Charge {
                            keys: -1,
                            bytes,
                            key_hash: 0,
                        },
                    );
                }
            });
        }
    }
}

/// Whether this member's reservations stay within half of its share, so that overestimates leave room for real writes.
fn is_far_from_limits(table: &QuotaTable, quota: usize, charge: Charge, members: u64) -> bool {
    let account = &table.accounts[quota];
    let flight = account.flight.lock();
    !flight.has_waiters()
        && [Resource::Bytes, Resource::Keys].into_iter().all(|resource| {
            account.limit(resource).is_none_or(|limit| {
                let in_flight = flight.reserved(resource) + charge.of(resource);
                2 * in_flight <= share(resource, limit, limit.saturating_sub(table.used(quota, resource)), members)
            })
        })
}

/// Whether any branch of a request puts the settings key, or deletes it if it `exists`.
pub fn reaches_settings(request: &Request, exists: impl Fn() -> bool) -> bool {
    let mut reaches = false;
    request.each_operation(&mut |operation| {
        reaches |= match operation {
            Operation::Put(put) => put.key == KEY,
            Operation::Delete(delete) => {
                KeyRange::of(&delete.key, &delete.range_end).contains(KEY.as_bytes()) && exists()
            }
            Operation::Range(_) => false,
        };
    });
    reaches
}

/// Rejects settings that would turn off all quotas by mistake. An empty value passes, and so does a later format, which
/// a newer member may read.
///
/// # Errors
/// A branch of the request puts an invalid value in the settings key.
pub fn check_settings(request: &Request) -> Result<(), Status> {
    let mut problem = None;
    request.each_operation(&mut |operation| match operation {
        Operation::Put(put)
            if put.key == KEY && !put.value.is_empty() && !api::quotas::is_later_version(&put.value) =>
        {
            problem = problem.take().or(Settings::parse(&put.value).err());
        }
        _ => {}
    });
    problem.map_or(Ok(()), |problem| {
        let text = format!("etcdserver: invalid prefix quotas in {KEY}: {}", problem.escape_debug());
        Err(Status::new(Code::InvalidArgument, text))
    })
}

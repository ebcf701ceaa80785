//! Performs and records client operations for the checkers. Keys and values are numbers, and all times come from one
//! clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Instant;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::{compare, request_op, response_op};
use api::pb::mvccpb::KeyValue;
use api::{Code, Status};
use bytes::Bytes;
use client::Client;
use sim::checkers::{Action, Done, Expect, Key, KeyResponse, Nanos, Operation, Seen, Value};

/// All keys begin with this.
const PREFIX: &str = "f/";
pub(crate) const RANGE: (&[u8], &[u8]) = (b"f/", b"f0");
/// The probe writes the keys below this number.
pub(crate) const PROBE_KEYS: u32 = 64;

/// Begins the message of each error that this module finds in a successful response.
const MALFORMED: &str = "received ";

/// The operations of all clients, and statistics about them.
pub(crate) struct Recorder {
    epoch: Instant,
    operations: Mutex<Vec<Operation>>,
    next_value: AtomicU64,
    acknowledged: AtomicU64,
    /// The client number of each failed call.
    failed: Mutex<Vec<u32>>,
    /// The bytes of padding in each value.
    pub value_bytes: usize,
    /// The same for the probe's keys.
    pub probe_bytes: usize,
    /// The first response that no server may send. No checker would see it, because it yields no operation.
    malformed: OnceLock<String>,
}

impl Recorder {
    pub(crate) fn new(value_bytes: usize) -> Recorder {
        Recorder {
            epoch: Instant::now(),
            operations: Mutex::default(),
            next_value: AtomicU64::new(1),
            acknowledged: AtomicU64::new(0),
            failed: Mutex::default(),
            value_bytes,
            probe_bytes: value_bytes,
            malformed: OnceLock::new(),
        }
    }

    pub(crate) fn now(&self) -> Nanos {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn new_value(&self) -> Value {
        Value(self.next_value.fetch_add(1, Ordering::Relaxed))
    }

    /// Acknowledged writes so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Counts the failed calls of the clients that `is_selected` accepts.
    pub(crate) fn failed(&self, is_selected: impl Fn(u32) -> bool) -> usize {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        failed.iter().filter(|client| is_selected(**client)).count()
    }

    /// # Errors
    /// A response was malformed, or held a key or value that no client wrote.
    pub(crate) fn check_responses(&self) -> anyhow::Result<()> {
        self.malformed.get().map_or(Ok(()), |what| Err(anyhow::anyhow!("{what}")))
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn push(&self, operation: Operation) {
        if operation.done.is_some_and(|done| done.answer.is_write()) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    /// Performs and records an operation. Returns `None`, and records no operation, if it certainly had no effect.
    pub(crate) async fn perform(
        &self,
        connection: &Client,
        client: u32,
        key: Key,
        action: Action,
    ) -> Option<Operation> {
        let call = self.now();
        let result = self.send(connection, key, action).await;
        let at = self.now();
        if result.is_err() {
            self.failed.lock().unwrap_or_else(PoisonError::into_inner).push(client);
        }
        let done = match result {
            Ok(result) => Some(Done { at, answer: result }),
            Err(status) if had_no_effect(&status) => return None,
            Err(status) => {
                if status.message.starts_with(MALFORMED) {
                    self.malformed.get_or_init(|| format!("key {}: {}", key.0, status.message));
                }
                None
            }
        };
        let operation = Operation {
            client,
            key,
            call,
            action,
            done,
        };
        self.push(operation);
        Some(operation)
    }

    async fn send(&self, connection: &Client, key: Key, action: Action) -> Result<KeyResponse, Status> {
        let name = key_name(key);
        match action {
            Action::Put(value) => {
                let response = connection.put(&self.put(key, value)).await?;
                Ok(KeyResponse::Put {
                    revision: revision(response.header)?,
                })
            }
            Action::Get => {
                let response = connection.range(&get(name)).await?;
                Ok(KeyResponse::Got {
                    seen: response.kvs.first().map(seen).transpose()?,
                    revision: revision(response.header)?,
                })
            }
            Action::Delete => {
                let response = connection
                    .delete_range(&pb::DeleteRangeRequest {
                        key: name,
                        prev_kv: true,
                        ..Default::default()
                    })
                    .await?;
                Ok(KeyResponse::Deleted {
                    seen: response.prev_kvs.first().map(seen).transpose()?,
                    revision: revision(response.header)?,
                })
            }
            Action::Swap { expect, value } => {
                let op = |request| vec![pb::RequestOp { request: Some(request) }];
                let request = pb::TxnRequest {
                    compare: vec![self.compare(key, expect)],
                    success: op(request_op::Request::RequestPut(self.put(key, value))),
                    failure: op(request_op::Request::RequestRange(get(name))),
                };
                let response = connection.txn(&request).await?;
                let revision = revision(response.header)?;
                if response.succeeded {
                    return Ok(KeyResponse::Swapped { revision });
                }
                match response.responses.first().and_then(|op_response| op_response.response.as_ref()) {
                    Some(response_op::Response::ResponseRange(range)) => Ok(KeyResponse::NotSwapped {
                        seen: range.kvs.first().map(seen).transpose()?,
                        revision,
                    }),
                    _ => Err(unexpected("a transaction response without its range result")),
                }
            }
        }
    }

    fn put(&self, key: Key, value: Value) -> pb::PutRequest {
        pb::PutRequest {
            key: key_name(key),
            value: self.text(key, value),
            ..Default::default()
        }
    }

    fn text(&self, key: Key, value: Value) -> Bytes {
        let padding = if key.0 < PROBE_KEYS { self.probe_bytes } else { self.value_bytes };
        Bytes::from(format!("{}.{}", value.0, "x".repeat(padding)))
    }

    fn compare(&self, key: Key, expect: Expect) -> pb::Compare {
        let (target, union) = match expect {
            Expect::Value(value) => (compare::CompareTarget::Value, compare::TargetUnion::Value(self.text(key, value))),
            Expect::ModRevision(revision) => (compare::CompareTarget::Mod, compare::TargetUnion::ModRevision(revision)),
        };
        pb::Compare {
            result: compare::CompareResult::Equal as i32,
            target: target as i32,
            key: key_name(key),
            target_union: Some(union),
            ..Default::default()
        }
    }

    /// Reads all keys in one linearizable range, and records a read of each key that any operation has used. Returns
    /// the revision and the keys that exist.
    pub(crate) async fn read_all(&self, connection: &Client, client: u32) -> Result<(i64, Vec<(Key, Seen)>), Status> {
        let mut keys: Vec<Key> = self.operations().iter().map(|operation| operation.key).collect();
        keys.sort_unstable();
        keys.dedup();
        let call = self.now();
        let request = pb::RangeRequest {
            key: RANGE.0.into(),
            range_end: RANGE.1.into(),
            ..Default::default()
        };
        let response = connection.range(&request).await?;
        let at = self.now();
        let revision = revision(response.header)?;
        let mut found = Vec::new();
        for kv in &response.kvs {
            found.push((parse_key(kv)?, seen(kv)?));
        }
        for key in keys {
            let seen = found.binary_search_by_key(&key, |(key, _)| *key).ok().map(|index| found[index].1);
            let done = Some(Done {
                at,
                answer: KeyResponse::Got { seen, revision },
            });
            self.push(Operation {
                client,
                key,
                call,
                action: Action::Get,
                done,
            });
        }
        Ok((revision, found))
    }
}

/// Whether the request certainly had no effect: it was never sent, or was rejected before it was proposed.
fn had_no_effect(status: &Status) -> bool {
    status.message.starts_with("cannot connect to ") || status.code == Code::ResourceExhausted
}

fn get(key: Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key, ..Default::default() }
}

fn key_name(key: Key) -> Bytes {
    Bytes::from(format!("{PREFIX}{:08}", key.0))
}

fn unexpected(what: &str) -> Status {
    Status::new(Code::Internal, format!("{MALFORMED}{what}"))
}

fn revision(header: Option<pb::ResponseHeader>) -> Result<i64, Status> {
    header
        .map(|header| header.revision)
        .ok_or_else(|| unexpected("a response without a header"))
}

pub(crate) fn parse_key(kv: &KeyValue) -> Result<Key, Status> {
    let text = std::str::from_utf8(&kv.key).ok().and_then(|text| text.strip_prefix(PREFIX));
    text.and_then(|text| text.parse().ok())
        .map(Key)
        .ok_or_else(|| unexpected("a key that no client wrote"))
}

/// Parses the number before the padding.
pub(crate) fn parse_value(kv: &KeyValue) -> Result<Value, Status> {
    let parts = std::str::from_utf8(&kv.value).ok().and_then(|text| text.split_once('.'));
    match parts.map(|(number, padding)| (number.parse(), padding)) {
        Some((Ok(number), padding)) if padding.bytes().all(|byte| byte == b'x') => Ok(Value(number)),
        _ => Err(unexpected("a value that no client wrote")),
    }
}

fn seen(kv: &KeyValue) -> Result<Seen, Status> {
    Ok(Seen {
        value: parse_value(kv)?,
        mod_revision: kv.mod_revision,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_byte_in_the_padding_is_detected() {
        let parse = |value: &'static str| {
            parse_value(&KeyValue {
                value: value.into(),
                ..Default::default()
            })
        };
        assert_eq!(parse("17.xxx").ok(), Some(Value(17)));
        assert!(parse("17.xyx").is_err());
    }
}

//! `--namespace`: confines clients to the keys under a prefix, which they do not see.
//!
//! The prefix is added to requests and stripped from responses.

use api::pb::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use api::pb::mvccpb::KeyValue;
use api::pb::{v3electionpb as election, v3lockpb as lock};
use api::{Error, Method};
use bytes::Bytes;
use prost::{DecodeError, Message};

/// The `range_end` that means no upper bound.
const OPEN_END: &[u8] = &[0];

#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    prefix: Bytes,
    /// The first key after all keys with the prefix.
    end: Bytes,
}

impl Namespace {
    /// Returns `None` if `prefix` is empty.
    pub(crate) fn new(prefix: &str) -> Option<Namespace> {
        let mut end = prefix.as_bytes().to_vec();
        while end.pop_if(|last| *last == 0xff).is_some() {}
        match end.last_mut() {
            Some(last) => *last += 1,
            None => end = OPEN_END.to_vec(),
        }
        (!prefix.is_empty()).then(|| Namespace {
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            end: end.into(),
        })
    }

    fn with_prefix(&self, key: &[u8]) -> Bytes {
        [&self.prefix, key].concat().into()
    }

    /// Adds the prefix to a range. An unbounded range ends where the namespace ends.
    pub(crate) fn prefix_range(&self, key: &mut Bytes, range_end: &mut Bytes) {
        *key = self.with_prefix(key);
        if range_end == OPEN_END {
            range_end.clone_from(&self.end);
        } else if !range_end.is_empty() {
            *range_end = self.with_prefix(range_end);
        }
    }

    pub(crate) fn strip(&self, kv: &mut KeyValue) {
        self.strip_key(&mut kv.key);
    }

    fn strip_key(&self, key: &mut Bytes) {
        if key.starts_with(&self.prefix) {
            *key = key.slice(self.prefix.len()..);
        }
    }

    /// The `(key, range_end)` of the entire namespace.
    pub(crate) fn full_range(&self) -> (Bytes, Bytes) {
        (self.prefix.clone(), self.end.clone())
    }

    /// Adds the prefix to the keys of an encoded request.
    ///
    /// # Errors
    /// The request is malformed, puts the quota settings key, asks for the backup, or has an empty key, which the
    /// prefix would make valid.
    pub(crate) fn prefix_request(&self, method: Method, message: &Bytes) -> Result<Bytes, NamespaceError> {
        if method == Method::BackupStatus {
            return Err(NamespaceError::Backup);
        }
        let Some(mut operation) = decode_operation(method, message)? else {
            return Ok(self.prefix_names(method, message.clone())?);
        };
        self.prefix_operation(&mut operation)?;
        let encoded = match operation {
            request_op::Request::RequestRange(request) => request.encode_to_vec(),
            request_op::Request::RequestPut(request) => request.encode_to_vec(),
            request_op::Request::RequestDeleteRange(request) => request.encode_to_vec(),
            request_op::Request::RequestTxn(request) => request.encode_to_vec(),
        };
        Ok(encoded.into())
    }

    /// A lock's or an election's keys begin with its name.
    fn prefix_names(&self, method: Method, message: Bytes) -> Result<Bytes, DecodeError> {
        let add = |name: &mut Bytes| *name = self.with_prefix(name);
        let add_to_leader = |leader: &mut Option<election::LeaderKey>| {
            leader.iter_mut().flat_map(|it| [&mut it.name, &mut it.key]).for_each(add);
        };
        match method {
            Method::Lock => rewrite(message, |it: &mut lock::LockRequest| add(&mut it.name)),
            Method::Unlock => rewrite(message, |it: &mut lock::UnlockRequest| add(&mut it.key)),
            Method::Campaign => rewrite(message, |it: &mut election::CampaignRequest| add(&mut it.name)),
            Method::Leader | Method::Observe => rewrite(message, |it: &mut election::LeaderRequest| add(&mut it.name)),
            Method::Proclaim => rewrite(message, |it: &mut election::ProclaimRequest| add_to_leader(&mut it.leader)),
            Method::Resign => rewrite(message, |it: &mut election::ResignRequest| add_to_leader(&mut it.leader)),
            _ => Ok(message),
        }
    }

    fn prefix_operation(&self, prefix_operation: &mut request_op::Request) -> Result<(), NamespaceError> {
        use request_op::Request;
        let (key, range_end) = match prefix_operation {
            Request::RequestRange(request) => (&mut request.key, Some(&mut request.range_end)),
            Request::RequestPut(request) if request.key == api::quotas::KEY => return Err(NamespaceError::Quotas),
            Request::RequestPut(request) => (&mut request.key, None),
            Request::RequestDeleteRange(request) => (&mut request.key, Some(&mut request.range_end)),
            Request::RequestTxn(txn) => return txn.enter_mut(|txn| self.prefix_txn(txn)),
        };
        self.prefix_checked(key, range_end)
    }

    fn prefix_txn(&self, prefix_txn: &mut TxnRequest) -> Result<(), NamespaceError> {
        for compare in &mut prefix_txn.compare {
            self.prefix_checked(&mut compare.key, Some(&mut compare.range_end))?;
        }
        let operations = prefix_txn.success.iter_mut().chain(&mut prefix_txn.failure);
        operations
            .filter_map(|RequestOp { request }| request.as_mut())
            .try_for_each(|operation| self.prefix_operation(operation))
    }

    fn prefix_checked(&self, key: &mut Bytes, range_end: Option<&mut Bytes>) -> Result<(), NamespaceError> {
        if key.is_empty() {
            return Err(NamespaceError::EmptyKey);
        }
        self.prefix_range(key, range_end.unwrap_or(&mut Bytes::new()));
        Ok(())
    }

    /// Strips the prefix from the keys of an encoded response.
    ///
    /// # Errors
    /// The response is malformed.
    pub(crate) fn strip_response(&self, method: Method, message: Bytes) -> Result<Bytes, DecodeError> {
        let strip = |kv: &mut KeyValue| self.strip(kv);
        match method {
            Method::Range => rewrite(message, |it: &mut RangeResponse| it.kvs.iter_mut().for_each(strip)),
            Method::RangeStream => rewrite(message, |it: &mut RangeStreamResponse| {
                it.range_response.iter_mut().flat_map(|it| &mut it.kvs).for_each(strip);
            }),
            Method::Put => rewrite(message, |it: &mut PutResponse| it.prev_kv.iter_mut().for_each(strip)),
            Method::DeleteRange => {
                rewrite(message, |it: &mut DeleteRangeResponse| it.prev_kvs.iter_mut().for_each(strip))
            }
            Method::Txn => rewrite(message, |it| self.strip_txn(it)),
            Method::LeaseTimeToLive => rewrite(message, |it: &mut LeaseTimeToLiveResponse| {
                // Hide the lease's keys that are outside the namespace.
                it.keys.retain(|key| key.starts_with(&self.prefix));
                it.keys.iter_mut().for_each(|key| self.strip_key(key));
            }),
            Method::Lock => rewrite(message, |it: &mut lock::LockResponse| self.strip_key(&mut it.key)),
            Method::Campaign => rewrite(message, |it: &mut election::CampaignResponse| {
                let names = it.leader.iter_mut().flat_map(|it| [&mut it.name, &mut it.key]);
                names.for_each(|name| self.strip_key(name));
            }),
            Method::Leader => rewrite(message, |it: &mut election::LeaderResponse| it.kv.iter_mut().for_each(strip)),
            _ => Ok(message),
        }
    }

    fn strip_txn(&self, txn_response: &mut TxnResponse) {
        use response_op::Response;
        for ResponseOp { response } in &mut txn_response.responses {
            match response {
                Some(Response::ResponseRange(txn_response)) => {
                    txn_response.kvs.iter_mut().for_each(|kv| self.strip(kv))
                }
                Some(Response::ResponsePut(txn_response)) => {
                    txn_response.prev_kv.iter_mut().for_each(|kv| self.strip(kv))
                }
                Some(Response::ResponseDeleteRange(txn_response)) => {
                    txn_response.prev_kvs.iter_mut().for_each(|kv| self.strip(kv))
                }
                Some(Response::ResponseTxn(txn_response)) => {
                    txn_response.enter_mut(|txn_response| self.strip_txn(txn_response))
                }
                None => {}
            }
        }
    }
}

fn rewrite<M: Message + Default>(message: Bytes, change: impl FnOnce(&mut M)) -> Result<Bytes, DecodeError> {
    let mut decoded = M::decode(message)?;
    change(&mut decoded);
    Ok(decoded.encode_to_vec().into())
}

/// Decodes a KV request as a transaction operation. Returns `None` for other methods.
pub(crate) fn decode_operation(method: Method, message: &Bytes) -> Result<Option<request_op::Request>, DecodeError> {
    use request_op::Request;
    Ok(Some(match method {
        Method::Range | Method::RangeStream => Request::RequestRange(RangeRequest::decode(message.clone())?),
        Method::Put => Request::RequestPut(PutRequest::decode(message.clone())?),
        Method::DeleteRange => Request::RequestDeleteRange(DeleteRangeRequest::decode(message.clone())?),
        Method::Txn => Request::RequestTxn(TxnRequest::decode(message.clone())?.into()),
        _ => return Ok(None),
    }))
}

/// Why a request cannot be moved into the namespace.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NamespaceError {
    #[error("{}", Error::EmptyKey.message())]
    EmptyKey,
    #[error(
        "prefix quotas would have no effect under this proxy's --namespace; set them at a member, with full prefixes"
    )]
    Quotas,
    #[error("{}", api::BACKUP_IN_NAMESPACE)]
    Backup,
    #[error("grpc: error unmarshalling request: {0}")]
    Decode(#[from] DecodeError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_under_the_prefix() {
        let namespace = Namespace::new("a/").unwrap();
        for (key, range_end, expected) in [
            (&b"k"[..], &b""[..], (&b"a/k"[..], &b""[..])),
            (b"k", b"l", (b"a/k", b"a/l")),
            (b"k", b"\0", (b"a/k", b"a0")),
            (b"\0", b"\0", (b"a/\0", b"a0")),
        ] {
            let (mut key, mut range_end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
            namespace.prefix_range(&mut key, &mut range_end);
            assert_eq!((&key[..], &range_end[..]), expected);
        }
        assert!(Namespace::new("").is_none());
        assert_eq!(Namespace::new("\u{7f}").unwrap().end, Bytes::from_static(b"\x80"));
    }

    #[test]
    fn nested_transactions_are_prefixed() {
        let namespace = Namespace::new("p").unwrap();
        let put = |key: &'static str| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: key.into(),
                ..PutRequest::default()
            })),
        };
        let txn = |success| TxnRequest {
            success,
            ..TxnRequest::default()
        };
        let nested = |key| RequestOp {
            request: Some(request_op::Request::RequestTxn(txn(vec![put(key)]).into())),
        };
        let encoded = |key| Bytes::from(txn(vec![put(key), nested(key)]).encode_to_vec());
        assert_eq!(namespace.prefix_request(Method::Txn, &encoded("k")).unwrap(), encoded("pk"));
        let refused = namespace.prefix_request(Method::Txn, &encoded("")).unwrap_err();
        assert_eq!(refused.to_string(), "etcdserver: key is not provided");
    }

    #[test]
    fn locks_and_elections_stay_under_the_prefix() {
        fn encoded(message: &impl Message) -> Bytes {
            message.encode_to_vec().into()
        }
        let messages = |prefix: &str| {
            let (name, key) = (Bytes::from(format!("{prefix}n")), Bytes::from(format!("{prefix}n/1")));
            let leader = Some(election::LeaderKey {
                name: name.clone(),
                key: key.clone(),
                ..Default::default()
            });
            let kv = Some(KeyValue {
                key: key.clone(),
                ..Default::default()
            });
            let requests = [
                (
                    Method::Lock,
                    encoded(&lock::LockRequest {
                        name: name.clone(),
                        lease: 1,
                    }),
                ),
                (Method::Unlock, encoded(&lock::UnlockRequest { key: key.clone() })),
                (
                    Method::Campaign,
                    encoded(&election::CampaignRequest {
                        name: name.clone(),
                        ..Default::default()
                    }),
                ),
                (Method::Leader, encoded(&election::LeaderRequest { name: name.clone() })),
                (Method::Observe, encoded(&election::LeaderRequest { name })),
                (
                    Method::Proclaim,
                    encoded(&election::ProclaimRequest {
                        leader: leader.clone(),
                        value: "v".into(),
                    }),
                ),
                (Method::Resign, encoded(&election::ResignRequest { leader: leader.clone() })),
            ];
            let responses = [
                (Method::Lock, encoded(&lock::LockResponse { header: None, key })),
                (Method::Campaign, encoded(&election::CampaignResponse { header: None, leader })),
                (Method::Leader, encoded(&election::LeaderResponse { header: None, kv })),
            ];
            (requests, responses)
        };
        let (namespace, outside, inside) = (Namespace::new("a/").unwrap(), messages(""), messages("a/"));
        for ((method, sent), (_, forwarded)) in outside.0.into_iter().zip(inside.0) {
            assert_eq!(namespace.prefix_request(method, &sent).unwrap(), forwarded, "{method:?}");
        }
        for ((method, shown), (_, received)) in outside.1.into_iter().zip(inside.1) {
            assert_eq!(namespace.strip_response(method, received).unwrap(), shown, "{method:?}");
        }
    }

    #[test]
    fn a_lease_shows_only_its_keys_in_the_namespace() {
        let with_keys = |keys: &[&'static str]| {
            let response = LeaseTimeToLiveResponse {
                keys: keys.iter().map(|key| Bytes::from(*key)).collect(),
                ..LeaseTimeToLiveResponse::default()
            };
            Bytes::from(response.encode_to_vec())
        };
        let namespace = Namespace::new("a/").unwrap();
        let stripped = namespace.strip_response(Method::LeaseTimeToLive, with_keys(&["a/own", "b/secret"]));
        assert_eq!(stripped.unwrap(), with_keys(&["own"]));
    }

    #[test]
    fn quotas_cannot_be_set_under_a_prefix() {
        let put = PutRequest {
            key: api::quotas::KEY.into(),
            ..PutRequest::default()
        };
        let result = Namespace::new("a/")
            .unwrap()
            .prefix_request(Method::Put, &put.encode_to_vec().into());
        assert!(matches!(result, Err(NamespaceError::Quotas)));
    }
}

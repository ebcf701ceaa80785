//! `--namespace`: confines clients to the keys under a prefix, which they do not see.
//!
//! The prefix is added to requests and stripped from responses. Lock and election calls are not rewritten, as in etcd's
//! proxy.

use api::pb::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use api::pb::mvccpb::KeyValue;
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
        if kv.key.starts_with(&self.prefix) {
            kv.key = kv.key.slice(self.prefix.len()..);
        }
    }

    /// The `(key, range_end)` of the entire namespace.
    pub(crate) fn full_range(&self) -> (Bytes, Bytes) {
        (self.prefix.clone(), self.end.clone())
    }

    /// Adds the prefix to the keys of an encoded request.
    ///
    /// # Errors
    /// The request is malformed, puts the quota settings key, or has an empty key, which the prefix would make valid.
    pub(crate) fn prefix_request(&self, method: Method, message: &Bytes) -> Result<Bytes, NamespaceError> {
        let Some(mut operation) = decode_operation(method, message)? else {
            return Ok(message.clone());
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
        let encoded = match method {
            Method::Range => {
                let mut response = RangeResponse::decode(message)?;
                response.kvs.iter_mut().for_each(|kv| self.strip(kv));
                response.encode_to_vec()
            }
            Method::RangeStream => {
                let mut response = RangeStreamResponse::decode(message)?;
                let pairs = response.range_response.iter_mut().flat_map(|response| &mut response.kvs);
                pairs.for_each(|kv| self.strip(kv));
                response.encode_to_vec()
            }
            Method::Put => {
                let mut response = PutResponse::decode(message)?;
                response.prev_kv.iter_mut().for_each(|kv| self.strip(kv));
                response.encode_to_vec()
            }
            Method::DeleteRange => {
                let mut response = DeleteRangeResponse::decode(message)?;
                response.prev_kvs.iter_mut().for_each(|kv| self.strip(kv));
                response.encode_to_vec()
            }
            Method::Txn => {
                let mut response = TxnResponse::decode(message)?;
                self.strip_txn(&mut response);
                response.encode_to_vec()
            }
            Method::LeaseTimeToLive => {
                let mut response = LeaseTimeToLiveResponse::decode(message)?;
                // Hide the lease's keys that are outside the namespace.
                response.keys.retain(|key| key.starts_with(&self.prefix));
                response.keys.iter_mut().for_each(|key| *key = key.slice(self.prefix.len()..));
                response.encode_to_vec()
            }
            _ => return Ok(message),
        };
        Ok(encoded.into())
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

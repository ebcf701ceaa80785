//! Finds the keys of a request in its encoded form, without a copy or an allocation.

use api::Method;
use api::wire::take_field;

use crate::Counts;

/// A KV request and its result.
pub struct Exchange<'m> {
    pub method: Method,
    pub request: &'m [u8],
    pub response_bytes: u64,
    /// A transaction's comparisons were evaluated, and were false.
    pub compare_failed: bool,
    /// It ended with an error, or its caller gave up.
    pub is_error: bool,
}

fn fields(mut message: &[u8], tag: u32) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_field(&mut message))
        .filter_map(move |field| field.bytes.filter(|_| field.tag == tag))
}

fn first(message: &[u8], tag: u32) -> &[u8] {
    fields(message, tag).next().unwrap_or_default()
}

/// The key of an encoded `mvccpb.Event`.
pub fn event_key(event: &[u8]) -> &[u8] {
    const KV: u32 = 2;
    first(first(event, KV), KEY)
}

/// Field numbers: of the key in a range, put, delete or pair; in a transaction; of a comparison's key; in a `RequestOp`.
const KEY: u32 = 1;
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const COMPARED_KEY: u32 = 3;
const RANGE: u32 = 1;
const TXN: u32 = 4;

impl<'m> Exchange<'m> {
    /// The key that the request as a whole is accounted to.
    pub fn key(&self) -> &'m [u8] {
        if self.method != Method::Txn {
            return first(self.request, KEY);
        }
        let compared = fields(self.request, COMPARE).next().map(|compare| first(compare, COMPARED_KEY));
        compared.or_else(|| self.branch().next().map(|(key, _)| key)).unwrap_or_default()
    }

    /// Whether it is the read with which health checks, the doctor and the console test a member.
    pub fn is_probe(&self) -> bool {
        self.method == Method::Range && self.key() == b"health"
    }

    /// Whether the request, or the branch of it that ran, has no write.
    pub fn is_read(&self) -> bool {
        match self.method {
            Method::Txn => self.branch().all(|(_, counts)| counts.writes == 0),
            method => matches!(method, Method::Range | Method::RangeStream),
        }
    }

    /// The operations of the branch that ran. A nested transaction is one write, at its first key.
    fn branch(&self) -> impl Iterator<Item = (&'m [u8], Counts)> + use<'m> {
        fields(self.request, if self.compare_failed { FAILURE } else { SUCCESS }).filter_map(|mut op| {
            let field = take_field(&mut op)?;
            let body = field.bytes?;
            let key = match field.tag {
                TXN => fields(body, COMPARE).next().map_or_else(
                    || {
                        take_field(&mut first(body, SUCCESS))
                            .and_then(|op| op.bytes)
                            .map_or(&[][..], |op| first(op, KEY))
                    },
                    |compare| first(compare, COMPARED_KEY),
                ),
                _ => first(body, KEY),
            };
            Some((key, operation(field.tag == RANGE, body)))
        })
    }

    /// Visits each key with its share of the counts.
    pub fn operations(&self, mut visit: impl FnMut(&[u8], &Counts)) {
        let (key, is_txn) = (self.key(), self.method == Method::Txn);
        let mut counts = match is_txn {
            true => Counts::default(),
            false => operation(self.is_read(), self.request),
        };
        counts.response_bytes = self.response_bytes;
        counts.failed_compares = u64::from(self.compare_failed);
        counts.errors = u64::from(self.is_error);
        if is_txn {
            for (other_key, other) in self.branch() {
                if other_key == key {
                    counts.add(&other);
                } else {
                    visit(other_key, &other);
                }
            }
            // It has only compared this key.
            counts.reads += u64::from(counts.reads + counts.writes == 0);
        }
        visit(key, &counts);
    }
}

fn operation(is_read: bool, request: &[u8]) -> Counts {
    Counts {
        reads: u64::from(is_read),
        writes: u64::from(!is_read),
        request_bytes: request.len() as u64,
        ..Counts::default()
    }
}

#[cfg(test)]
mod tests {
    use api::pb::etcdserverpb::request_op::Request;
    use api::pb::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use prost::Message;

    use super::*;

    fn counted(request: &[u8], compare_failed: bool) -> Vec<String> {
        let exchange = Exchange {
            method: Method::Txn,
            request,
            response_bytes: 9,
            compare_failed,
            is_error: false,
        };
        let mut seen = Vec::new();
        exchange.operations(|key, c| {
            let key = key.escape_ascii();
            seen.push(format!(
                "{key} r{} w{} f{} {}",
                c.reads, c.writes, c.failed_compares, c.response_bytes
            ));
        });
        seen
    }

    #[test]
    fn a_transaction_counts_the_branch_that_ran() {
        let op = |request| RequestOp { request: Some(request) };
        let put = |key: &'static str| {
            op(Request::RequestPut(PutRequest {
                key: key.into(),
                ..Default::default()
            }))
        };
        let nested = TxnRequest {
            success: vec![put("c")],
            ..Default::default()
        };
        let txn = TxnRequest {
            compare: vec![Compare {
                key: "a".into(),
                ..Default::default()
            }],
            success: vec![put("a"), put("b"), op(Request::RequestTxn(nested.into()))],
            failure: vec![op(Request::RequestRange(RangeRequest {
                key: "a".into(),
                ..Default::default()
            }))],
        };
        let encoded = txn.encode_to_vec();
        assert_eq!(counted(&encoded, false), ["b r0 w1 f0 0", "c r0 w1 f0 0", "a r0 w1 f0 9"]);
        assert_eq!(counted(&encoded, true), ["a r1 w0 f1 9"]);
        // The handler rejects a truncated request, which still counts.
        (0..encoded.len()).for_each(|len| assert!(!counted(&encoded[..len], false).is_empty()));
    }
}

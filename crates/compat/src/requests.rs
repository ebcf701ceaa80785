//! Formats requests as etcd's log lines do: values are replaced by their size, and passwords are omitted.
//!
//! etcd prints most requests in the protobuf text format. Those with values use an older form, with `<>` around
//! messages and a space after each field.

use std::fmt::Write;

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request as Op;
use prost::{Message, Name};

use crate::protojson::{message, to_text};

/// Formats a message without redaction. Only for types that hold no value or password.
pub fn plain<M: Message + Name>(request: &M) -> String {
    message(&M::full_name()).map_or_else(String::new, |kind| to_text(kind, &request.encode_to_vec()))
}

pub fn put(put: &pb::PutRequest) -> String {
    Fields::default()
        .bytes("key", &put.key)
        .number("value_size", put.value.len() as i64)
        .number("lease", put.lease)
        .flag("prev_kv", put.prev_kv)
        .flag("ignore_value", put.ignore_value)
        .flag("ignore_lease", put.ignore_lease)
        .0
}

pub fn txn(txn: &pb::TxnRequest) -> String {
    let mut out = String::new();
    push_txn(txn, &mut out);
    out
}

/// Formats the encoded `InternalRaftRequest` of a Raft entry.
pub fn entry(data: &[u8]) -> String {
    // v2 API requests from etcd 3.5 have another encoding, and are never logged as slow or failed.
    let Ok(mut request) = pb::InternalRaftRequest::decode(data) else {
        return String::new();
    };
    let header = request.header.take().unwrap_or_default();
    let header = plain(&header);
    let body = match &request {
        pb::InternalRaftRequest { put: Some(it), .. } => format!("put:<{}>", put(it)),
        pb::InternalRaftRequest { txn: Some(it), .. } => format!("txn:<{}>", txn(it)),
        pb::InternalRaftRequest { lease_grant: Some(it), .. } => {
            format!("lease_grant:<ttl:{}-second id:{:016x}>", it.ttl, it.id)
        }
        pb::InternalRaftRequest {
            lease_revoke: Some(it), ..
        } => format!("lease_revoke:<id:{:016x}>", it.id),
        // etcd also logs the token, which would let a reader of the log impersonate the user.
        pb::InternalRaftRequest {
            authenticate: Some(it), ..
        } => format!("authenticate:<name:{}>", it.name),
        pb::InternalRaftRequest {
            auth_user_add: Some(it), ..
        } => format!("auth_user_add:<name:{}>", it.name),
        pb::InternalRaftRequest {
            auth_user_change_password: Some(it),
            ..
        } => format!("auth_user_change_password:<name:{}>", it.name),
        rest => return format!("header:{{{header}}} {}", plain(rest)),
    };
    format!("header:<{header}> {body}")
}

/// Builds a list of the non-zero fields, each followed by a space.
#[derive(Default)]
struct Fields(String);

impl Fields {
    fn bytes(mut self, name: &str, value: &[u8]) -> Fields {
        if !value.is_empty() {
            // Writing into a String cannot fail.
            let _ = write!(self.0, "{name}:{} ", quote(value));
        }
        self
    }

    fn number(mut self, name: &str, value: i64) -> Fields {
        if value != 0 {
            let _ = write!(self.0, "{name}:{value} ");
        }
        self
    }

    fn flag(self, name: &str, value: bool) -> Fields {
        self.word(name, value.then_some("true"))
    }

    fn word(mut self, name: &str, value: Option<&str>) -> Fields {
        if let Some(value) = value {
            let _ = write!(self.0, "{name}:{value} ");
        }
        self
    }
}

/// Quotes bytes, with octal escapes for those that are not printable ASCII.
fn quote(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend(['\\', char::from(*byte)]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            b' '..=b'~' => out.push(char::from(*byte)),
            _ => drop(write!(out, "\\{byte:03o}")),
        }
    }
    out.push('"');
    out
}

fn compare(compare: &pb::Compare) -> String {
    let Some(TargetUnion::Value(value)) = &compare.target_union else {
        return plain(compare);
    };
    let result = CompareResult::try_from(compare.result)
        .ok()
        .filter(|result| *result != CompareResult::Equal);
    let target = CompareTarget::try_from(compare.target)
        .ok()
        .filter(|target| *target != CompareTarget::Version);
    Fields::default()
        .word("result", result.map(|result| result.as_str_name()))
        .word("target", target.map(|target| target.as_str_name()))
        .bytes("key", &compare.key)
        .number("value_size", value.len() as i64)
        .bytes("range_end", &compare.range_end)
        .0
}

fn push_txn(txn: &pb::TxnRequest, out: &mut String) {
    let compares: Vec<String> = txn.compare.iter().map(compare).collect();
    let _ = write!(out, "compare:<{}> success:<", compares.join(" "));
    push_ops(&txn.success, out);
    out.push_str("> failure:<");
    push_ops(&txn.failure, out);
    out.push('>');
}

/// Appends to `out`, so that a nested transaction's text is not copied once per level.
fn push_ops(ops: &[pb::RequestOp], out: &mut String) {
    for (n, op) in ops.iter().enumerate() {
        if n > 0 {
            out.push(' ');
        }
        match &op.request {
            Some(Op::RequestPut(request)) => drop(write!(out, "request_put:<{}>", put(request))),
            Some(Op::RequestTxn(inner)) => {
                out.push_str("request_txn:<");
                inner.enter(|txn| push_txn(txn, out));
                out.push('>');
            }
            Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) => out.push_str(&plain(op)),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(request: Op) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    fn secret(key: &'static [u8]) -> pb::PutRequest {
        pb::PutRequest {
            key: key.into(),
            value: "secret".into(),
            lease: 7,
            ..Default::default()
        }
    }

    /// The expected text is from etcd 3.7.4, except for the spaces that its build doubles.
    #[test]
    fn formats_as_etcd() {
        assert_eq!(put(&secret(b"a\"b\xe9")), r#"key:"a\"b\351" value_size:6 lease:7 "#);
        let range = pb::RangeRequest {
            key: "k\u{e9}\n".into(),
            range_end: b"\xff".as_slice().into(),
            sort_order: 2,
            ..Default::default()
        };
        assert_eq!(plain(&range), r#"key:"ké\n" range_end:"\xff" sort_order:DESCEND"#);
        let value = pb::Compare {
            target: CompareTarget::Value as i32,
            key: "k".into(),
            target_union: Some(TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let version = pb::Compare {
            result: CompareResult::Greater as i32,
            key: "k".into(),
            target_union: Some(TargetUnion::Version(0)),
            ..Default::default()
        };
        let request = pb::TxnRequest {
            compare: vec![value, version],
            success: vec![op(Op::RequestPut(secret(b"k"))), op(Op::RequestRange(range))],
            failure: vec![op(Op::RequestTxn(pb::TxnRequest::default().into()))],
        };
        assert_eq!(
            txn(&request),
            r#"compare:<target:VALUE key:"k" value_size:6  result:GREATER key:"k" version:0> success:<request_put:<key:"k" value_size:6 lease:7 > request_range:{key:"ké\n" range_end:"\xff" sort_order:DESCEND}> failure:<request_txn:<compare:<> success:<> failure:<>>>"#
        );
    }

    #[test]
    fn entries_omit_secrets() {
        let header = Some(pb::RequestHeader {
            id: 5,
            ..Default::default()
        });
        let text = |request: pb::InternalRaftRequest| {
            let request = pb::InternalRaftRequest {
                header: header.clone(),
                ..request
            };
            entry(&request.encode_to_vec())
        };
        let user = pb::AuthUserAddRequest {
            name: "u".into(),
            password: "secret".into(),
            hashed_password: "secret".into(),
            ..Default::default()
        };
        let found = text(pb::InternalRaftRequest {
            auth_user_add: Some(user),
            ..Default::default()
        });
        assert_eq!(found, "header:<ID:5> auth_user_add:<name:u>");
        let found = text(pb::InternalRaftRequest {
            lease_revoke: Some(pb::LeaseRevokeRequest { id: 255 }),
            ..Default::default()
        });
        assert_eq!(found, "header:<ID:5> lease_revoke:<id:00000000000000ff>");
        let found = text(pb::InternalRaftRequest {
            compaction: Some(pb::CompactionRequest {
                revision: 9,
                physical: true,
            }),
            ..Default::default()
        });
        assert_eq!(found, "header:{ID:5} compaction:{revision:9 physical:true}");
        assert_eq!(entry(b"no request"), "");
    }
}

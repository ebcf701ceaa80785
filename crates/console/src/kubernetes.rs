//! Recognizes the values that a Kubernetes API server stores.

use api::wire::take_field;
use compat::strconv::{escape, printable};
use serde_json::{Value, json};

/// All parts are printable.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Object {
    api_version: String,
    kind: String,
    name: String,
    namespace: String,
}

fn field(mut message: &[u8], tag: u32) -> &[u8] {
    let found = std::iter::from_fn(|| take_field(&mut message)).find(|field| field.tag == tag);
    found.and_then(|field| field.bytes).unwrap_or_default()
}

impl Object {
    /// Built-in kinds are a `runtime.Unknown` in protobuf, and custom resources are JSON.
    pub(crate) fn parse(value: &[u8]) -> Option<Object> {
        let object = if let Some(unknown) = value.strip_prefix(b"k8s\0") {
            let (types, metadata) = (field(unknown, 1), field(field(unknown, 2), 1));
            Object {
                api_version: escape(field(types, 1)),
                kind: escape(field(types, 2)),
                name: escape(field(metadata, 1)),
                namespace: escape(field(metadata, 3)),
            }
        } else {
            let json: Value = serde_json::from_slice(value).ok()?;
            let text = |path| printable(json.pointer(path).and_then(Value::as_str).unwrap_or_default());
            Object {
                api_version: text("/apiVersion"),
                kind: text("/kind"),
                name: text("/metadata/name"),
                namespace: text("/metadata/namespace"),
            }
        };
        (!object.api_version.is_empty() && !object.kind.is_empty()).then_some(object)
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({ "apiVersion": self.api_version, "kind": self.kind, "name": self.name, "namespace": self.namespace })
    }
}

/// The key counts too, because a Secret may be encrypted or in another encoding. `--etcd-prefix` can be any path.
pub(crate) fn is_secret(key: &[u8], object: Option<&Object>) -> bool {
    object.map_or_else(
        || key.split(|byte| *byte == b'/').any(|part| part == b"secrets"),
        |it| it.kind == "Secret",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_and_json_name_their_object() {
        let protobuf = b"k8s\0\x0a\x0c\x0a\x02v1\x12\x06Secret\x12\x0d\x0a\x0b\x0a\x03tls\x12\x00\x1a\x02ns";
        let json = br#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"tls","namespace":"ns"}}"#;
        for value in [&protobuf[..], json] {
            let object = Object::parse(value).unwrap();
            assert_eq!([&object.api_version, &object.name, &object.namespace], ["v1", "tls", "ns"]);
            assert!(is_secret(b"/other", Some(&object)));
        }
        for value in [&protobuf[..10], b"k8s:enc:aescbc:v1:key:", b"{}", b"[1]", b""] {
            assert_eq!(Object::parse(value), None);
        }
        assert!(is_secret(b"/registry/secrets/ns/tls", None) && !is_secret(b"/app/nosecrets", None));
    }
}

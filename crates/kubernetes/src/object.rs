//! An object in any of its encodings, as JSON.

use bytes::Bytes;
use serde_json::Value;

use crate::{compression, protobuf};

const HIDDEN: &str = "(hidden)";

#[derive(Clone, Debug, PartialEq)]
pub struct Object(Value);

impl Object {
    /// Built-in kinds are protobuf, and custom resources are JSON. `None` for any other value, also an encrypted one.
    pub fn read(value: &[u8]) -> Option<Object> {
        Object::decode(value).filter(|object| object.0["apiVersion"].is_string())
    }

    /// Also JSON that only resembles an object. Taking it for one does no harm where that only orders the writes.
    pub(crate) fn decode(value: &[u8]) -> Option<Object> {
        let value = compression::expand(Bytes::copy_from_slice(value))?;
        let json = match value.strip_prefix(b"k8s\0") {
            Some(envelope) => protobuf::object(envelope)?.into(),
            None => serde_json::from_slice::<Value>(&value).ok()?,
        };
        json["kind"].is_string().then_some(Object(json))
    }

    pub(crate) fn json(&self) -> &Value {
        &self.0
    }

    /// The string at a JSON pointer, or an empty one.
    pub fn text(&self, pointer: &str) -> &str {
        self.0.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    pub fn is_being_deleted(&self) -> bool {
        !self.text("/metadata/deletionTimestamp").is_empty()
            || self.0["kind"] == "Namespace" && self.0["status"]["phase"] == "Terminating"
    }

    fn managers(&self) -> &[Value] {
        self.0["metadata"]["managedFields"].as_array().map_or(&[], Vec::as_slice)
    }

    /// The entry of the field manager that wrote this version, if the times tell. Other entries only lose fields.
    fn writer(&self, previous: Option<&Object>) -> Option<&Value> {
        let earlier = previous.map_or(&[][..], Object::managers);
        let latest = earlier.iter().filter_map(|entry| entry["time"].as_str()).max();
        let is_same =
            |one: &Value, other: &Value| ["manager", "subresource", "time"].iter().all(|it| one[it] == other[it]);
        let is_new = |entry: &&Value| entry["time"].as_str() >= latest && !earlier.iter().any(|it| is_same(it, entry));
        match Vec::from_iter(self.managers().iter().filter(is_new))[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    pub fn manager(&self, previous: Option<&Object>) -> Option<&str> {
        self.writer(previous)?["manager"].as_str()
    }

    /// Without what the API server changes at every write.
    fn content(&self) -> Value {
        let mut json = self.0.clone();
        if let Some(metadata) = json.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|name, _| name != "managedFields" && name != "resourceVersion");
        }
        json
    }

    /// Whether this version only reports on `previous`. A write of the status can also set annotations.
    pub fn differs_only_in_status(&self, previous: &Object) -> bool {
        let is_report = match self.writer(Some(previous)) {
            Some(entry) => entry["subresource"] == "status",
            None => self.0["status"] != previous.0["status"],
        };
        let [one, other] = [self, previous].map(|object| {
            let mut content = object.content();
            content["status"] = Value::Null;
            if let (Some(metadata), true) = (content["metadata"].as_object_mut(), is_report) {
                metadata.remove("annotations");
            }
            content
        });
        one == other
    }

    /// For people. With `hides_data`, the values of a Secret are replaced, and its annotations, where tools copy them.
    pub fn shown(&self, hides_data: bool) -> Value {
        let hide = |value: &mut Value| match value {
            Value::Object(values) => values.values_mut().for_each(|value| *value = HIDDEN.into()),
            value => *value = HIDDEN.into(),
        };
        let mut json = self.content();
        if let (Some(fields), true) = (json.as_object_mut(), hides_data) {
            for (name, value) in fields {
                match &**name {
                    "apiVersion" | "kind" | "type" | "immutable" => {}
                    "metadata" => value.get_mut("annotations").into_iter().for_each(hide),
                    _ => hide(value),
                }
            }
        }
        json
    }
}

/// The key counts too, because a Secret may be encrypted or in another encoding. `--etcd-prefix` can be any path.
pub fn is_secret(key: &[u8], object: Option<&Object>) -> bool {
    let has_that_name = |it: &Object| [it.text("/metadata/name"), it.text("/metadata/namespace")].contains(&"secrets");
    object.is_some_and(|it| it.text("/kind") == "Secret")
        || key.split(|byte| *byte == b'/').any(|part| part == b"secrets") && !object.is_some_and(has_that_name)
}

/// The provider and the key's name of a value that is encrypted at rest, such as `aescbc:v1:key1`.
pub fn encryption_key(value: &[u8]) -> Option<&[u8]> {
    let rest = value.strip_prefix(b"k8s:enc:")?;
    let mut colons = (0..rest.len()).filter(|at| rest[*at] == b':');
    Some(&rest[..colons.nth(2)?])
}

#[cfg(test)]
mod tests {
    use prost::encoding::{bytes, int64};
    use serde_json::json;

    use super::*;

    fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        bytes::encode(number, &parts.concat(), &mut out);
        out
    }

    fn number(number: u32, value: i64) -> Vec<u8> {
        let mut out = Vec::new();
        int64::encode(number, &value, &mut out);
        out
    }

    fn stored(version: &str, kind: &str, content: &[&[u8]]) -> Vec<u8> {
        let types = field(1, &[&field(1, &[version.as_bytes()]), &field(2, &[kind.as_bytes()])]);
        [&b"k8s\0"[..], &types, &field(2, content)].concat()
    }

    #[test]
    fn built_in_types_have_their_field_names_and_unknown_fields_their_numbers() {
        let metadata = field(1, &[&field(1, &[b"web"]), &field(2, &[]), &field(8, &[&number(1, 86_400)])]);
        let port = field(1, &[&number(3, 80), &field(4, &[&number(1, 1), &field(3, &[b"http"])])]);
        let selector = field(2, &[&field(1, &[b"app"]), &field(2, &[])]);
        let value = stored("v1", "Service", &[&metadata, &field(2, &[&port, &selector, &number(999, -1)])]);
        let expected = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": "web", "creationTimestamp": "1970-01-02T00:00:00Z"},
            "spec": {"ports": [{"port": 80, "targetPort": "http"}], "selector": {"app": ""}, "999": [-1]},
        });
        assert_eq!(Object::read(&value).unwrap().shown(false), expected);
        let claim = stored("v1", "PersistentVolumeClaim", &[&field(2, &[&field(3, &[]), &field(5, &[])])]);
        assert_eq!(Object::read(&claim).unwrap().shown(false)["spec"], json!({"storageClassName": ""}));
        let later = Object::read(&stored("new.k8s.io/v9", "Thing", &[&metadata, &field(2, &[b"text"])])).unwrap();
        assert_eq!((later.text("/metadata/name"), later.text("/2/0")), ("web", "text"));
        for other in [
            &value[..value.len() - 1],
            b"k8s:enc:aescbc:v1:key:",
            br#"{"kind": "job", "metadata": {}}"#,
            b"[1]",
            b"",
        ] {
            assert_eq!(Object::read(other), None);
        }
    }

    #[test]
    fn a_secret_shows_its_data_only_on_request() {
        let applied = [&field(1, &[b"kapp.k14s.io/original"])[..], &field(2, &[b"cHc="])];
        let data = field(2, &[&field(1, &[b"password"]), &field(2, &[b"pw"])]);
        let secret = Object::read(&stored("v1", "Secret", &[&field(1, &[&field(12, &applied)]), &data])).unwrap();
        assert!(is_secret(b"/other", Some(&secret)));
        assert_eq!(
            [true, false].map(|hides| secret.shown(hides).to_string().matches("cHc=").count()),
            [0, 2]
        );
        assert!(is_secret(b"/registry/secrets/ns/tls", None) && !is_secret(b"/app/nosecrets", None));
        assert_eq!(encryption_key(b"k8s:enc:aescbc:v1:key1:a:b"), Some(&b"aescbc:v1:key1"[..]));
    }

    #[test]
    fn the_manager_of_a_version_is_the_one_whose_entry_is_new() {
        let version = |time: &str, ready: bool| {
            let managers = json!([{"manager": "kubectl", "time": "5"}, {"manager": "kubelet", "subresource": "status", "time": time}]);
            Object(json!({"kind": "Pod", "metadata": {"managedFields": managers}, "status": {"ready": ready}}))
        };
        let (first, second) = (version("1", false), version("6", true));
        let mut scaled = second.clone();
        scaled.0["metadata"]["managedFields"][0]["fieldsV1"] = json!({});
        let changes = [
            (&first, None),
            (&second, Some(&first)),
            (&first, Some(&second)),
            (&scaled, Some(&second)),
        ];
        assert_eq!(changes.map(|(new, old)| new.manager(old)), [None, Some("kubelet"), None, None]);
        let mut annotated = second.clone();
        annotated.0["metadata"]["annotations"] = json!({"revision": "2"});
        assert!(annotated.differs_only_in_status(&first) && !annotated.differs_only_in_status(&second));
    }
}

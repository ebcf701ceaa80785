//! Selects the keys of a Kubernetes namespace, and orders them so that running controllers do not interfere.
//!
//! A controller re-creates what it misses, so claims and secrets go before the objects that use them. The garbage
//! collector deletes an object whose owner is missing, so owners go before their dependents. A claim with an owner can
//! meet only one of these rules.
//!
//! The collector learns of each resource separately. If it sees an object before its owner, it examines that owner. If
//! the owner has an owner too, the collector may remember that one as deleted, and then deletes both objects. So such an
//! object must wait until the collector has seen its owner.

use std::collections::{HashMap, HashSet};

use crate::Object;

/// Kinds whose objects make no controller create or delete others.
const PASSIVE: [&str; 12] = [
    "ConfigMap",
    "CustomResourceDefinition",
    "LimitRange",
    "NetworkPolicy",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "ResourceQuota",
    "Role",
    "RoleBinding",
    "Secret",
    "ServiceAccount",
    "StorageClass",
];

/// The ranks of objects without an owner. A dependent ranks after its owners.
const NAMESPACE: u32 = 0;
pub const UNOWNED_PASSIVE: u32 = 1;
const UNOWNED: u32 = 2;
/// After all objects whose owners are known, because an encrypted object may have any of them as its owner.
const UNREADABLE: u32 = 100;
/// A longer chain of owners is assumed to be a cycle.
const MAX_OWNER_DEPTH: usize = 16;

/// The part of an object that decides its rank.
pub struct Ownership {
    kind: String,
    uid: String,
    owners: Vec<String>,
}

impl Ownership {
    /// `None` if the value is encrypted at rest, or is not a Kubernetes object.
    pub fn read(value: &[u8]) -> Option<Ownership> {
        let object = Object::decode(value)?;
        let owners = object.json()["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        Some(Ownership {
            kind: object.text("/kind").to_owned(),
            uid: object.text("/metadata/uid").to_owned(),
            owners: owners.map(|owner| owner["uid"].as_str().unwrap_or_default().to_owned()).collect(),
        })
    }
}

/// Objects of a lower rank are imported first.
pub fn ranks(objects: &[Option<Ownership>]) -> Vec<u32> {
    let readable = || objects.iter().enumerate().filter_map(|(n, object)| Some((n, object.as_ref()?)));
    let by_uid: HashMap<&str, usize> = readable().map(|(n, object)| (&*object.uid, n)).collect();
    let own_rank = |object: &Option<Ownership>| match object.as_ref().map(|object| &*object.kind) {
        Some("Namespace") => NAMESPACE,
        Some(kind) if PASSIVE.contains(&kind) => UNOWNED_PASSIVE,
        Some(_) => UNOWNED,
        None => UNREADABLE,
    };
    let mut ranks: Vec<u32> = objects.iter().map(own_rank).collect();
    for _ in 0..MAX_OWNER_DEPTH {
        for (n, object) in readable().filter(|(_, object)| object.kind != "Namespace") {
            for owner in &object.owners {
                let owner_rank = by_uid.get(&**owner).map_or(UNREADABLE, |owner| ranks[*owner]);
                ranks[n] = ranks[n].max(owner_rank + 1);
            }
        }
    }
    ranks
}

/// Whether each object has an owner among the objects, which itself has an owner.
pub fn have_owned_owners(objects: &[Option<Ownership>]) -> Vec<bool> {
    let owned: HashSet<&String> = objects
        .iter()
        .flatten()
        .filter(|it| !it.owners.is_empty())
        .map(|it| &it.uid)
        .collect();
    let has_one = |object: &Ownership| object.owners.iter().any(|owner| owned.contains(owner));
    objects.iter().map(|object| object.as_ref().is_some_and(has_one)).collect()
}

/// Whether each object has an owner that is not among the objects.
pub fn have_other_owners(objects: &[Option<Ownership>]) -> Vec<bool> {
    let present: HashSet<&String> = objects.iter().flatten().map(|object| &object.uid).collect();
    let has_one = |object: &Ownership| object.owners.iter().any(|owner| !present.contains(owner));
    objects.iter().map(|object| object.as_ref().is_some_and(has_one)).collect()
}

pub fn is_claim(key: &[u8]) -> bool {
    key.rsplit(|byte| *byte == b'/').nth(2) == Some(b"persistentvolumeclaims")
}

/// A namespace, whose objects Kubernetes stores at `PREFIX/RESOURCE/NAMESPACE/NAME`. Both the API server's prefix and a
/// resource can have several parts.
pub struct Namespace<'n> {
    name: &'n [u8],
    prefix_parts: usize,
}

fn parts(key: &[u8]) -> Vec<&[u8]> {
    key.split(|byte| *byte == b'/').collect()
}

impl<'n> Namespace<'n> {
    /// The key of the Namespace object shows the API server's prefix. Without that key, the default is assumed.
    pub fn detect<'k>(name: &'n str, keys: impl Iterator<Item = &'k [u8]>) -> Namespace<'n> {
        let suffix = format!("/namespaces/{name}");
        let prefixes = keys.filter_map(|key| key.strip_suffix(suffix.as_bytes()));
        Namespace {
            name: name.as_bytes(),
            prefix_parts: prefixes.map(|prefix| parts(prefix).len()).min().unwrap_or(2),
        }
    }

    /// `root` is the API server's prefix, with a slash at its end.
    pub fn under(root: &[u8], name: &'n str) -> Namespace<'n> {
        Namespace {
            name: name.as_bytes(),
            prefix_parts: parts(root).len() - 1,
        }
    }

    /// The key of the Namespace object.
    pub fn key(&self, root: &[u8]) -> Vec<u8> {
        [root, b"namespaces/", self.name].concat()
    }

    pub fn is_object(&self, key: &[u8]) -> bool {
        parts(key).get(self.prefix_parts..) == Some(&[b"namespaces", self.name])
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match parts(key).get(self.prefix_parts..) {
            // A cluster-scoped custom resource: GROUP/RESOURCE/NAME.
            Some([group, _, _]) if group.contains(&b'.') => false,
            Some([_, .., name, _]) => *name == self.name,
            _ => self.is_object(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_is_its_object_and_its_contents() {
        let inside = [
            "namespaces/secrets",
            "pods/secrets/a",
            "services/specs/secrets/a",
            "example.com/things/secrets/a",
        ];
        let outside = [
            "namespaces/other",
            "secrets/a",
            "example.com/secrets/a",
            "secrets/other/a",
            "pods/namespaces/secrets",
            "pods/secrets2/a",
        ];
        for prefix in ["/registry", "/clusters/prod"] {
            let keys: Vec<String> = inside.iter().chain(&outside).map(|key| format!("{prefix}/{key}")).collect();
            let namespace = Namespace::detect("secrets", keys.iter().map(String::as_bytes));
            let found: Vec<&String> = keys.iter().filter(|key| namespace.contains(key.as_bytes())).collect();
            assert_eq!(found, Vec::from_iter(&keys[..inside.len()]));
        }
    }

    #[test]
    fn claims_precede_workloads_and_owners_precede_dependents() {
        let json = |kind: &str, uid: &str, owner: Option<&str>| {
            let owners = Vec::from_iter(owner.map(|uid| serde_json::json!({"uid": uid, "kind": "Any"})));
            let object = serde_json::json!({"kind": kind, "metadata": {"uid": uid, "ownerReferences": owners}});
            Ownership::read(object.to_string().as_bytes())
        };
        // A Pod with the UID p and the owner r, as the API server encodes it.
        let pod = b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x0d\x0a\x0b\x0a\x01a\x2a\x01p\x6a\x03\x22\x01r";
        let objects = [
            Ownership::read(pod),
            json("ReplicaSet", "r", Some("d")),
            json("Deployment", "d", None),
            json("PersistentVolumeClaim", "c", None),
            json("Namespace", "n", None),
            Ownership::read(b"k8s:enc:aescbc:v1:key1:"),
            json("PersistentVolumeClaim", "e", Some("of the encrypted one")),
        ];
        assert_eq!(ranks(&objects), [4, 3, 2, 1, 0, 100, 101]);
    }
}

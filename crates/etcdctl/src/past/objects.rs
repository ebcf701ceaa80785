//! What Kubernetes needs so that its objects return, and stay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::ControlFlow;

use api::pb::etcdserverpb::RangeRequest;
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;
use etcdutl::printable;
use kubernetes::{Namespace, Object, Ownership, encryption_key};

use super::get_prefix;
use super::selection::Selection;
use super::source::State;
use crate::exit::{ERROR, Exit};

/// Values can be large, and the first page usually decides.
const PAGE_VALUES: i64 = 100;

pub(super) const OPERATORS: &str = "an operator can replace the secrets that it owns before they are imported; stop the \
    namespace's operators first. If more than secrets is encrypted at rest, also stop the controller manager";

/// Only for inspection: the stored value is what is written.
pub(super) fn expanded(kv: &KeyValue) -> Result<Bytes, Exit> {
    kubernetes::expand(kv.value.clone()).ok_or_else(|| {
        let key = printable(&kv.key);
        Exit::new(
            ERROR,
            format!("Kubernetes has compressed {key} in an unknown way: use a later etcdctl"),
        )
    })
}

pub(super) struct Order {
    /// The keys before which the garbage collector must have seen the earlier ones.
    pub waiting: BTreeSet<Bytes>,
    /// The problem if no order protects a claim from running controllers.
    pub exposed_claim: Option<String>,
}

/// Sorts keys for writing.
pub(super) fn order(
    keys: &mut Vec<KeyValue>,
    namespace: Option<&Namespace<'_>>,
    mut load: impl FnMut(&KeyValue) -> Result<KeyValue, Exit>,
) -> Result<Order, Exit> {
    let objects = keys.iter().map(|key| Ok(Ownership::read(&expanded(&load(key)?)?)));
    let objects = objects.collect::<Result<Vec<_>, Exit>>()?;
    let ranks = kubernetes::ranks(&objects);
    let deep = kubernetes::have_owned_owners(&objects).into_iter().zip(&ranks);
    let mut waiting_ranks = BTreeSet::from_iter(deep.filter(|(is_deep, _)| *is_deep).map(|(_, rank)| *rank));
    let mut ranked: Vec<(u32, KeyValue)> = ranks.into_iter().zip(keys.drain(..)).collect();
    ranked.sort_by_cached_key(|(rank, kv)| {
        let is_content = !namespace.is_some_and(|namespace| namespace.is_object(&kv.key));
        // The quotas go last, because a prefix can already exceed its quota.
        (kv.key == api::quotas::KEY, is_content, *rank, kv.create_revision)
    });
    let is_exposed =
        |(rank, kv): &&(u32, KeyValue)| *rank > kubernetes::UNOWNED_PASSIVE && kubernetes::is_claim(&kv.key);
    let exposed_claim = ranked.iter().find(is_exposed).map(|(_, claim)| {
        format!(
            "the claim {} has an owner or is encrypted, so running controllers can replace it with an empty one. Stop \
             kube-controller-manager and the namespace's operators, then add --controllers-stopped",
            printable(&claim.key)
        )
    });
    let firsts = ranked.iter().filter(|(rank, _)| waiting_ranks.remove(rank));
    let waiting = firsts.map(|(_, kv)| kv.key.clone()).collect();
    keys.extend(ranked.into_iter().map(|(_, kv)| kv));
    Ok(Order { waiting, exposed_claim })
}

pub(super) fn is_being_deleted(kv: &KeyValue) -> bool {
    Object::read(&kv.value).is_some_and(|object| object.is_being_deleted())
}

/// The API server's prefix. Unless the user has named it, it is the first part of the key.
fn root<'k>(selection: &'k Selection, key: &'k [u8]) -> Option<&'k [u8]> {
    match selection {
        Selection::Namespace(root, _) => Some(root),
        _ => key.iter().skip(1).position(|byte| *byte == b'/').map(|slash| &key[..slash + 2]),
    }
}

pub(super) const WAIT: &str = ", so Kubernetes would delete its objects again: wait until it is gone. If it stays, \
    kubectl describe namespace names the finalizers that hold it";

/// Refuses to write into a namespace that Kubernetes is deleting, in `state`.
pub(super) fn check_namespaces(
    selection: &Selection,
    written: &[KeyValue],
    state: &State<'_>,
    advice: &str,
) -> Result<(), Exit> {
    let objects = written
        .iter()
        .filter(|kv| encryption_key(&kv.value).is_some() || Object::read(&kv.value).is_some());
    let mut namespaces = Vec::new();
    for kv in objects {
        let Some(root) = root(selection, &kv.key) else { continue };
        let parts = Vec::from_iter(kv.key[root.len()..].split_inclusive(|byte| *byte == b'/'));
        match parts[..] {
            [b"namespaces/", _] => namespaces.push(kv.key.clone()),
            // The prefix may be longer than `root`.
            [ref directories @ .., name, _] => namespaces.extend((0..directories.len()).map(|depth| {
                Bytes::from([root, &directories[..depth].concat(), b"namespaces/", &name[..name.len() - 1]].concat())
            })),
            _ => {}
        }
    }
    let namespaces = Vec::from_iter(BTreeSet::from_iter(namespaces));
    let unchecked =
        |exit: Exit| Exit::new(ERROR, format!("cannot read the namespaces of these objects: {}", exit.message));
    match state
        .load(&namespaces)
        .map_err(unchecked)?
        .iter()
        .flatten()
        .find(|kv| is_being_deleted(kv))
    {
        Some(kv) => Err(Exit::new(ERROR, format!("{} is terminating{advice}", printable(&kv.key)))),
        None => Ok(()),
    }
}

/// One value that the API server cannot decrypt makes every list of its resource fail. `encrypted` has each key
/// with the name of its value's encryption key.
pub(super) fn check_encryption_keys(
    selection: &Selection,
    encrypted: Vec<(Bytes, Vec<u8>)>,
    current: &State<'_>,
) -> Result<(), Exit> {
    let mut uses = BTreeMap::new();
    for (key, name) in encrypted {
        if let Some(root) = root(selection, &key) {
            // Each resource has its own keys. A custom one follows its group, and precedes the namespace and the name.
            let parts = Vec::from_iter(key[root.len()..].split_inclusive(|byte| *byte == b'/'));
            let shortest = 1 + usize::from(parts.first().is_some_and(|part| part.contains(&b'.')));
            let resource = parts
                .iter()
                .take(parts.len().saturating_sub(2).max(shortest))
                .map(|part| part.len());
            uses.entry((key.slice(..root.len() + resource.sum::<usize>()), name)).or_insert(key);
        }
    }
    for ((resource, name), key) in uses {
        let is_used = current.scan(
            RangeRequest {
                limit: PAGE_VALUES,
                ..get_prefix(&resource)
            },
            &mut |kv| {
                if encryption_key(&kv.value) == Some(&name) {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            },
        )?;
        if !is_used {
            let text = format!(
                "{} is encrypted under {}, which no current value of {} uses. If every API server still has that key, \
                 add --allow-unused-encryption-key",
                printable(&key),
                printable(&name),
                printable(&resource)
            );
            return Err(Exit::new(ERROR, text));
        }
    }
    Ok(())
}

/// A remark on each claim whose volume may be gone.
pub(super) fn lost_volumes(
    selection: &Selection,
    written: &[KeyValue],
    current: &State<'_>,
) -> Result<Vec<String>, Exit> {
    let mut remarks = Vec::new();
    for kv in written.iter().filter(|kv| kubernetes::is_claim(&kv.key)) {
        let claim = printable(&kv.key);
        let Some(object) = Object::read(&kv.value) else {
            remarks.push(format!("{claim} cannot be read, so check that its volume still exists"));
            continue;
        };
        let name = object.text("/spec/volumeName").as_bytes();
        let key = [root(selection, &kv.key).unwrap_or_default(), b"persistentvolumes/", name].concat();
        let volume = current.load(&[key.into()])?.pop().flatten();
        // The provisioner is about to delete a released volume with this policy.
        let is_doomed = |volume: Object| {
            let is_released = volume.text("/status/phase") != "Bound";
            volume.is_being_deleted() || is_released && volume.text("/spec/persistentVolumeReclaimPolicy") == "Delete"
        };
        if !name.is_empty() && volume.is_none_or(|kv| Object::read(&kv.value).is_some_and(is_doomed)) {
            remarks.push(format!(
                "the volume {} of {claim} is deleted, and its data does not return",
                printable(name)
            ));
        }
    }
    Ok(remarks)
}

/// A remark if an owner of these objects is not among them.
pub(super) fn foreign_owner(created: &[&KeyValue]) -> Option<String> {
    let objects = Vec::from_iter(created.iter().map(|kv| Ownership::read(&kv.value)));
    let mut orphans = created.iter().zip(kubernetes::have_other_owners(&objects)).filter(|(_, has)| *has);
    let key = printable(&orphans.next()?.0.key);
    Some(format!(
        "{key} has an owner that this plan does not create (further such objects: {}). If that owner is deleted, undo \
         that first, or the garbage collector deletes the object again",
        orphans.count()
    ))
}

/// A remark on each Service whose cluster IP another one has now.
pub(super) fn taken_addresses(created: &[&KeyValue], current: &State<'_>) -> Result<Vec<String>, Exit> {
    let address = |kv: &KeyValue| {
        let service = Object::read(&kv.value).filter(|object| object.text("/kind") == "Service")?;
        service.text("/spec/clusterIP").parse::<IpAddr>().ok()
    };
    let services = BTreeMap::from_iter(created.iter().filter_map(|kv| Some((address(kv)?, &kv.key))));
    let Some(key) = services.values().next() else {
        return Ok(Vec::new());
    };
    // Without the namespace and the name.
    let resource = key.rsplitn(3, |byte| *byte == b'/').last().map_or(0, <[u8]>::len);
    let all = RangeRequest {
        limit: PAGE_VALUES,
        ..get_prefix(&key.slice(..key.len().min(resource + 1)))
    };
    let mut remarks = Vec::new();
    current.scan(all, &mut |kv| {
        if let Some((address, key)) = address(&kv).and_then(|it| services.get_key_value(&it))
            && **key != kv.key
        {
            let (key, other) = (printable(key), printable(&kv.key));
            remarks.push(format!(
                "{key} has the cluster IP {address}, which {other} has now. Create one of them again with kubectl"
            ));
        }
        ControlFlow::Continue(())
    })?;
    Ok(remarks)
}

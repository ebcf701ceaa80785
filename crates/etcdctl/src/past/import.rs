//! `snapshot import`: copies keys from a snapshot file into a running cluster.

use std::path::Path;

use api::pb::etcdserverpb::RangeRequest;
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;
use etcdutl::{Keys, Ticker, printable};
use kubernetes::Namespace;
use serde_json::json;

use super::selection::Selection;
use super::source::State;
use super::writer::{Write, Writer};
use super::{get, get_prefix, objects, unreadable};
use crate::exit::{ERROR, Exit};
use crate::{Context, print};

fn load(file: &Keys, key: &KeyValue) -> Result<KeyValue, Exit> {
    Ok(file.range(get(&key.key)).map_err(unreadable)?.pop().expect("the file has this key"))
}

pub(super) async fn import(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "snapshot import expects one argument <filename>")?;
    let namespace = context
        .flags
        .given("kubernetes-namespace")
        .then(|| context.flags.text("kubernetes-namespace"));
    let prefix = Bytes::from(match (context.flags.given("prefix"), namespace) {
        (true, _) => context.flags.text("prefix").to_owned(),
        (false, Some(_)) => "/registry/".to_owned(),
        (false, None) => return Err(Exit::arguments("snapshot import needs --prefix; --prefix='' imports every key")),
    });
    let reading = Ticker::new("reading the snapshot");
    let file = Keys::open(Path::new(&context.arguments[0])).map_err(unreadable)?;
    if !file.has_hash && !context.flags.flag("skip-hash-check") {
        let text = "the file has no hash, so it may be truncated or corrupt. If it is a database that was copied from a \
                    data directory, add --skip-hash-check";
        return Err(Exit::new(ERROR, text));
    }
    let all = RangeRequest {
        keys_only: true,
        ..get_prefix(&prefix)
    };
    let mut keys = file.range(all).map_err(unreadable)?;
    let layout = namespace.map(|name| Namespace::detect(name, keys.iter().map(|kv| &kv.key[..])));
    keys.retain(|kv| layout.as_ref().is_none_or(|layout| layout.contains(&kv.key)));
    if keys.is_empty() {
        let advice = "check the prefix, or export an earlier revision";
        return Err(Exit::new(
            ERROR,
            format!("the snapshot has no such key under {}: {advice}", printable(&prefix)),
        ));
    }
    let object = keys
        .iter()
        .find(|kv| layout.as_ref().is_some_and(|layout| layout.is_object(&kv.key)));
    if let (Some(object), Some(namespace)) = (object, namespace)
        && objects::is_being_deleted(&load(&file, object)?)
    {
        let advice = format!("export a revision before {}", object.mod_revision);
        return Err(Exit::new(
            ERROR,
            format!("in this snapshot, namespace {namespace} is already being deleted: {advice}"),
        ));
    }
    let object = object.map(|kv| kv.key.clone());
    // The name of each encryption key is enough, so the values need not fit into memory.
    let mut encrypted = Vec::new();
    let order = objects::order(&mut keys, layout.as_ref(), |key| {
        let kv = load(&file, key)?;
        encrypted.extend(kubernetes::encryption_key(&kv.value).map(|name| (key.key.clone(), name.to_vec())));
        Ok(kv)
    })?;
    drop(reading);
    let is_namespace = namespace.is_some();
    match order.exposed_claim {
        _ if context.flags.flag("controllers-stopped") => {}
        Some(text) => {
            if is_namespace && !context.flags.flag("dry-run") {
                return Err(Exit::new(ERROR, text));
            }
            print::to_stderr(&format!("Warning: {text}\n"));
        }
        None if is_namespace => print::to_stderr(&format!("Note: {}\n", objects::OPERATORS)),
        None => {}
    }
    let session = context.connect().await?;
    let is_json = session.printer().is_json()?;
    if let Some(key) = object {
        let live = session.timed_client().range(&get(&key)).await?;
        if live.kvs.iter().any(objects::is_being_deleted) {
            return Err(Exit::new(ERROR, format!("{} is terminating{}", printable(&key), objects::WAIT)));
        }
    }
    if !context.flags.flag("allow-unused-encryption-key") {
        let (everything, client) = (Selection::Prefix(Bytes::new()), session.timed_client());
        print::without_blocking(move || {
            objects::check_encryption_keys(&everything, encrypted, &State::latest(&client))
        })
        .await?;
    }
    let mut writer = Writer::new(session.timed_client(), is_json);
    (writer.overwrites, writer.is_dry_run) = (context.flags.flag("overwrite"), context.flags.flag("dry-run"));
    writer.waiting = order.waiting;
    let write = |at: usize| {
        let KeyValue { key, value, lease, .. } = load(&file, &keys[at])?;
        Ok(Write {
            key,
            value: Some(value),
            lease,
            planned_at: None,
        })
    };
    let result = writer.run(keys.len(), write, is_namespace).await;
    let text = match is_json {
        true => json!({"isDryRun": writer.is_dry_run, "keys": keys.len(), "results": writer.results()}).to_string(),
        false => writer.summary(keys.len()),
    };
    print::out((text + "\n").as_bytes());
    result?;
    writer.refusal.map_or(Ok(()), |refusal| Err(Exit::new(ERROR, refusal)))
}

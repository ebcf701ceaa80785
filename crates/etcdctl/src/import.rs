//! `snapshot import`: puts keys of a snapshot file back into a running cluster.
//!
//! Every write is conditional on the state that was read, so a concurrent change is never overwritten, and an
//! interrupted import can be repeated.

use std::collections::HashMap;
use std::path::Path;

use api::Error;
use api::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::etcdserverpb::{Compare, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;
use client::Client;
use etcdutl::keys::Keys;
use etcdutl::print::printable;

use crate::exit::{ERROR, Exit};
use crate::kv::prefix_end;
use crate::print::{self, Format};
use crate::{Context, Run};

/// A transaction stays well below etcd's default limits of 128 operations and 1.5 MiB.
const BATCH_KEYS: usize = 32;
const BATCH_BYTES: usize = 256 << 10;

pub const IMPORT: Run = |context| Box::pin(import(context));

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Create,
    Overwrite,
    Equal,
    Differs,
    LeaseExpired,
}

impl Outcome {
    /// The line's label and the summary's words.
    const ALL: [(Outcome, &str, &str); 5] = [
        (Outcome::Create, "create", "created"),
        (Outcome::Overwrite, "overwrite", "overwritten"),
        (Outcome::Equal, "equal", "already equal"),
        (Outcome::Differs, "keep (differs)", "kept with another value"),
        (Outcome::LeaseExpired, "skip (lease expired)", "skipped because their lease expired"),
    ];
}

struct Import {
    client: Client,
    overwrites: bool,
    is_dry_run: bool,
    /// Whether each lease still exists.
    leases: HashMap<i64, bool>,
    counts: [usize; 5],
}

fn unreadable(failure: etcdutl::Failure) -> Exit {
    Exit::new(ERROR, failure.text)
}

/// Kubernetes stores a namespaced object at `PREFIX/RESOURCE/NAMESPACE/NAME`; a resource can have several parts.
fn is_in_namespace(key: &[u8], namespace: &str) -> bool {
    let parts: Vec<&[u8]> = key.split(|byte| *byte == b'/').collect();
    match parts[..] {
        [_, _, b"namespaces", name] => name == namespace.as_bytes(),
        [_, _, _, .., owner, _] => owner == namespace.as_bytes(),
        _ => false,
    }
}

/// Kubernetes would delete a namespace again that was imported in the phase `Terminating`.
fn check_not_terminating(file: &Keys, keys: &[KeyValue], namespace: &str) -> Result<(), Exit> {
    // `status.phase` in protobuf and in JSON. A value that is encrypted at rest shows neither.
    const PHASES: [&[u8]; 2] = [b"\x0a\x0bTerminating", b"\"phase\":\"Terminating\""];
    let suffix = format!("/namespaces/{namespace}");
    let Some(object) = keys.iter().find(|kv| kv.key.ends_with(suffix.as_bytes())) else {
        return Ok(());
    };
    let value = file.range(get(&object.key)).map_err(unreadable)?.pop().unwrap_or_default().value;
    if !PHASES.iter().any(|phase| value.windows(phase.len()).any(|window| window == *phase)) {
        return Ok(());
    }
    let advice = format!("export a revision before {}", object.mod_revision);
    Err(Exit::new(
        ERROR,
        format!("in this snapshot, namespace {namespace} is already being deleted: {advice}"),
    ))
}

async fn import(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "snapshot import expects one argument <filename>")?;
    if !context.flags.given("prefix") {
        return Err(Exit::arguments("snapshot import needs --prefix; --prefix='' imports every key"));
    }
    let prefix = Bytes::from(context.flags.text("prefix").to_owned());
    let namespace = context
        .flags
        .given("kubernetes-namespace")
        .then(|| context.flags.text("kubernetes-namespace"));
    let file = Keys::open(Path::new(&context.arguments[0])).map_err(unreadable)?;
    let all = RangeRequest {
        key: if prefix.is_empty() {
            Bytes::from_static(b"\0")
        } else {
            prefix.clone()
        },
        range_end: prefix_end(&prefix),
        keys_only: true,
        ..RangeRequest::default()
    };
    let mut keys = file.range(all).map_err(unreadable)?;
    keys.retain(|kv| namespace.is_none_or(|namespace| is_in_namespace(&kv.key, namespace)));
    if keys.is_empty() {
        let advice = "check the prefix, or export an earlier revision";
        return Err(Exit::new(
            ERROR,
            format!("the snapshot has no such key under {}: {advice}", printable(&prefix)),
        ));
    }
    if let Some(namespace) = namespace {
        check_not_terminating(&file, &keys, namespace)?;
    }
    // Owners come before their dependents, so that a garbage collector does not delete the dependents again.
    keys.sort_by_key(|kv| kv.create_revision);
    let session = context.connect().await?;
    if session.printer().format != Format::Simple {
        return Err(session.printer().unsupported());
    }
    let mut import = Import {
        client: session.quick(),
        overwrites: context.flags.flag("overwrite"),
        is_dry_run: context.flags.flag("dry-run"),
        leases: HashMap::new(),
        counts: [0; 5],
    };
    let result = import.run(&file, &keys).await;
    import.summarize(keys.len());
    result
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn get(key: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    }
}

impl Import {
    async fn run(&mut self, file: &Keys, mut keys: &[KeyValue]) -> Result<(), Exit> {
        let mut max_keys = BATCH_KEYS;
        while !keys.is_empty() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for key in keys.iter().take(max_keys) {
                let kv = file.range(get(&key.key)).map_err(unreadable)?.pop().expect("the file has this key");
                bytes += 2 * kv.key.len() + kv.value.len();
                if bytes > BATCH_BYTES && !batch.is_empty() {
                    break;
                }
                batch.push(kv);
            }
            match self.import_batch(&batch).await {
                Ok(true) => keys = &keys[batch.len()..],
                // A key has changed since it was read. Smaller batches get past one that changes often.
                Ok(false) => max_keys = max_keys.div_ceil(2),
                Err(error) if batch.len() > 1 && (error.is(Error::TooManyOps) || error.is(Error::RequestTooLarge)) => {
                    max_keys = batch.len() / 2;
                }
                Err(error) if error.is(Error::LeaseNotFound) => self.leases.clear(),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns false if nothing was written because of a concurrent change.
    async fn import_batch(&mut self, batch: &[KeyValue]) -> Result<bool, api::Status> {
        let read = TxnRequest {
            success: batch.iter().map(|kv| operation(Request::RequestRange(get(&kv.key)))).collect(),
            ..TxnRequest::default()
        };
        let (mut write, mut outcomes) = (TxnRequest::default(), Vec::new());
        for (kv, response) in batch.iter().zip(self.client.txn(&read).await?.responses) {
            let live = match response.response {
                Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
                _ => None,
            };
            let outcome = self.decide(kv, live.as_ref()).await?;
            outcomes.push(outcome);
            if matches!(outcome, Outcome::Create | Outcome::Overwrite) {
                write.compare.push(Compare {
                    key: kv.key.clone(),
                    target: CompareTarget::Mod.into(),
                    target_union: Some(TargetUnion::ModRevision(live.map_or(0, |live| live.mod_revision))),
                    ..Compare::default()
                });
                write.success.push(operation(Request::RequestPut(PutRequest {
                    key: kv.key.clone(),
                    value: kv.value.clone(),
                    lease: kv.lease,
                    ..PutRequest::default()
                })));
            }
        }
        if !self.is_dry_run && !write.success.is_empty() && !self.client.txn(&write).await?.succeeded {
            return Ok(false);
        }
        for (kv, outcome) in batch.iter().zip(outcomes) {
            self.counts[outcome as usize] += 1;
            if outcome != Outcome::Equal {
                print::out(format!("{} {}\n", Outcome::ALL[outcome as usize].1, printable(&kv.key)).as_bytes());
            }
        }
        Ok(true)
    }

    async fn decide(&mut self, kv: &KeyValue, live: Option<&KeyValue>) -> Result<Outcome, api::Status> {
        Ok(match live {
            Some(live) if live.value == kv.value => Outcome::Equal,
            Some(_) if !self.overwrites => Outcome::Differs,
            // Without its lease, a lock or a registration would never expire.
            _ if kv.lease != 0 && !self.has_lease(kv.lease).await? => Outcome::LeaseExpired,
            Some(_) => Outcome::Overwrite,
            None => Outcome::Create,
        })
    }

    async fn has_lease(&mut self, id: i64) -> Result<bool, api::Status> {
        if !self.leases.contains_key(&id) {
            let lease = self.client.lease_time_to_live(&LeaseTimeToLiveRequest { id, keys: false }).await?;
            self.leases.insert(id, lease.ttl >= 0);
        }
        Ok(self.leases[&id])
    }

    fn summarize(&self, total: usize) {
        let counted = Outcome::ALL
            .iter()
            .zip(self.counts)
            .filter(|(kind, count)| *count > 0 || kind.0 == Outcome::Create);
        let mut parts: Vec<String> = counted.map(|((_, _, words), count)| format!("{count} {words}")).collect();
        let left = total - self.counts.iter().sum::<usize>();
        parts.extend((left > 0).then(|| format!("{left} not done (repeat the command to continue)")));
        let lead = if self.is_dry_run { "Dry run, nothing was written. " } else { "" };
        let is_kept = self.counts[Outcome::Differs as usize] > 0;
        let advice = if is_kept { " --overwrite replaces differing values." } else { "" };
        print::out(format!("{lead}Of {total} keys: {}.{advice}\n", parts.join(", ")).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_namespace_is_its_object_and_its_contents() {
        let is_in = |key: &str| super::is_in_namespace(key.as_bytes(), "secrets");
        for key in [
            "namespaces/secrets",
            "pods/secrets/a",
            "services/specs/secrets/a",
            "example.com/things/secrets/a",
        ] {
            assert!(is_in(&format!("/registry/{key}")), "{key}");
        }
        for key in [
            "namespaces/other",
            "secrets/a",
            "secrets/other/a",
            "pods/other/secrets",
            "pods/secrets2/a",
        ] {
            assert!(!is_in(&format!("/registry/{key}")), "{key}");
        }
    }
}

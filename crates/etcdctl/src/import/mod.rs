//! `snapshot import`: copies keys from a snapshot file into a running cluster.
//!
//! Writes are conditional on the state that was read, so a concurrent change is not overwritten, and an interrupted
//! import can be repeated.

mod compression;
mod kubernetes;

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
use etcdutl::{Keys, printable};

use crate::exit::{ERROR, Exit};
use crate::kv::prefix_end;
use crate::print::{self, Format};
use crate::{Context, Run};
use kubernetes::{Namespace, Object};

/// A transaction stays well below etcd's default limits of 128 operations and 1.5 MiB.
const BATCH_KEYS: usize = 32;
const BATCH_BYTES: usize = 256 << 10;
/// A key is skipped after this many consecutive write conflicts.
const MAX_CONFLICTS: usize = 100;

pub(crate) const IMPORT: Run = |context| Box::pin(import(context));

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Create,
    Overwrite,
    Equal,
    Differs,
    LeaseExpired,
    Refused,
}

impl Outcome {
    /// Each outcome with its label in a key's line and its text in the summary.
    const ALL: [(Outcome, &str, &str); 6] = [
        (Outcome::Create, "create", "created"),
        (Outcome::Overwrite, "overwrite", "overwritten"),
        (Outcome::Equal, "equal", "already equal"),
        (Outcome::Differs, "keep (differs)", "kept with another value"),
        (Outcome::LeaseExpired, "skip (lease expired)", "skipped because their lease expired"),
        (Outcome::Refused, "skip (refused)", "refused by the cluster"),
    ];
}

struct Import {
    client: Client,
    overwrites: bool,
    is_dry_run: bool,
    /// Whether each lease still exists.
    leases: HashMap<i64, bool>,
    counts: [usize; 6],
    /// The first key whose refusal makes the import fail, with the reason.
    refusal: Option<String>,
}

fn unreadable(failure: etcdutl::Failure) -> Exit {
    Exit::new(ERROR, failure.text)
}

fn load(file: &Keys, key: &KeyValue) -> Result<KeyValue, Exit> {
    Ok(file.range(get(&key.key)).map_err(unreadable)?.pop().expect("the file has this key"))
}

/// Only for inspection: the import writes the stored value.
fn load_expanded(file: &Keys, key: &KeyValue) -> Result<Bytes, Exit> {
    compression::expand(load(file, key)?.value).ok_or_else(|| {
        let key = printable(&key.key);
        Exit::new(
            ERROR,
            format!("Kubernetes has compressed {key} in an unknown way: use a later etcdctl"),
        )
    })
}

/// Sorts the keys for the import. Returns a PersistentVolumeClaim that no order protects from running controllers.
fn order(file: &Keys, keys: &mut Vec<KeyValue>, namespace: Option<&Namespace<'_>>) -> Result<Option<Bytes>, Exit> {
    let objects = keys.iter().map(|key| Ok(Object::read(&load_expanded(file, key)?)));
    let ranks = kubernetes::ranks(&objects.collect::<Result<Vec<_>, Exit>>()?);
    let mut ranked: Vec<(u32, KeyValue)> = ranks.into_iter().zip(keys.drain(..)).collect();
    ranked.sort_by_cached_key(|(rank, kv)| {
        let is_content = !namespace.is_some_and(|namespace| namespace.is_object(&kv.key));
        // The quotas go last, because a prefix can already exceed its quota.
        (kv.key == api::quotas::KEY, is_content, *rank, kv.create_revision)
    });
    let is_exposed =
        |(rank, kv): &&(u32, KeyValue)| *rank > kubernetes::UNOWNED_PASSIVE && kubernetes::is_claim(&kv.key);
    let exposed = ranked.iter().find(is_exposed).map(|(_, kv)| kv.key.clone());
    keys.extend(ranked.into_iter().map(|(_, kv)| kv));
    Ok(exposed)
}

/// Rejects a namespace in the phase `Terminating`, because Kubernetes would delete it again.
fn check_not_terminating(file: &Keys, keys: &[KeyValue], namespace: &str) -> Result<(), Exit> {
    // `status.phase` in protobuf and in JSON. A value that is encrypted at rest shows neither.
    const PHASES: [&[u8]; 2] = [b"\x0a\x0bTerminating", b"\"phase\":\"Terminating\""];
    let suffix = format!("/namespaces/{namespace}");
    let Some(object) = keys.iter().find(|kv| kv.key.ends_with(suffix.as_bytes())) else {
        return Ok(());
    };
    let value = load_expanded(file, object)?;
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
    let layout = namespace.map(|name| Namespace::detect(name, keys.iter().map(|kv| &kv.key[..])));
    keys.retain(|kv| layout.as_ref().is_none_or(|layout| layout.contains(&kv.key)));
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
    let exposed = order(&file, &mut keys, layout.as_ref())?;
    let is_namespace = namespace.is_some();
    match exposed {
        _ if context.flags.flag("controllers-stopped") => {}
        Some(claim) => {
            let text = format!(
                "the claim {} has an owner or is encrypted, so running controllers can replace it with an empty one. \
                 Stop kube-controller-manager and the namespace's operators, then add --controllers-stopped",
                printable(&claim)
            );
            if is_namespace && !context.flags.flag("dry-run") {
                return Err(Exit::new(ERROR, text));
            }
            print::to_stderr(&format!("Warning: {text}\n"));
        }
        None if is_namespace => print::to_stderr(
            "Note: an operator can replace the secrets that it owns before they are imported; stop the namespace's \
             operators first. If more than secrets is encrypted at rest, also stop the controller manager\n",
        ),
        None => {}
    }
    let session = context.connect().await?;
    if session.printer().format != Format::Simple {
        return Err(session.printer().unsupported());
    }
    let mut import = Import {
        client: session.timed_client(),
        overwrites: context.flags.flag("overwrite"),
        is_dry_run: context.flags.flag("dry-run"),
        leases: HashMap::new(),
        counts: [0; 6],
        refusal: None,
    };
    let result = import.run(&file, &keys, is_namespace).await;
    import.summarize(keys.len());
    result?;
    import.refusal.map_or(Ok(()), |refusal| Err(Exit::new(ERROR, refusal)))
}

/// Whether a smaller write may succeed.
fn is_size_error(error: &api::Status) -> bool {
    error.is(Error::RequestTooLarge) || error.message.starts_with(api::quotas::REJECTED)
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
    /// With `is_ordered`, later keys depend on earlier ones, so a refused key ends the import.
    async fn run(&mut self, file: &Keys, mut keys: &[KeyValue], is_ordered: bool) -> Result<(), Exit> {
        let (mut max_keys, mut conflicts) = (BATCH_KEYS, 0);
        while !keys.is_empty() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for key in keys.iter().take(max_keys) {
                let kv = load(file, key)?;
                bytes += 2 * kv.key.len() + kv.value.len();
                if (bytes > BATCH_BYTES || kv.key == api::quotas::KEY) && !batch.is_empty() {
                    break;
                }
                batch.push(kv);
            }
            let mut result = self.import_batch(&batch).await;
            conflicts = if matches!(result, Ok(false)) { conflicts + 1 } else { 0 };
            let is_contended = conflicts >= MAX_CONFLICTS;
            if is_contended {
                (result, conflicts) =
                    (Err(api::Status::new(api::Code::Aborted, "another client keeps changing it")), 0);
            }
            match result {
                Ok(true) => (keys, max_keys) = (&keys[batch.len()..], BATCH_KEYS.min(max_keys + 1)),
                // A key has changed since it was read. Smaller batches get past one that changes often.
                Ok(false) => max_keys = max_keys.div_ceil(2),
                Err(error) if batch.len() > 1 && (error.is(Error::TooManyOps) || is_size_error(&error)) => {
                    max_keys = batch.len() / 2;
                }
                Err(error) if error.is(Error::LeaseNotFound) => self.leases.clear(),
                Err(error) if is_contended || batch[0].key == api::quotas::KEY || is_size_error(&error) => {
                    self.refuse(&batch[0], &error);
                    keys = &keys[1..];
                    if is_ordered {
                        break;
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn refuse(&mut self, kv: &KeyValue, error: &api::Status) {
        self.report(kv, Outcome::Refused);
        let advice = match error.is(Error::RequestTooLarge) && !self.overwrites {
            true => "; with --overwrite, a value near the size limit is written without a transaction",
            false => "",
        };
        let text = format!(
            "{} is not imported: {}{advice}",
            printable(&kv.key),
            printable(error.message.as_bytes())
        );
        if kv.key == api::quotas::KEY {
            print::to_stderr(&format!("Warning: {text}\n"));
        } else {
            self.refusal.get_or_insert(text);
        }
    }

    fn report(&mut self, kv: &KeyValue, outcome: Outcome) {
        self.counts[outcome as usize] += 1;
        let key = printable(&kv.key);
        if outcome != Outcome::Equal {
            print::out(format!("{} {key}\n", Outcome::ALL[outcome as usize].1).as_bytes());
        }
        if outcome == Outcome::Differs && kv.key == api::quotas::KEY {
            print::to_stderr("Warning: the cluster has quotas of its own, so those of the snapshot are not imported\n");
        } else if outcome == Outcome::Overwrite && kv.key == api::quotas::KEY {
            print::to_stderr("Warning: --overwrite replaces the cluster's own quotas with those of the snapshot\n");
        } else if outcome == Outcome::Differs && kubernetes::is_claim(&kv.key) {
            print::to_stderr(&format!(
                "Warning: the claim {key} differs; check that it is bound to the right volume\n"
            ));
        }
    }

    /// Returns whether the comparisons held.
    async fn write(&self, write: &TxnRequest) -> Result<bool, api::Status> {
        match (self.client.txn(write).await, &write.success[..]) {
            // The largest value that a put accepts does not fit a transaction.
            (
                Err(error),
                [
                    RequestOp {
                        request: Some(Request::RequestPut(put)),
                    },
                ],
            ) if self.overwrites && error.is(Error::RequestTooLarge) => self.client.put(put).await.map(|_| true),
            (result, _) => Ok(result?.succeeded),
        }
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
        if !self.is_dry_run && !write.success.is_empty() && !self.write(&write).await? {
            return Ok(false);
        }
        batch.iter().zip(outcomes).for_each(|(kv, outcome)| self.report(kv, outcome));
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
        let mut parts: Vec<String> = counted.map(|((_, _, summary), count)| format!("{count} {summary}")).collect();
        let remaining = total - self.counts.iter().sum::<usize>();
        let next = if self.refusal.is_some() {
            "once the refusal is resolved"
        } else {
            "to continue"
        };
        parts.extend((remaining > 0).then(|| format!("{remaining} not done (repeat the command {next})")));
        let lead = if self.is_dry_run { "Dry run, nothing was written. " } else { "" };
        let is_kept = self.counts[Outcome::Differs as usize] > 0;
        let advice = if is_kept { " --overwrite replaces differing values." } else { "" };
        print::out(format!("{lead}Of {total} keys: {}.{advice}\n", parts.join(", ")).as_bytes());
    }
}

//! Writes keys in batches. Each write is conditional on the state that was read, so a concurrent change is not
//! overwritten, and an interrupted run can be repeated.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use api::Error;
use api::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use api::pb::etcdserverpb::request_op::Request;
use api::pb::etcdserverpb::response_op::Response;
use api::pb::etcdserverpb::{Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp, TxnRequest};
use api::pb::mvccpb::KeyValue;
use bytes::Bytes;
use client::Client;
use etcdutl::printable;
use serde_json::{Value, json};

use super::get;
use crate::exit::Exit;
use crate::print;

/// A transaction stays well below etcd's default limits of 128 operations and 1.5 MiB.
const BATCH_KEYS: usize = 32;
const BATCH_BYTES: usize = 256 << 10;
/// A key is skipped after this many consecutive write conflicts.
const MAX_CONFLICTS: usize = 100;
/// In this time, a controller sees the earlier writes.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Write {
    pub key: Bytes,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    pub lease: i64,
    /// The key's modification revision when a plan was made. A key with another one is skipped.
    pub planned_at: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Create,
    Overwrite,
    Delete,
    Changed,
    Equal,
    Differs,
    LeaseExpired,
    Refused,
}

impl Outcome {
    /// Each outcome with its label in a key's line and its text in the summary.
    const ALL: [(Outcome, &str, &str); 8] = [
        (Outcome::Create, "create", "created"),
        (Outcome::Overwrite, "overwrite", "overwritten"),
        (Outcome::Delete, "delete", "deleted"),
        (
            Outcome::Changed,
            "skip (changed meanwhile)",
            "skipped because they changed after the plan",
        ),
        (Outcome::Equal, "equal", "already equal"),
        (Outcome::Differs, "keep (differs)", "kept with another value"),
        (Outcome::LeaseExpired, "skip (lease expired)", "skipped because their lease expired"),
        (Outcome::Refused, "skip (refused)", "refused by the cluster"),
    ];
}

pub(super) struct Writer {
    client: Client,
    pub overwrites: bool,
    pub is_dry_run: bool,
    /// The keys that are written after a pause.
    pub waiting: BTreeSet<Bytes>,
    /// For JSON. Otherwise each outcome is printed at once.
    results: Option<Vec<Value>>,
    /// Whether each lease still exists.
    leases: HashMap<i64, bool>,
    counts: [usize; 8],
    /// The first key whose refusal makes the command fail, with the reason.
    pub refusal: Option<String>,
}

/// Whether a smaller write may succeed.
fn is_size_error(error: &api::Status) -> bool {
    error.is(Error::RequestTooLarge) || error.message.starts_with(api::quotas::REJECTED)
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

impl Writer {
    pub(super) fn new(client: Client, is_json: bool) -> Writer {
        Writer {
            client,
            overwrites: false,
            is_dry_run: false,
            waiting: BTreeSet::new(),
            results: is_json.then(Vec::new),
            leases: HashMap::new(),
            counts: [0; 8],
            refusal: None,
        }
    }

    /// With `is_ordered`, later keys depend on earlier ones, so a refused key ends the run.
    pub(super) async fn run(
        &mut self,
        count: usize,
        load: impl Fn(usize) -> Result<Write, Exit>,
        is_ordered: bool,
    ) -> Result<(), Exit> {
        let (mut done, mut max_keys, mut conflicts) = (0, BATCH_KEYS, 0);
        // Otherwise each key's line shows the progress.
        let _ticker = self.results.is_some().then(|| etcdutl::Ticker::new("writing"));
        while done < count {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for at in (done..count).take(max_keys) {
                let kv = load(at)?;
                bytes += 2 * kv.key.len() + kv.value.as_ref().map_or(0, Bytes::len);
                let is_first = bytes > BATCH_BYTES || kv.key == api::quotas::KEY || self.waiting.contains(&kv.key);
                if is_first && !batch.is_empty() {
                    break;
                }
                batch.push(kv);
            }
            if self.waiting.remove(&batch[0].key) && !self.is_dry_run {
                tokio::time::sleep(PAUSE).await;
            }
            let mut result = self.write_batch(&batch).await;
            conflicts = if matches!(result, Ok(false)) { conflicts + 1 } else { 0 };
            let is_contended = conflicts >= MAX_CONFLICTS;
            if is_contended {
                (result, conflicts) =
                    (Err(api::Status::new(api::Code::Aborted, "another client keeps changing it")), 0);
            }
            match result {
                Ok(true) => (done, max_keys) = (done + batch.len(), BATCH_KEYS.min(max_keys + 1)),
                // A key has changed since it was read. Smaller batches get past one that changes often.
                Ok(false) => max_keys = max_keys.div_ceil(2),
                Err(error) if batch.len() > 1 && (error.is(Error::TooManyOps) || is_size_error(&error)) => {
                    max_keys = batch.len() / 2;
                }
                Err(error) if error.is(Error::LeaseNotFound) => self.leases.clear(),
                Err(error) if is_contended || batch[0].key == api::quotas::KEY || is_size_error(&error) => {
                    self.refuse(&batch[0], &error);
                    done += 1;
                    if is_ordered {
                        break;
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn refuse(&mut self, kv: &Write, error: &api::Status) {
        self.report(kv, Outcome::Refused);
        let advice = match error.is(Error::RequestTooLarge) && !self.overwrites {
            true => "; with --overwrite, a value near the size limit is written without a transaction",
            false => "",
        };
        let text = format!(
            "{} is not {}: {}{advice}",
            printable(&kv.key),
            if kv.planned_at.is_some() { "written" } else { "imported" },
            printable(error.message.as_bytes())
        );
        if kv.key == api::quotas::KEY && kv.planned_at.is_none() {
            print::to_stderr(&format!("Warning: {text}\n"));
        } else {
            self.refusal.get_or_insert(text);
        }
    }

    fn report(&mut self, kv: &Write, outcome: Outcome) {
        self.counts[outcome as usize] += 1;
        let key = printable(&kv.key);
        let label = Outcome::ALL[outcome as usize].1;
        match &mut self.results {
            Some(results) => results.push(json!({"key": key, "outcome": label})),
            None if outcome == Outcome::Equal => {}
            None => print::out(format!("{label} {key}\n").as_bytes()),
        }
        if outcome == Outcome::Differs && kv.key == api::quotas::KEY {
            print::to_stderr("Warning: the cluster has quotas of its own, so those of the snapshot are not imported\n");
        } else if outcome == Outcome::Overwrite && kv.key == api::quotas::KEY && kv.planned_at.is_none() {
            print::to_stderr("Warning: --overwrite replaces the cluster's own quotas with those of the snapshot\n");
        } else if outcome == Outcome::Differs && kubernetes::is_claim(&kv.key) {
            print::to_stderr(&format!(
                "Warning: the claim {key} differs; check that it is bound to the right volume\n"
            ));
        }
    }

    /// Returns whether the comparisons held.
    async fn write(&self, write: &TxnRequest, needs_condition: bool) -> Result<bool, api::Status> {
        match (self.client.txn(write).await, &write.success[..]) {
            // The largest value that a put accepts does not fit a transaction.
            (
                Err(error),
                [
                    RequestOp {
                        request: Some(Request::RequestPut(put)),
                    },
                ],
            ) if !needs_condition && error.is(Error::RequestTooLarge) => self.client.put(put).await.map(|_| true),
            (result, _) => Ok(result?.succeeded),
        }
    }

    /// Returns false if nothing was written because of a concurrent change.
    async fn write_batch(&mut self, batch: &[Write]) -> Result<bool, api::Status> {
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
            if matches!(outcome, Outcome::Create | Outcome::Overwrite | Outcome::Delete) {
                write.compare.push(Compare {
                    key: kv.key.clone(),
                    target: CompareTarget::Mod.into(),
                    target_union: Some(TargetUnion::ModRevision(live.map_or(0, |live| live.mod_revision))),
                    ..Compare::default()
                });
                let key = kv.key.clone();
                write.success.push(operation(match kv.value.clone() {
                    Some(value) => Request::RequestPut(PutRequest {
                        key,
                        value,
                        lease: kv.lease,
                        ..PutRequest::default()
                    }),
                    None => Request::RequestDeleteRange(DeleteRangeRequest {
                        key,
                        ..DeleteRangeRequest::default()
                    }),
                }));
            }
        }
        let needs_condition = !self.overwrites || batch[0].planned_at.is_some();
        if !self.is_dry_run && !write.success.is_empty() && !self.write(&write, needs_condition).await? {
            return Ok(false);
        }
        batch.iter().zip(outcomes).for_each(|(kv, outcome)| self.report(kv, outcome));
        Ok(true)
    }

    async fn decide(&mut self, kv: &Write, live: Option<&KeyValue>) -> Result<Outcome, api::Status> {
        Ok(match live {
            _ if live.map(|live| &live.value) == kv.value.as_ref() => Outcome::Equal,
            _ if kv.planned_at.is_some_and(|seen| seen != live.map_or(0, |live| live.mod_revision)) => Outcome::Changed,
            _ if kv.value.is_none() => Outcome::Delete,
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

    pub(super) fn count(&self, outcome: Outcome) -> usize {
        self.counts[outcome as usize]
    }

    pub(super) fn results(&self) -> Value {
        json!(self.results)
    }

    pub(super) fn summary(&self, total: usize) -> String {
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
        let is_kept = self.count(Outcome::Differs) > 0;
        let advice = if is_kept { " --overwrite replaces differing values." } else { "" };
        format!("{lead}Of {total} keys: {}.{advice}", parts.join(", "))
    }
}

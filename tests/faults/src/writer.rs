//! `faults writer`: writes continuously to a cluster that another program operates, and checks its guarantees on
//! request.
//!
//! Reads one command per line from stdin, and responds to each with a line that begins with `kept` or `BROKEN`:
//! - `judge`: checks that no acknowledged write is lost, that the history is linearizable, and that watchers received
//!   every event once and in order.
//! - `rest`: stops writing until the next command.
//! - `restored REVISION`: the cluster was restored from a snapshot of this revision after `rest`. Checks that it holds
//!   the acknowledged writes up to that revision and none after it, then starts a new history.

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::pb::etcdserverpb as pb;
use client::Client;
use sim::checkers::{Key, Operation, Revision, Seen, durable, linearizable, revisions, watches};

use crate::doors::{Doors, tls_from_files};
use crate::load::{Load, Pace};
use crate::record::{RANGE, Record};
use crate::watching::Watchers;

pub const HELP: &str = "\
  faults writer --cacert FILE --cert FILE --key FILE URL...
                      writes to a cluster that somebody else runs; told `judge` or `restored REVISION` on its \
standard input
";

/// How long a check waits for the cluster.
const PATIENCE: Duration = Duration::from_secs(60);
const READER: u32 = 1_000_000;
/// A light load, because the cluster shares its host with other work.
const PACE: Pace = Pace {
    workers: 3,
    applications: 3,
    pause: Duration::from_millis(30),
    probe: Duration::from_millis(20),
    seed: 1,
};

pub async fn run(arguments: impl Iterator<Item = String>) -> anyhow::Result<ExitCode> {
    let doors = doors(arguments)?;
    let mut is_kept = true;
    let (mut record, mut watchers) = begin(&doors).await?;
    let mut load = Some(Load::start(&doors, record.clone(), PACE));
    while let Some(order) = tokio::task::spawn_blocking(order).await?? {
        if let Some(load) = load.take() {
            // The command may arrive before the first write is acknowledged. If none ever is, the check reports it.
            let begun = Instant::now();
            while written(&record.operations()).is_err() && begun.elapsed() < PATIENCE {
                tokio::time::sleep(PACE.probe).await;
            }
            load.stop().await;
        }
        let verdict = match order {
            Order::Rest => {
                written(&record.operations()).map(|writes| format!("{writes} writes were acknowledged until now"))
            }
            Order::Judge => judge(&doors, &record, &watchers).await,
            Order::Restored(revision) => judge_restored(&doors, &record, revision).await,
        };
        is_kept &= verdict.is_ok();
        match verdict {
            Ok(said) => println!("kept: {said}"),
            Err(fault) => println!("BROKEN: {}", format!("{fault:#}").trim_end().replace('\n', "; ")),
        }
        match order {
            Order::Rest => continue,
            Order::Judge => {}
            Order::Restored(_) => (record, watchers) = begin(&doors).await?,
        }
        load = Some(Load::start(&doors, record.clone(), PACE));
    }
    Ok(if is_kept { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn doors(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Doors> {
    let mut files: HashMap<String, PathBuf> = HashMap::new();
    let mut endpoints = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--cacert" | "--cert" | "--key" => {
                let value = arguments.next().with_context(|| format!("{argument} wants a value"))?;
                files.insert(argument, value.into());
            }
            url => endpoints.push(url.parse().with_context(|| String::from(url))?),
        }
    }
    if endpoints.is_empty() {
        bail!("no URL says where to write");
    }
    let file = |name: &str| files.get(name).with_context(|| format!("{name} is missing"));
    let tls = Some(tls_from_files(file("--cacert")?, file("--cert")?, file("--key")?)?);
    Ok(Doors { endpoints, tls })
}

#[derive(Clone, Copy)]
enum Order {
    Judge,
    Rest,
    Restored(Revision),
}

/// Reads the next command from stdin; `None` at EOF.
fn order() -> anyhow::Result<Option<Order>> {
    let mut line = String::new();
    if std::io::stdin().read_line(&mut line)? == 0 {
        return Ok(None);
    }
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["judge"] => Ok(Some(Order::Judge)),
        ["rest"] => Ok(Some(Order::Rest)),
        ["restored", revision] => Ok(Some(Order::Restored(revision.parse()?))),
        _ => bail!("not an order: {line:?}"),
    }
}

/// Deletes the recorded keys, because the checkers assume that a history starts without them.
async fn begin(doors: &Doors) -> anyhow::Result<(Arc<Record>, Watchers)> {
    let request = pb::DeleteRangeRequest {
        key: RANGE.0.into(),
        range_end: RANGE.1.into(),
        ..Default::default()
    };
    let emptied = patiently(doors, async |client| client.delete_range(&request).await).await?;
    let revision = emptied.header.context("an answer without a header")?.revision;
    Ok((Arc::new(Record::new(16, false)), Watchers::of_the_record(doors, revision + 1)))
}

/// Tries the members in turn until a call succeeds.
async fn patiently<T>(doors: &Doors, ask: impl AsyncFn(Client) -> Result<T, api::Status>) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        for client in doors.clients(PATIENCE) {
            match ask(client).await {
                Ok(answer) => return Ok(answer),
                Err(status) if begun.elapsed() > PATIENCE => bail!("no member answers: {}", status.message),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

async fn read_all(doors: &Doors, record: &Record) -> anyhow::Result<HashMap<Key, Seen>> {
    let (_, found) = patiently(doors, async |client| record.read_all(&client, READER).await).await?;
    Ok(found.into_iter().collect())
}

async fn judge(doors: &Doors, record: &Record, watchers: &Watchers) -> anyhow::Result<String> {
    let found = read_all(doors, record).await?;
    let operations = record.operations();
    if let Some(lost) = durable::lost(&operations, &found).first() {
        bail!("{lost}");
    }
    linearizable::check(&operations).map_err(|fault| anyhow::anyhow!("{fault}"))?;
    revisions::check(&operations).map_err(|fault| anyhow::anyhow!("{fault}"))?;
    let revisions = found.values().map(|seen| seen.mod_revision);
    let last = revisions.chain(operations.iter().filter_map(Operation::acknowledged)).max();
    let watches = watchers.shown(last.unwrap_or_default(), PATIENCE).await?;
    let events = watches::check(&operations, &watches)
        .map_err(|(number, fault)| anyhow::anyhow!("watcher {number}: {fault}"))?;
    Ok(format!(
        "{} writes acknowledged, none lost; {} operations linearizable; {events} events for {} watchers, none lost or \
         doubled; longest wait for a write {:.1} s; of calls to one member {} failed, of those to any member {}",
        written(&operations)?,
        operations.len(),
        watches.len(),
        longest_gap(&operations).as_secs_f64(),
        record.failed(|client| client <= PACE.workers),
        record.failed(|client| client > PACE.workers && client != READER),
    ))
}

async fn judge_restored(doors: &Doors, record: &Record, revision: Revision) -> anyhow::Result<String> {
    let mut operations = record.operations();
    operations.retain(|operation| operation.acknowledged().is_none_or(|acknowledged| acknowledged <= revision));
    let found = read_all(doors, record).await?;
    if let Some(lost) = durable::lost(&operations, &found).first() {
        bail!("{lost}");
    }
    if let Some((key, seen)) = found.iter().find(|(_, seen)| seen.mod_revision > revision) {
        bail!("key {} is of revision {}, and the snapshot of {revision}", key.0, seen.mod_revision);
    }
    Ok(format!(
        "all {} writes up to revision {revision} are there, and nothing later",
        written(&operations)?
    ))
}

/// Counts the acknowledged writes. Fails if there are none, because such a history proves nothing.
fn written(operations: &[Operation]) -> anyhow::Result<usize> {
    match operations.iter().filter_map(Operation::acknowledged).count() {
        0 => bail!("no write was acknowledged"),
        writes => Ok(writes),
    }
}

/// The longest interval between two acknowledged writes.
fn longest_gap(operations: &[Operation]) -> Duration {
    let writes = operations.iter().filter(|operation| operation.acknowledged().is_some());
    let mut times: Vec<u64> = writes.filter_map(|operation| operation.done.map(|done| done.at)).collect();
    times.sort_unstable();
    let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
    Duration::from_nanos(longest.unwrap_or_default())
}

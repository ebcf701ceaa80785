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

use crate::clients::load::{Load, LoadConfig};
use crate::clients::recorder::{RANGE, Recorder};
use crate::clients::watchers::Watchers;
use crate::hosts::endpoints::{Credentials, Endpoints, tls_from_files};

pub(crate) const HELP: &str = "\
  faults writer --cacert FILE --cert FILE --key FILE URL...
                      write continuously to an existing cluster, and read commands from stdin: `judge` (check the
                      history), `rest` (pause writes) or `restored REVISION` (check a snapshot restore)
";

/// How long a check waits for the cluster.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const READER: u32 = 1_000_000;
/// A light load, because the cluster shares its host with other work.
const LOAD: LoadConfig = LoadConfig {
    workers: 3,
    bulk_rate: 0,
    failover_workers: 3,
    pause: Duration::from_millis(30),
    probe_interval: Duration::from_millis(20),
    seed: 1,
};

pub(crate) async fn run(arguments: impl Iterator<Item = String>) -> anyhow::Result<ExitCode> {
    let endpoints = parse_endpoints(arguments)?;
    let mut all_passed = true;
    let (mut recorder, mut watchers) = start_history(&endpoints).await?;
    let mut load = Some(Load::start(&endpoints, recorder.clone(), LOAD));
    while let Some(command) = tokio::task::spawn_blocking(read_command).await?? {
        if let Some(load) = load.take() {
            // The command may arrive before the first write is acknowledged. If none ever is, the check reports it.
            let started = Instant::now();
            while acknowledged_writes(&recorder.operations()).is_err() && started.elapsed() < CHECK_TIMEOUT {
                tokio::time::sleep(LOAD.probe_interval).await;
            }
            load.stop().await;
        }
        let verdict = match command {
            Command::Rest => {
                acknowledged_writes(&recorder.operations()).map(|writes| format!("{writes} acknowledged writes"))
            }
            Command::Judge => check_history(&endpoints, &recorder, &watchers).await,
            Command::Restored(revision) => check_restore(&endpoints, &recorder, revision).await,
        };
        all_passed &= verdict.is_ok();
        match verdict {
            Ok(summary) => println!("kept: {summary}"),
            Err(violation) => println!("BROKEN: {}", format!("{violation:#}").trim_end().replace('\n', "; ")),
        }
        match command {
            Command::Rest => continue,
            Command::Judge => {}
            Command::Restored(_) => (recorder, watchers) = start_history(&endpoints).await?,
        }
        load = Some(Load::start(&endpoints, recorder.clone(), LOAD));
    }
    Ok(if all_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn parse_endpoints(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Endpoints> {
    let mut files: HashMap<String, PathBuf> = HashMap::new();
    let mut urls = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--cacert" | "--cert" | "--key" => {
                let value = arguments.next().with_context(|| format!("{argument} needs a value"))?;
                files.insert(argument, value.into());
            }
            url => urls.push(url.parse().with_context(|| String::from(url))?),
        }
    }
    if urls.is_empty() {
        bail!("at least one client URL is required");
    }
    let file = |name: &str| files.get(name).with_context(|| format!("{name} is missing"));
    let config = tls_from_files(file("--cacert")?, file("--cert")?, file("--key")?)?;
    let tls = Some(Credentials::new(config));
    Ok(Endpoints { urls, tls, proxy: None })
}

#[derive(Clone, Copy)]
enum Command {
    Judge,
    Rest,
    Restored(Revision),
}

/// Reads the next command from stdin; `None` at EOF.
fn read_command() -> anyhow::Result<Option<Command>> {
    let mut line = String::new();
    if std::io::stdin().read_line(&mut line)? == 0 {
        return Ok(None);
    }
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["judge"] => Ok(Some(Command::Judge)),
        ["rest"] => Ok(Some(Command::Rest)),
        ["restored", revision] => Ok(Some(Command::Restored(revision.parse()?))),
        _ => bail!("unknown command {line:?}; expected `judge`, `rest` or `restored REVISION`"),
    }
}

/// Deletes the recorded keys, because the checkers assume that a history starts without them.
async fn start_history(endpoints: &Endpoints) -> anyhow::Result<(Arc<Recorder>, Watchers)> {
    let request = pb::DeleteRangeRequest {
        key: RANGE.0.into(),
        range_end: RANGE.1.into(),
        ..Default::default()
    };
    let emptied = call_any_member(endpoints, async |client| client.delete_range(&request).await).await?;
    let revision = emptied.header.context("a response without a header")?.revision;
    Ok((Arc::new(Recorder::new(16)), Watchers::for_recorded_keys(endpoints, revision + 1)))
}

/// Tries the members in turn until a call succeeds.
async fn call_any_member<T>(
    endpoints: &Endpoints,
    call: impl AsyncFn(Client) -> Result<T, api::Status>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    loop {
        for client in endpoints.clients(CHECK_TIMEOUT) {
            match call(client).await {
                Ok(response) => return Ok(response),
                Err(status) if started.elapsed() > CHECK_TIMEOUT => {
                    bail!("the request failed on every member: {}", status.message)
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

async fn read_all(endpoints: &Endpoints, recorder: &Recorder) -> anyhow::Result<HashMap<Key, Seen>> {
    let (_, found) = call_any_member(endpoints, async |client| recorder.read_all(&client, READER).await).await?;
    Ok(found.into_iter().collect())
}

async fn check_history(endpoints: &Endpoints, recorder: &Recorder, watchers: &Watchers) -> anyhow::Result<String> {
    let found = read_all(endpoints, recorder).await?;
    recorder.check_responses()?;
    let operations = recorder.operations();
    if let Some(lost) = durable::lost(&operations, &found).first() {
        bail!("{lost}");
    }
    linearizable::check(&operations).map_err(|violation| anyhow::anyhow!("{violation}"))?;
    revisions::check(&operations).map_err(|violation| anyhow::anyhow!("{violation}"))?;
    let revisions = found.values().map(|seen| seen.mod_revision);
    let last = revisions.chain(operations.iter().filter_map(Operation::acknowledged)).max();
    let watches = watchers.wait_for_revision(last.unwrap_or_default(), CHECK_TIMEOUT).await?;
    let events = watches::check(&operations, &watches)
        .map_err(|(number, violation)| anyhow::anyhow!("watcher {number}: {violation}"))?;
    Ok(format!(
        "{} writes acknowledged, none lost; {} operations linearizable; {events} events for {} watchers, none lost or \
         duplicated; longest write gap {:.1} s; failed calls: {} without failover, {} with failover",
        acknowledged_writes(&operations)?,
        operations.len(),
        watches.len(),
        longest_gap(&operations).as_secs_f64(),
        recorder.failed(|client| client <= LOAD.workers),
        recorder.failed(|client| client > LOAD.workers && client != READER),
    ))
}

async fn check_restore(endpoints: &Endpoints, recorder: &Recorder, revision: Revision) -> anyhow::Result<String> {
    let mut operations = recorder.operations();
    operations.retain(|operation| operation.acknowledged().is_none_or(|acknowledged| acknowledged <= revision));
    let found = read_all(endpoints, recorder).await?;
    if let Some(lost) = durable::lost(&operations, &found).first() {
        bail!("{lost}");
    }
    if let Some((key, seen)) = found.iter().find(|(_, seen)| seen.mod_revision > revision) {
        bail!(
            "key {} has revision {}, after the snapshot revision {revision}",
            key.0,
            seen.mod_revision
        );
    }
    Ok(format!(
        "all {} writes up to revision {revision} are present, and no later write is",
        acknowledged_writes(&operations)?
    ))
}

/// Counts the acknowledged writes. Fails if there are none, because such a history proves nothing.
fn acknowledged_writes(operations: &[Operation]) -> anyhow::Result<usize> {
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

//! Runs each fault on a fresh cluster, in rounds under load, and then runs the checkers.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use production::workload::Workload;
use sim::checkers::watches::Watch;
use sim::checkers::{Operation, durable, linearizable, revisions, watches};
use sim::cluster::SimRng;

use crate::cluster::{Cluster, certificates};
use crate::fault::Fault;
use crate::history::{History, has_leases};
use crate::kv_clients::KvClients;
use crate::load::Load;
use crate::member::ClusterSpec;
use crate::options::Options;
use crate::recorder::Recorder;
use crate::report::FaultReport;
use crate::watchers::Watchers;
use testkit::network::Network;

/// How long a cluster may take to recover, or to acknowledge a write during a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The client number under which the final reads are recorded.
const FINAL_READER: u32 = 1_000_000;

/// Runs one fault, and checks what the clients observed.
pub async fn run(fault: Fault, options: &Options, network: &Network, dir: &Path) -> anyhow::Result<FaultReport> {
    std::fs::create_dir_all(dir)?;
    let tls = certificates(options);
    let spec = ClusterSpec {
        options,
        tls: tls.as_ref(),
        dir,
        disk_bytes: fault.disk_bytes(),
        heals: fault == Fault::Damage,
    };
    network.heal();
    let mut cluster = Cluster::start(&spec, network.clone())?;
    cluster.wait_until_settled(0, RECOVERY_TIMEOUT).await?;
    let recorder = Arc::new(Recorder::new(fault.value_bytes(), options.stale_reads));
    if options.is_production {
        let mut report = FaultReport::new(fault, options);
        if let Err(error) = run_production(fault, &spec, &mut cluster, recorder, &mut report).await {
            report.violations.push(format!("{error:#}"));
        }
        return Ok(report);
    }
    let history = Arc::<History>::default();
    let watchers = Watchers::for_all_keys(&spec.endpoints()?, &recorder, &history);
    let load = Load::start(&spec.endpoints()?, recorder.clone(), options.load_config());
    let starts: Vec<_> = cluster.members.iter().map(|member| member.starts.clone()).collect();
    let kv_clients = KvClients::start(&spec.endpoints()?, &starts, &recorder, &history, options.seed);
    let mut report = FaultReport::new(fault, options);
    let result = run_rounds(fault, options, &mut cluster, &load, &mut report).await;
    load.stop().await;
    let calls = kv_clients.stop().await?;
    if fault == Fault::Damage {
        // The repair begins some time after the fault, so the gap at the fault says little.
        let writes = recorder
            .operations()
            .into_iter()
            .filter(|operation| operation.acknowledged().is_some());
        let mut times: Vec<u64> = writes.filter_map(|operation| Some(operation.done?.at)).collect();
        times.sort_unstable();
        let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
        println!("longest time without an acknowledged write: {:?}", Duration::from_nanos(longest));
    }
    if let Err(error) = result.and_then(|()| recorder.check_responses()) {
        report.violations.push(format!("{error:#}"));
        return Ok(report);
    }
    match collect_observations(&spec, &mut cluster, &recorder, (watchers, &history), &mut report).await {
        Err(error) => report.violations.push(format!("{error:#}")),
        Ok(observations) => {
            check_observations(&recorder.operations(), &observations, &mut report);
            match history.check(&calls) {
                Ok(responses) => report.responses = Some(responses),
                Err(fault) => report.violations.push(fault.to_string()),
            }
        }
    }
    if !report.violations.is_empty() {
        let lines: Vec<String> = recorder.operations().iter().map(|operation| format!("{operation}\n")).collect();
        std::fs::write(dir.join("history.txt"), lines.concat())?;
    }
    Ok(report)
}

/// The workload compacts, so the checkers that replay the whole history cannot run; it checks its own watches.
async fn run_production(
    fault: Fault,
    spec: &ClusterSpec<'_>,
    cluster: &mut Cluster,
    recorder: Arc<Recorder>,
    report: &mut FaultReport,
) -> anyhow::Result<()> {
    const UPDATES_PER_SECOND: u32 = 100;
    let endpoints = spec.endpoints()?;
    let workload = Workload::start(endpoints.clients(RECOVERY_TIMEOUT), UPDATES_PER_SECOND).await?;
    let load = Load::start(&endpoints, recorder.clone(), spec.options.load_config());
    let result = run_rounds(fault, spec.options, cluster, &load, report).await;
    load.stop().await;
    result?;
    recorder.check_responses()?;
    cluster.wait_until_settled(recorder.highest_revision(), RECOVERY_TIMEOUT).await?;
    report.events = Some(workload.stop().await?.events);
    let (revision, found) = recorder.read_all(&endpoints.client(0, RECOVERY_TIMEOUT), FINAL_READER).await?;
    compare_hashes(spec, cluster, revision, report).await?;
    check_operations(&recorder.operations(), &found.into_iter().collect(), report);
    Ok(())
}

async fn run_rounds(
    fault: Fault,
    options: &Options,
    cluster: &mut Cluster,
    load: &Load,
    report: &mut FaultReport,
) -> anyhow::Result<()> {
    let mut rng = SimRng::new(options.seed);
    let (started, recorder) = (Instant::now(), &load.recorder);
    let is_enough = |rounds: usize| rounds >= options.rounds as usize && recorder.acknowledged() >= options.writes;
    while !is_enough(report.gaps.len()) && started.elapsed() < options.limit {
        let mut leader = cluster.wait_until_settled(recorder.highest_revision(), RECOVERY_TIMEOUT).await?;
        if options.rotate_leader {
            let to = report.gaps.len() % options.members.len();
            leader = cluster.move_leader(leader, to, RECOVERY_TIMEOUT).await?;
        }
        load.next_round();
        // Waits for some traffic, so that the fault hits writes in flight.
        let before = recorder.acknowledged();
        wait("a write before the fault", RECOVERY_TIMEOUT, || {
            recorder.acknowledged() >= before + 20
        })
        .await?;
        recorder.mark_fault();
        let injected_at = Instant::now();
        let active_fault = fault.inject(cluster, leader, options, &mut rng).await?;
        // A cluster of one or two has no quorum while a member is down.
        if options.members.len() > 2 {
            wait("a write during the fault", RECOVERY_TIMEOUT, || recorder.gap().is_some()).await?;
        }
        tokio::time::sleep(fault.min_duration(options.election).saturating_sub(injected_at.elapsed())).await;
        active_fault.heal(cluster).await?;
        wait("a write after the fault", RECOVERY_TIMEOUT, || recorder.gap().is_some()).await?;
        report.gaps.extend(recorder.gap());
    }
    report.round_time = started.elapsed();
    Ok(())
}

async fn wait(what: &str, timeout: Duration, is_done: impl Fn() -> bool) -> anyhow::Result<()> {
    let started = Instant::now();
    while !is_done() {
        if started.elapsed() > timeout {
            bail!("timed out after {timeout:?} waiting for the cluster to acknowledge {what}");
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// What the clients observed of the cluster by the end of the run.
struct Observations {
    /// The changes on which all watchers agree, including one per member that started after the last round.
    changes: Watch,
    last: HashMap<sim::checkers::Key, sim::checkers::Seen>,
}

async fn collect_observations(
    spec: &ClusterSpec<'_>,
    cluster: &mut Cluster,
    recorder: &Arc<Recorder>,
    (watchers, history): (Watchers, &Arc<History>),
    report: &mut FaultReport,
) -> anyhow::Result<Observations> {
    cluster.wait_until_settled(recorder.highest_revision(), RECOVERY_TIMEOUT).await?;
    let reader = spec.endpoints()?.client(0, RECOVERY_TIMEOUT);
    let started = Instant::now();
    while has_leases(&reader).await {
        if started.elapsed() > RECOVERY_TIMEOUT {
            bail!("a lease without keepalives has not expired after {RECOVERY_TIMEOUT:?}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let (revision, found) = recorder
        .read_all(&reader, FINAL_READER)
        .await
        .map_err(|status| anyhow::anyhow!("the final read failed: {}", status.message))?;
    let histories = Watchers::for_all_keys(&spec.endpoints()?, recorder, history);
    watchers.wait_for_revision(revision, RECOVERY_TIMEOUT).await?;
    histories.wait_for_revision(revision, RECOVERY_TIMEOUT).await?;
    compare_hashes(spec, cluster, revision, report).await?;
    Ok(Observations {
        changes: history.recorded_changes()?,
        last: found.into_iter().collect(),
    })
}

async fn compare_hashes(
    spec: &ClusterSpec<'_>,
    cluster: &mut Cluster,
    revision: i64,
    report: &mut FaultReport,
) -> anyhow::Result<()> {
    cluster.wait_until_settled(revision, RECOVERY_TIMEOUT).await?;
    let hashes = cluster.hashes(spec, revision).await?;
    report.revision = revision;
    report.are_hashes_equal = hashes.windows(2).all(|pair| pair[0] == pair[1]);
    if !report.are_hashes_equal {
        report
            .violations
            .push(format!("HashKV at revision {revision} differs: {hashes:x?}"));
    }
    Ok(())
}

fn check_operations(
    operations: &[Operation],
    last: &HashMap<sim::checkers::Key, sim::checkers::Seen>,
    report: &mut FaultReport,
) {
    report.operations = operations.len();
    report.unanswered = operations.iter().filter(|operation| operation.done.is_none()).count();
    report.acknowledged = operations.iter().filter_map(Operation::acknowledged).count();
    let lost = durable::lost(operations, last);
    report.lost = lost.len();
    report.violations.extend(lost.iter().take(3).map(ToString::to_string));
    match linearizable::check(operations) {
        Ok(counts) => report.keys = Some(counts.keys),
        Err(fault) => report.violations.push(fault.to_string()),
    }
    if let Err(fault) = revisions::check(operations) {
        report.violations.push(fault.to_string());
    }
}

fn check_observations(operations: &[Operation], observations: &Observations, report: &mut FaultReport) {
    check_operations(operations, &observations.last, report);
    let history: HashSet<i64> = observations.changes.events.iter().map(|event| event.revision).collect();
    let acknowledged = operations.iter().filter_map(Operation::acknowledged);
    let missing = acknowledged.filter(|revision| !history.contains(revision)).count();
    report.lost = missing.max(report.lost);
    if missing > 0 {
        report
            .violations
            .push(format!("{missing} acknowledged writes are not in the history"));
    }
    match watches::check(operations, std::slice::from_ref(&observations.changes)) {
        Ok(events) => report.events = Some(events),
        Err((_, fault)) => report.violations.push(format!("watch: {fault}")),
    }
}

/// Runs each selected fault on a fresh cluster.
pub async fn run_all(options: &Options, dir: &Path) -> anyhow::Result<Vec<FaultReport>> {
    let round_trip = if options.is_production {
        production::ROUND_TRIP
    } else {
        Duration::ZERO
    };
    let network = Network::new(options.members.len() as u8, round_trip).context("failed to set up the network")?;
    let mut reports = Vec::new();
    for fault in &options.faults {
        if let Some(reason) = fault.skip_reason(options) {
            println!("{:<14} skipped: {reason}", fault.name());
            continue;
        }
        let report = run(*fault, options, &network, &dir.join(fault.name())).await?;
        println!("{report}");
        reports.push(report);
    }
    Ok(reports)
}

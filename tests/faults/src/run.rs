//! Runs each fault on a fresh cluster, in rounds under load, and then runs the checkers.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use production::workload::Workload;
use sim::checkers::watches::Watch;
use sim::checkers::{Operation, durable, linearizable, revisions, watches};
use sim::cluster::Chance;

use crate::cluster::{Cluster, certificates};
use crate::fault::Fault;
use crate::history::{History, has_leases};
use crate::load::Load;
use crate::member::Plan;
use crate::network::Network;
use crate::options::Options;
use crate::record::Record;
use crate::report::Row;
use crate::users::Users;
use crate::watching::Watchers;

/// How long a cluster may take to recover, or to acknowledge a write during a fault.
const PATIENCE: Duration = Duration::from_secs(60);
/// The client number under which the final reads are recorded.
const LAST_READER: u32 = 1_000_000;

/// Runs one fault, and checks what the clients observed.
pub async fn run(fault: Fault, options: &Options, network: &Network, folder: &Path) -> anyhow::Result<Row> {
    std::fs::create_dir_all(folder)?;
    let tls = certificates(options);
    let plan = Plan {
        options,
        tls: tls.as_ref(),
        folder,
        disk_bytes: fault.disk_bytes(),
    };
    network.heal();
    let mut cluster = Cluster::start(&plan, network.clone())?;
    cluster.settled(0, PATIENCE).await?;
    let record = Arc::new(Record::new(fault.value_bytes(), options.stale_reads));
    if options.is_production {
        let mut row = Row::new(fault, options);
        if let Err(error) = run_production(fault, &plan, &mut cluster, record, &mut row).await {
            row.violations.push(format!("{error:#}"));
        }
        return Ok(row);
    }
    let history = Arc::<History>::default();
    let watchers = Watchers::of_everything(&plan.doors()?, &record, &history);
    let load = Load::start(&plan.doors()?, record.clone(), options.pace());
    let starts: Vec<_> = cluster.members.iter().map(|member| member.starts.clone()).collect();
    let users = Users::start(&plan.doors()?, &starts, &record, &history, options.seed);
    let mut row = Row::new(fault, options);
    let played = play(fault, options, &mut cluster, &load, &mut row).await;
    load.stop().await;
    let told = users.stop().await?;
    if let Err(error) = played {
        row.violations.push(format!("{error:#}"));
        return Ok(row);
    }
    match gather(&plan, &mut cluster, &record, (watchers, &history), &mut row).await {
        Err(error) => row.violations.push(format!("{error:#}")),
        Ok(seen) => {
            judge(&record.operations(), &seen, &mut row);
            match history.check(&told) {
                Ok(answers) => row.answers = Some(answers),
                Err(fault) => row.violations.push(fault.to_string()),
            }
        }
    }
    if !row.violations.is_empty() {
        let lines: Vec<String> = record.operations().iter().map(|operation| format!("{operation}\n")).collect();
        std::fs::write(folder.join("history.txt"), lines.concat())?;
    }
    Ok(row)
}

/// The workload compacts, so the checkers that replay the whole history cannot run; it checks its own watches.
async fn run_production(
    fault: Fault,
    plan: &Plan<'_>,
    cluster: &mut Cluster,
    record: Arc<Record>,
    row: &mut Row,
) -> anyhow::Result<()> {
    const UPDATES_PER_SECOND: u32 = 100;
    let doors = plan.doors()?;
    let workload = Workload::start(doors.clients(PATIENCE), UPDATES_PER_SECOND).await?;
    let load = Load::start(&doors, record.clone(), plan.options.pace());
    let played = play(fault, plan.options, cluster, &load, row).await;
    load.stop().await;
    played?;
    cluster.settled(record.highest_revision(), PATIENCE).await?;
    row.events = Some(workload.stop().await?.events);
    let (revision, found) = record.read_all(&doors.client(0, PATIENCE), LAST_READER).await?;
    compare_hashes(plan, cluster, revision, row).await?;
    judge_operations(&record.operations(), &found.into_iter().collect(), row);
    Ok(())
}

async fn play(
    fault: Fault,
    options: &Options,
    cluster: &mut Cluster,
    load: &Load,
    row: &mut Row,
) -> anyhow::Result<()> {
    let mut chance = Chance::new(options.seed);
    let (begun, record) = (Instant::now(), &load.record);
    let is_enough = |rounds: usize| rounds >= options.rounds as usize && record.acknowledged() >= options.writes;
    while !is_enough(row.gaps.len()) && begun.elapsed() < options.limit {
        let mut leader = cluster.settled(record.highest_revision(), PATIENCE).await?;
        if options.rotate_leader {
            let to = row.gaps.len() % options.members.len();
            leader = cluster.move_leader(leader, to, PATIENCE).await?;
        }
        load.next_round();
        // Waits for some traffic, so that the fault hits writes in flight.
        let before = record.acknowledged();
        wait("a write before the fault", PATIENCE, || record.acknowledged() >= before + 20).await?;
        record.mark_fault();
        let injected = Instant::now();
        let done = fault.inject(cluster, leader, options, &mut chance)?;
        // A cluster of one or two has no quorum while a member is down.
        if options.members.len() > 2 {
            wait("a write during the fault", PATIENCE, || record.gap().is_some()).await?;
        }
        tokio::time::sleep(fault.lasts(options.election).saturating_sub(injected.elapsed())).await;
        done.heal(cluster).await?;
        wait("a write after the fault", PATIENCE, || record.gap().is_some()).await?;
        row.gaps.extend(record.gap());
    }
    row.round_time = begun.elapsed();
    Ok(())
}

async fn wait(what: &str, limit: Duration, is_done: impl Fn() -> bool) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !is_done() {
        if begun.elapsed() > limit {
            bail!("{what}: none was acknowledged for {limit:?}");
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// What the clients observed of the cluster by the end of the run.
struct Seen {
    watches: Vec<Watch>,
    /// Watches from revision 1 that started after the last round, one per member.
    histories: Vec<Watch>,
    last: HashMap<sim::checkers::Key, sim::checkers::Seen>,
}

async fn gather(
    plan: &Plan<'_>,
    cluster: &mut Cluster,
    record: &Arc<Record>,
    (watchers, history): (Watchers, &Arc<History>),
    row: &mut Row,
) -> anyhow::Result<Seen> {
    cluster.settled(record.highest_revision(), PATIENCE).await?;
    let reader = plan.doors()?.client(0, PATIENCE);
    let begun = Instant::now();
    while has_leases(&reader).await {
        if begun.elapsed() > PATIENCE {
            bail!("a lease that nobody keeps alive has not ended after {PATIENCE:?}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let (revision, found) = record
        .read_all(&reader, LAST_READER)
        .await
        .map_err(|status| anyhow::anyhow!("the last read: {}", status.message))?;
    let histories = Watchers::of_everything(&plan.doors()?, record, history);
    let watches = watchers.shown(revision, PATIENCE).await?;
    let histories = histories.shown(revision, PATIENCE).await?;
    compare_hashes(plan, cluster, revision, row).await?;
    Ok(Seen {
        watches,
        histories,
        last: found.into_iter().collect(),
    })
}

async fn compare_hashes(plan: &Plan<'_>, cluster: &mut Cluster, revision: i64, row: &mut Row) -> anyhow::Result<()> {
    cluster.settled(revision, PATIENCE).await?;
    let hashes = cluster.hashes(plan, revision).await?;
    row.revision = revision;
    row.are_hashes_equal = hashes.windows(2).all(|pair| pair[0] == pair[1]);
    if !row.are_hashes_equal {
        row.violations.push(format!("HashKV at revision {revision} differs: {hashes:x?}"));
    }
    Ok(())
}

fn judge_operations(operations: &[Operation], last: &HashMap<sim::checkers::Key, sim::checkers::Seen>, row: &mut Row) {
    row.operations = operations.len();
    row.unanswered = operations.iter().filter(|operation| operation.done.is_none()).count();
    row.acknowledged = operations.iter().filter_map(Operation::acknowledged).count();
    let lost = durable::lost(operations, last);
    row.lost = lost.len();
    row.violations.extend(lost.iter().take(3).map(ToString::to_string));
    match linearizable::check(operations) {
        Ok(counts) => row.keys = Some(counts.keys),
        Err(fault) => row.violations.push(fault.to_string()),
    }
    if let Err(fault) = revisions::check(operations) {
        row.violations.push(fault.to_string());
    }
}

fn judge(operations: &[Operation], seen: &Seen, row: &mut Row) {
    judge_operations(operations, &seen.last, row);
    let history: HashSet<i64> = seen
        .histories
        .iter()
        .take(1)
        .flat_map(|watch| watch.events.iter().map(|event| event.revision))
        .collect();
    let acknowledged = operations.iter().filter_map(Operation::acknowledged);
    let gone = acknowledged.filter(|revision| !history.contains(revision)).count();
    row.lost = gone.max(row.lost);
    if gone > 0 {
        row.violations.push(format!("{gone} acknowledged writes are not in the history"));
    }
    let all: Vec<Watch> = seen.watches.iter().chain(&seen.histories).cloned().collect();
    match watches::check(operations, &all) {
        Ok(events) => row.events = Some(events),
        Err((number, fault)) => row.violations.push(format!("watch {number}: {fault}")),
    }
}

/// Runs each selected fault on a fresh cluster.
pub async fn run_all(options: &Options, folder: &Path) -> anyhow::Result<Vec<Row>> {
    let round_trip = if options.is_production {
        production::ROUND_TRIP
    } else {
        Duration::ZERO
    };
    let network = Network::new(options.members.len() as u8, round_trip).context("the network")?;
    let mut rows = Vec::new();
    for fault in &options.faults {
        if let Some(why) = fault.missing(options) {
            println!("{:<14} not played: {why}", fault.name());
            continue;
        }
        let row = run(*fault, options, &network, &folder.join(fault.name())).await?;
        println!("{row}");
        rows.push(row);
    }
    Ok(rows)
}

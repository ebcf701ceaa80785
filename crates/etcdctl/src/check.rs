//! `check perf` and `check datascale`: load tests that write to the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;
use client::Client;
use compat::strconv::quote;
use etcdutl::Progress;

use crate::exit::{ERROR, Exit, INPUT, UNSUPPORTED, error_text};
use crate::kv::prefix_end;
use crate::settings::{Session, Settings};
use crate::{Context, Run, print};

/// A value of `--load`. `perf` writes at `puts_per_second` for a fixed time; `datascale` writes `puts` keys in total.
struct Workload {
    names: [&'static str; 2],
    puts_per_second: u64,
    puts: u64,
    perf_clients: usize,
    datascale_clients: usize,
}

const WORKLOADS: [Workload; 4] = [
    Workload {
        names: ["s", "small"],
        puts_per_second: 150,
        puts: 10_000,
        perf_clients: 50,
        datascale_clients: 50,
    },
    Workload {
        names: ["m", "medium"],
        puts_per_second: 1_000,
        puts: 100_000,
        perf_clients: 200,
        datascale_clients: 200,
    },
    Workload {
        names: ["l", "large"],
        puts_per_second: 8_000,
        puts: 1_000_000,
        perf_clients: 500,
        datascale_clients: 500,
    },
    Workload {
        names: ["xl", "xLarge"],
        puts_per_second: 15_000,
        puts: 3_000_000,
        perf_clients: 1_000,
        datascale_clients: 1_000,
    },
];
const PERF_DURATION: Duration = Duration::from_secs(60);
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// `perf` must achieve more than this fraction of the workload's throughput.
const MIN_THROUGHPUT_RATIO: f64 = 0.9;
const MAX_LATENCY_SECONDS: f64 = 0.5;
const MAX_STDDEV_SECONDS: f64 = 0.1;

fn workload(context: &Context) -> Result<&'static Workload, Exit> {
    let name = context.flags.text("load");
    WORKLOADS
        .iter()
        .find(|workload| workload.names.contains(&name))
        .ok_or_else(|| Exit::new(UNSUPPORTED, format!("unknown load option {name}")))
}

/// The load generator: clients with one connection each, which share a counter for unique keys.
struct Writers {
    settings: Settings,
    clients: Vec<Client>,
    prefix: String,
    key_bytes: usize,
    value: Bytes,
    next: Arc<AtomicU64>,
}

/// The latencies of the successful puts in seconds, and a count per error message.
#[derive(Default)]
struct Report {
    latencies: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

impl Writers {
    async fn new(
        session: Session,
        count: usize,
        prefix: &str,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Result<Writers, Exit> {
        let settings = session.settings;
        let any_key = RangeRequest {
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: prefix_end(prefix.as_bytes()),
            limit: 1,
            ..RangeRequest::default()
        };
        if !session.client.range(&any_key).await?.kvs.is_empty() {
            let text = format!(
                "prefix {} has keys. Delete with 'etcdctl del --prefix {prefix}' first",
                quote(prefix)
            );
            return Err(Exit::new(INPUT, text));
        }
        let mut clients = vec![session.client];
        while clients.len() < count {
            let client = settings.client(&settings.endpoints, "etcd-client")?;
            client.share_login(&clients[0]);
            clients.push(client);
        }
        Ok(Writers {
            settings,
            clients,
            prefix: prefix.to_owned(),
            key_bytes,
            value: vec![0; value_bytes].into(),
            next: Arc::default(),
        })
    }

    /// Writes until `may_write` returns false. It gets each put's sequence number, and can sleep to limit the
    /// throughput.
    async fn write<F: Future<Output = bool> + Send>(
        &self,
        may_write: impl Fn(u64) -> F + Clone + Send + 'static,
    ) -> Report {
        let mut tasks = tokio::task::JoinSet::new();
        for client in &self.clients {
            let (client, prefix, value) = (client.clone(), self.prefix.clone(), self.value.clone());
            let (next, width, may_write) = (self.next.clone(), self.key_bytes, may_write.clone());
            tasks.spawn(async move {
                let mut report = Report::default();
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if !may_write(number).await {
                        return report;
                    }
                    let put = PutRequest {
                        key: format!("{prefix}{number:0width$}").into(),
                        value: value.clone(),
                        ..PutRequest::default()
                    };
                    let started = Instant::now();
                    match client.put(&put).await {
                        Ok(_) => report.latencies.push(started.elapsed().as_secs_f64()),
                        Err(error) => *report.errors.entry(error_text(&error)).or_default() += 1,
                    }
                }
            });
        }
        let mut all = Report::default();
        while let Some(report) = tasks.join_next().await {
            let report = report.unwrap_or_default();
            all.latencies.extend(report.latencies);
            for (error, count) in report.errors {
                *all.errors.entry(error).or_default() += count;
            }
        }
        all
    }

    /// Deletes the test's keys, then compacts with `--auto-compact` and defragments with `--auto-defrag`.
    async fn clean_up(&self, context: &Context) -> Result<(), Exit> {
        let client = self.clients[0].with_timeout(Some(CLEAN_UP_TIMEOUT));
        let written = DeleteRangeRequest {
            key: Bytes::copy_from_slice(self.prefix.as_bytes()),
            range_end: prefix_end(self.prefix.as_bytes()),
            prev_kv: false,
        };
        let revision = client.delete_range(&written).await?.header.map_or(0, |header| header.revision);
        if context.flags.flag("auto-compact") {
            print::out(format!("Compacting with revision {revision}\n").as_bytes());
            let request = CompactionRequest { revision, physical: true };
            client.without_timeout().compact(&request).await?;
            print::out(format!("Compacted with revision {revision}\n").as_bytes());
        }
        if context.flags.flag("auto-defrag") {
            for endpoint in &self.settings.endpoints {
                let name = quote(endpoint);
                print::out(format!("Defragmenting {name}\n").as_bytes());
                let endpoint_client = self.settings.client(std::slice::from_ref(endpoint), "etcd-client")?;
                endpoint_client.share_login(&client);
                endpoint_client
                    .with_timeout(Some(CLEAN_UP_TIMEOUT))
                    .without_timeout()
                    .defragment(&DefragmentRequest {})
                    .await?;
                print::out(format!("Defragmented {name}\n").as_bytes());
            }
        }
        Ok(())
    }
}

/// Prints the failed puts, and returns whether there were any.
fn print_errors(report: &Report) -> bool {
    if !report.errors.is_empty() {
        print::out(b"FAIL: too many errors\n");
    }
    for (error, count) in &report.errors {
        print::out(format!("FAIL: ERROR({error}) -> {count}\n").as_bytes());
    }
    !report.errors.is_empty()
}

pub(crate) const PERF: Run = |context| Box::pin(perf(context));

async fn perf(mut context: Context) -> Result<(), Exit> {
    let workload = workload(&context)?;
    let session = context.connect().await?;
    let writers = Writers::new(session, workload.perf_clients, context.flags.text("prefix"), 256, 1024).await?;
    let started = Instant::now();
    let target_throughput = workload.puts_per_second;
    let progress_task = tokio::spawn(async move {
        let mut progress = Progress::default();
        loop {
            progress.show(|| format!("{} of {} seconds", started.elapsed().as_secs(), PERF_DURATION.as_secs()));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let report = tokio::select! {
        report = writers.write(move |number| async move {
            let due = Duration::from_secs_f64(number as f64 / target_throughput as f64);
            tokio::time::sleep(due.min(PERF_DURATION).saturating_sub(started.elapsed())).await;
            due < PERF_DURATION && started.elapsed() < PERF_DURATION
        }) => report,
        _ = crate::signals::any_of(crate::signals::INTERRUPT_SIGNALS) => {
            writers.clean_up(&context).await?;
            return Err(Exit::silent(ERROR));
        }
    };
    let seconds = started.elapsed().as_secs_f64();
    progress_task.abort();
    let _ = progress_task.await;
    writers.clean_up(&context).await?;
    let mut passed = !print_errors(&report);
    let mut check = |is_ok: bool, pass: String, fail: String| {
        passed &= is_ok;
        print::out((if is_ok { pass } else { fail } + "\n").as_bytes());
    };
    let count = report.latencies.len() as f64;
    let mean = report.latencies.iter().sum::<f64>() / count.max(1.0);
    let deviation = (report.latencies.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count.max(1.0)).sqrt();
    let slowest = report.latencies.iter().copied().fold(0.0, f64::max);
    let throughput = count / seconds;
    let rounded_throughput = throughput as u64 + 1;
    check(
        throughput / target_throughput as f64 > MIN_THROUGHPUT_RATIO,
        format!("PASS: Throughput is {rounded_throughput} writes/s"),
        format!("FAIL: Throughput too low: {rounded_throughput} writes/s"),
    );
    check(
        slowest <= MAX_LATENCY_SECONDS,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    check(
        deviation <= MAX_STDDEV_SECONDS,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    print::out(if passed { b"PASS\n" } else { b"FAIL\n" });
    if passed { Ok(()) } else { Err(Exit::silent(ERROR)) }
}

pub(crate) const DATASCALE: Run = |context| Box::pin(datascale(context));

async fn datascale(mut context: Context) -> Result<(), Exit> {
    let workload = workload(&context)?;
    let session = context.connect().await?;
    let writers = Writers::new(session, workload.datascale_clients, context.flags.text("prefix"), 512, 512).await?;
    let memory = async |when: &str| {
        resident_bytes(&writers.settings).await.map_err(|reason| {
            let text =
                format!("FAIL: Could not read process_resident_memory_bytes {when} the put operations: {reason}\n");
            print::out(text.as_bytes());
            Exit::silent(ERROR)
        })
    };
    let before = memory("before").await?;
    let (puts, clients) = (workload.puts, writers.clients.len());
    print::out(
        format!(
            "Start data scale check for work load [{puts} key-value pairs, 1024 bytes per key-value, {clients} \
                 concurrent clients].\n"
        )
        .as_bytes(),
    );
    let next = writers.next.clone();
    let progress_task = tokio::spawn(async move {
        let mut progress = Progress::default();
        loop {
            progress.show(|| format!("{} of {puts} keys", next.load(Ordering::Relaxed).min(puts)));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    let report = writers.write(move |number| std::future::ready(number < puts)).await;
    progress_task.abort();
    let _ = progress_task.await;
    let after = memory("after").await?;
    writers.clean_up(&context).await?;
    if print_errors(&report) {
        return Err(Exit::silent(ERROR));
    }
    let used = (after - before) / f64::from(1 << 20);
    print::out(format!("PASS: Approximate system memory used : {used:.2} MB.\n").as_bytes());
    Ok(())
}

/// The resident memory of the first endpoint, from its `/metrics`.
async fn resident_bytes(settings: &Settings) -> Result<f64, String> {
    const NAME: &str = "process_resident_memory_bytes ";
    let text = settings.endpoints.first().map_or("", String::as_str);
    let metrics = crate::metrics::fetch(settings, text).await?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(NAME)).ok_or("no such metric")?;
    value.trim().parse().map_err(|_| format!("{value} is not a number"))
}

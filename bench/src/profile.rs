//! The production profile (`tests/production`) at a fixed rate. An operation is an update; CPU includes all other load.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use client::{Client, Options, TlsConnector};
use production::workload::Workload;

use crate::load::{self, Outcome};
use crate::process::Server;
use crate::report::Figures;
use crate::scenario::{MEMBERS, Scale, figures};
use crate::tls;

pub const NAME: &str = "production";
const UPDATES_PER_SECOND: u32 = 300;

pub async fn run(binary: &Path, data: &Path, scale: Scale) -> anyhow::Result<Figures> {
    let server = Server::start_delayed(binary, data, MEMBERS, &[], production::ROUND_TRIP, production::FSYNC)?;
    let tls = TlsConnector::new((**tls::connector().context("no TLS")?.config()).clone(), None);
    let mut clients = Vec::new();
    for endpoint in &server.endpoints {
        let options = Options {
            endpoints: vec![format!("https://{endpoint}").parse()?],
            request_timeout: Some(Duration::from_secs(30)),
            ..Options::default()
        };
        clients.push(Client::with_connector(options, tls.clone()));
    }
    let workload = Workload::start(clients, UPDATES_PER_SECOND).await?;
    let (before, started) = (server.cost()?, Instant::now());
    tokio::time::sleep(scale.length).await;
    let (after, took) = (server.cost()?, started.elapsed());
    let mut report = workload.stop().await?;
    ensure!(report.failures.is_empty(), "requests failed: {:?}", report.failures);
    let mut latency = load::histogram();
    report
        .updates
        .iter()
        .for_each(|took| latency.saturating_record(took.as_nanos() as u64));
    report.pages.sort();
    let outcome = Outcome {
        operations: latency.len(),
        took,
        latency,
    };
    Ok(Figures {
        page: report.pages.get(report.pages.len() / 2).copied(),
        ..figures(&outcome, before, after)
    })
}

//! Fault injection in real clusters. Members run in network namespaces, and are killed, paused, partitioned and slowed
//! while clients record every call. The checkers of `sim` then verify the record. The command line selects each
//! member's binary, so etcd clusters and mixed clusters are tested in the same way.
//!
//! Modules:
//!
//! - Environment: `member`, `cluster` and `endpoints`. The sandbox, network and test CA are in `testkit`.
//! - Clients: `load`, `kv_clients` and `watchers`. They record their results in `recorder` and `history`.
//! - Control: `options`, `fault`, `run` and `report`.
//! - Overlapping faults and procedures, for hours: `endurance`.
//! - Subcommands for other harnesses: `writer`, `dns` and `lab`.

mod cluster;
mod damage;
mod dns;
mod endpoints;
mod endurance;
mod fault;
mod history;
mod kv_clients;
mod lab;
mod load;
mod member;
mod options;
mod recorder;
mod report;
mod run;
mod watchers;
mod writer;

use std::process::ExitCode;

use options::Options;
use testkit::sandbox;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    match arguments
        .next_if(|word| ["writer", "dns", "network", "disk", "endurance"].contains(&word.as_str()))
        .as_deref()
    {
        Some("network") => return block_on(async { lab::network(arguments) }),
        Some("disk") => return block_on(async { lab::disk(arguments) }),
        Some("endurance") => return block_on(endurance::run(arguments)),
        Some("writer") => return block_on(writer::run(arguments)),
        Some(_) => return block_on(async { dns::run(arguments).map(|never| match never {}) }),
        None => {}
    }
    let options = match Options::parse(arguments) {
        Ok(Some(options)) => options,
        Ok(None) => {
            print!("{}\n{}\n{}{}{}", options::HELP, endurance::HELP, writer::HELP, dns::HELP, lab::HELP);
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("faults: {error:#}");
            return ExitCode::from(2);
        }
    };
    block_on(run_faults(&options))
}

fn block_on(future: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(future));
    result.unwrap_or_else(|error| {
        eprintln!("faults: {error:#}");
        ExitCode::FAILURE
    })
}

async fn run_faults(options: &Options) -> anyhow::Result<ExitCode> {
    let Some(dir) = sandbox::work_dir() else {
        return sandbox::run(options.keep.as_deref()).await;
    };
    sandbox::prepare()?;
    let members: Vec<String> = options.members.iter().map(|kind| format!("{kind:?}").to_lowercase()).collect();
    println!(
        "members {}{}; election timeout {:?}, heartbeat {:?}, seed {}",
        members.join(","),
        if options.is_tls { " with mutual TLS" } else { "" },
        options.election,
        options.heartbeat,
        options.seed
    );
    let rows = run::run_all(options, &dir).await?;
    anyhow::ensure!(!rows.is_empty(), "no fault ran: every selected fault was skipped");
    let violations: usize = rows.iter().map(|row| row.violations.len()).sum();
    println!("{} faults run, {violations} violations", rows.len());
    Ok(if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

//! The lab: it runs clusters of real processes through faults, and checks what clients, operators and logs show.
//! `docs/internals/testing.md` explains how to use and extend it.
//!
//! A `scenario` names a topology, schedules, clients, checks and a tier. The `runner` makes a `trial` of each schedule,
//! in a sandbox of its own. A trial starts the `hosts`, injects `faults` under the load of `clients`, and applies the
//! `checks`. `endurance` draws its schedule from a seed instead. `commands` serve other suites.

mod checks;
mod clients;
mod commands;
mod endurance;
mod faults;
mod hosts;
mod options;
mod runner;
mod scenario;
mod trial;

use std::process::ExitCode;

use commands::{dns, writer};
use options::Options;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    run(&arguments).unwrap_or_else(|error| {
        eprintln!("faults: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let rest = arguments.iter().skip(1).cloned();
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    if arguments.is_empty() || arguments.iter().any(|word| ["-h", "-help", "--help"].contains(&word.as_str())) {
        println!(
            "{}\n{}{}\nSteps:\n{}",
            options::HELP,
            writer::HELP,
            dns::HELP,
            faults::catalogue::help()
        );
        return Ok(ExitCode::SUCCESS);
    }
    match arguments[0].as_str() {
        "run" => runner::run(&Options::parse(rest)?),
        "trial" => runtime()?.block_on(trial::run(serde_json::from_str(&rest.collect::<String>())?)),
        "writer" => runtime()?.block_on(writer::run(rest)),
        "dns" => dns::run(rest).map(|never| match never {}),
        other => anyhow::bail!("unknown command {other}; --help lists the commands"),
    }
}

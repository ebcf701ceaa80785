//! Runs seeds: `cargo run --release -p sim -- --seeds 10000 --from 1`.
//!
//! A release build aborts on a panic. Without `--release`, a member's panic is reported like any other failure.

mod arguments;
mod backup_runs;
mod canaries;
mod summary;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use arguments::Arguments;
use sim::cluster::{run, shrink};
use summary::Summary;

/// The current seed, for the panic hook.
static SEED: AtomicU64 = AtomicU64::new(0);

fn main() -> ExitCode {
    let Some(arguments) = Arguments::parse(std::env::args().skip(1)) else {
        eprintln!("{}", arguments::usage());
        return ExitCode::from(2);
    };
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("seed {} FAILED: panic", SEED.load(Ordering::Relaxed));
        default(panic);
    }));
    if arguments.backups {
        return backup_runs::run_seeds(&arguments);
    }
    let mut summary = run_seeds(&arguments);
    if arguments.canaries > 0 {
        summary.canaries = canaries::measure(arguments.canaries, arguments.from, &arguments.settings);
    }
    println!("{summary}");
    if let Some(path) = &arguments.report
        && let Err(error) = std::fs::write(path, summary.to_string())
    {
        eprintln!("{}: {error}", path.display());
        return ExitCode::FAILURE;
    }
    if summary.failed.is_empty() && summary.canaries.iter().all(|canary| canary.is_caught()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_seeds(arguments: &Arguments) -> Summary {
    let started = Instant::now();
    let mut summary = Summary::new(arguments.from);
    for seed in arguments.from..arguments.from + arguments.seeds {
        SEED.store(seed, Ordering::Relaxed);
        match run(seed, &arguments.settings) {
            Ok(report) => {
                if arguments.verbose {
                    println!("seed {seed}: {report:x?}");
                }
                summary.add(&report);
            }
            Err(failure) => {
                let reason = failure.what.clone();
                let (settings, failure) = if arguments.shrinks {
                    shrink(seed, &arguments.settings, failure)
                } else {
                    (arguments.settings.clone(), failure)
                };
                let command = arguments::replay_command(failure.options.seed, &settings);
                println!("{failure}\nto replay it: {command}");
                summary.failed.push((seed, reason, command));
            }
        }
        summary.seeds += 1;
        summary.elapsed = started.elapsed();
        if summary.seeds.is_multiple_of(200) {
            println!("{}", summary.progress());
        }
        if !summary.failed.is_empty() && !arguments.keeps_going {
            break;
        }
    }
    summary
}

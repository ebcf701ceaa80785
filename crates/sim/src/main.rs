//! Runs seeds: `cargo run --release -p sim -- --seeds 10000 --from 1`.
//!
//! A release build aborts on a panic. Without `--release`, a member's panic is reported like any other failure.

mod arguments;
mod backup_runs;
mod canaries;
mod page;

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use arguments::Arguments;
use page::Page;
use sim::cluster::{run, shrink};

/// The current seed, for the panic hook.
static SEED: AtomicU64 = AtomicU64::new(0);

fn main() -> ExitCode {
    let Some(arguments) = Arguments::read() else {
        eprintln!("{}", arguments::usage());
        return ExitCode::from(2);
    };
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("seed {} FAILED: a panic", SEED.load(Ordering::Relaxed));
        default(panic);
    }));
    if arguments.backups {
        return backup_runs::play(&arguments);
    }
    let mut page = play(&arguments);
    if arguments.canaries > 0 {
        page.canaries = canaries::hunt(arguments.canaries, arguments.from, &arguments.settings);
    }
    println!("{page}");
    if let Some(path) = &arguments.report
        && let Err(error) = std::fs::write(path, page.to_string())
    {
        eprintln!("{}: {error}", path.display());
        return ExitCode::FAILURE;
    }
    if page.failed.is_empty() && page.canaries.iter().all(|canary| canary.is_caught()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn play(arguments: &Arguments) -> Page {
    let begun = Instant::now();
    let mut page = Page::new(arguments.from);
    for seed in arguments.from..arguments.from + arguments.seeds {
        SEED.store(seed, Ordering::Relaxed);
        match run(seed, &arguments.settings) {
            Ok(report) => {
                if arguments.verbose {
                    println!("seed {seed}: {report:x?}");
                }
                page.add(&report);
            }
            Err(failure) => {
                let what = failure.what.clone();
                let (settings, failure) = if arguments.shrinks {
                    shrink(seed, &arguments.settings, failure)
                } else {
                    (arguments.settings.clone(), failure)
                };
                let command = arguments::command(failure.options.seed, &settings);
                println!("{failure}\nto play it again: {command}");
                page.failed.push((seed, what, command));
            }
        }
        page.seeds += 1;
        page.took = begun.elapsed();
        if page.seeds.is_multiple_of(200) {
            println!("{}", page.progress());
        }
        if !page.failed.is_empty() && !arguments.keeps_going {
            break;
        }
    }
    page
}

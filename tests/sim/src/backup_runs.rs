//! `sim --backups`: runs seeds of the backup simulation, and looks for its injected bugs.

use std::process::ExitCode;
use std::sync::atomic::Ordering;

use sim::backups::{Bug, Counts, run};

use crate::SEED;
use crate::arguments::Arguments;

pub(crate) fn run_seeds(arguments: &Arguments) -> ExitCode {
    let (mut counts, mut passed, mut failed) = (Counts::new(), 0, 0);
    for seed in arguments.from..arguments.from + arguments.seeds {
        SEED.store(seed, Ordering::Relaxed);
        match run(seed, None, arguments.verbose) {
            Ok(run_counts) => {
                run_counts
                    .into_iter()
                    .for_each(|(what, count)| *counts.entry(what).or_default() += count);
                passed += 1;
            }
            Err(violation) => {
                println!("seed {seed} FAILED {violation}");
                println!("to replay it: cargo run --bin sim -- --backups --from {seed} --seeds 1 --verbose");
                failed += 1;
            }
        }
        if failed > 0 && !arguments.keeps_going {
            break;
        }
    }
    counts.iter().for_each(|(what, count)| println!("{count:10} {what}"));
    for (bug, name, invariant) in Bug::ALL.into_iter().filter(|_| arguments.canaries > 0) {
        let seeds = (arguments.from..).take(arguments.canaries);
        let caught = seeds.filter(|seed| run(*seed, Some(bug), false).is_err()).count();
        println!(
            "injected bug {name} (invariant {invariant}): caught in {caught} of {} runs",
            arguments.canaries
        );
        failed += u64::from(caught == 0);
    }
    println!("backups: {passed} passed, {failed} failed");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

//! Randomized simulation of Raft clusters with message loss, duplication, delay and reordering, crashes that lose
//! unwritten state, snapshots and membership changes. Safety is checked at every step, and liveness after the faults
//! stop.
//!
//! A failure prints its seed. `RAFT_MODEL_SEED=n` runs only that seed, and `RAFT_MODEL_RUNS=n` sets the number of runs.

mod node;
mod world;

use world::{Options, World};

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn safety_and_liveness_hold_under_random_faults() {
    let seeds = match env_number("RAFT_MODEL_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..env_number("RAFT_MODEL_RUNS").unwrap_or(80),
    };
    let mut totals = world::Counts::default();
    for seed in seeds.clone() {
        let options = Options::derive(seed);
        let description = format!("seed {seed}: {options:?}");
        let result = std::panic::catch_unwind(|| {
            let mut world = World::new(options);
            for _ in 0..3000 {
                world.random_step();
            }
            world.recover();
            world.counts
        });
        match result {
            Ok(counts) => totals += counts,
            Err(panic) => {
                println!("{description}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    if seeds.end - seeds.start >= 80 {
        // Guard against runs that pass because nothing happened.
        assert!(totals.all_happened(), "{totals:?}");
    }
}

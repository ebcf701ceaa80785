//! Randomized simulation of Raft clusters with message loss, duplication, delay and reordering, crashes that lose
//! unwritten state, snapshots and membership changes. Safety is checked at every step, and liveness after the faults
//! stop.
//!
//! A failure prints its seed. `RAFT_MODEL_SEED=n` runs only that seed, and `RAFT_MODEL_RUNS=n` sets the number of runs.

mod node;
mod world;

use world::{Options, World};

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn promises_hold_under_bad_luck() {
    let seeds = match number("RAFT_MODEL_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("RAFT_MODEL_RUNS").unwrap_or(80),
    };
    let mut done = world::Counts::default();
    for seed in seeds.clone() {
        let options = Options::derive(seed);
        let told = format!("seed {seed}: {options:?}");
        let result = std::panic::catch_unwind(|| {
            let mut world = World::new(options);
            for _ in 0..3000 {
                world.mishap();
            }
            world.recover();
            world.counts
        });
        match result {
            Ok(counts) => done += counts,
            Err(panic) => {
                println!("{told}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    if seeds.end - seeds.start >= 80 {
        // Guard against runs that pass because nothing happened.
        assert!(done.all_happened(), "{done:?}");
    }
}

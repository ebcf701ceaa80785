//! Simulated recoveries whose old members return.

use std::collections::BTreeSet;

fn run(seeds: std::ops::Range<u64>) -> BTreeSet<&'static str> {
    let run = |seed| sim::cluster::succession::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
    seeds.flat_map(run).collect()
}

#[test]
fn one_cluster_serves_after_each_method_of_recovery() {
    run(0..10);
}

#[test]
#[ignore = "long"]
fn one_cluster_serves_after_many_recoveries() {
    let reached = run(10..130);
    for path in [
        "two clusters served during a partition",
        "a first start was refused, and overridden",
        "a successor grew",
        "a successor was recovered again",
        "an old member stayed down",
        "a recovery was undone",
        "the old cluster outlived a recovery that does not succeed it",
    ] {
        assert!(reached.contains(path), "{path}");
    }
}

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
        "one of two forced survivors served",
        "a successor grew",
        "a successor was recovered again",
        "an old member stayed down",
        "a recovery was undone",
        "the old cluster outlived a recovery that does not succeed it",
        // Every refusal of the decision, and the waits of a member without data.
        "--force-new-cluster: the cluster still has a leader",
        "restored, but the cluster still has a leader",
        "an earlier start found",
        "cannot check that its old cluster is down",
        "etcdutl was interrupted",
        "failed to get raft cluster member(s)",
        "no quorum confirms that this member has never run",
        "could not retrieve cluster information",
        "has already been bootstrapped",
        "--shadow needs a learner",
        "these members may have data",
        "has no data, and its cluster exists",
        "--initial-cluster-state is existing",
        "To give up joining it",
    ] {
        assert!(reached.contains(path), "{path}");
    }
}

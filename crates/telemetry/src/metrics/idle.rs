//! Names of etcd's metrics that never move here, each with the reason. All others are true; a test of the whole process
//! drives each.

/// What never moves, by reason. Those served stay at zero (or at the one value that says "no limit"), so that
/// dashboards made for Go etcd find their names.
pub const IDLE: &[(&str, &[&str])] = &[
    (
        "there is no garbage collector, and so neither its goal nor its pauses nor memory of its own",
        &[
            "go_gc_duration_seconds",
            "go_gc_gogc_percent",
            "go_gc_gomemlimit_bytes",
            "go_memstats_buck_hash_sys_bytes",
            "go_memstats_gc_sys_bytes",
            "go_memstats_last_gc_time_seconds",
            "go_memstats_mcache_inuse_bytes",
            "go_memstats_mcache_sys_bytes",
            "go_memstats_mspan_inuse_bytes",
            "go_memstats_mspan_sys_bytes",
            "go_memstats_next_gc_bytes",
            "go_memstats_other_sys_bytes",
        ],
    ),
    (
        "single allocations are not counted: that would cost each of them; what the process holds is in the other \
         go_memstats_*",
        &[
            "go_memstats_alloc_bytes_total",
            "go_memstats_frees_total",
            "go_memstats_heap_idle_bytes",
            "go_memstats_heap_objects",
            "go_memstats_heap_released_bytes",
            "go_memstats_mallocs_total",
        ],
    ),
    (
        "there is no v2 store; those with labels are not served, as in a Go etcd whose v2 store is not used",
        &[
            "etcd_debugging_store_expires_total",
            "etcd_debugging_store_reads_failed_total",
            "etcd_debugging_store_reads_total",
            "etcd_debugging_store_watch_requests_total",
            "etcd_debugging_store_watchers",
            "etcd_debugging_store_writes_failed_total",
            "etcd_debugging_store_writes_total",
        ],
    ),
    (
        "a member is no proxy; Go etcd serves them at zero too",
        &[
            "etcd_grpc_proxy_cache_hits_total",
            "etcd_grpc_proxy_cache_keys_total",
            "etcd_grpc_proxy_cache_misses_total",
            "etcd_grpc_proxy_events_coalescing_total",
            "etcd_grpc_proxy_watchers_coalescing_total",
        ],
    ),
];

/// Whether a metric never moves.
pub fn is_idle(name: &str) -> bool {
    IDLE.iter().any(|(_, names)| names.contains(&name))
}

//! etcd's metrics that never change in a Quorate member, with the reasons. All others are live, and a process test
//! exercises each of them.

/// Constant metrics, grouped by reason. Those that are exported stay at zero, or at the value for "no limit", so that
/// etcd dashboards find them.
pub const IDLE: &[(&str, &[&str])] = &[
    (
        "Quorate has no garbage collector",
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
        "allocations are not counted, because that would slow each one; the other go_memstats_* metrics report memory \
         use",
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
        "Quorate has no v2 store; metrics with labels are not exported, as in an etcd whose v2 store is unused",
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
        "only the gRPC proxy updates these; a member exports zero, as in etcd",
        &[
            "etcd_grpc_proxy_cache_hits_total",
            "etcd_grpc_proxy_cache_keys_total",
            "etcd_grpc_proxy_cache_misses_total",
            "etcd_grpc_proxy_events_coalescing_total",
            "etcd_grpc_proxy_watchers_coalescing_total",
        ],
    ),
];

/// Whether a metric is listed in [`IDLE`].
pub fn is_idle(name: &str) -> bool {
    IDLE.iter().any(|(_, names)| names.contains(&name))
}

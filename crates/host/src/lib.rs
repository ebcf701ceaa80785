//! The process and its host: systemd notification, resource limits, sizing, and failpoints in test builds.

mod oom;
mod process;
mod sizing;
mod threads;
mod throttling;

pub use compat::signals;
pub use oom::oom_kills;
pub use process::{
    FILES_FOR_METRICS, FILES_FOR_PEERS, arm_failpoints, connection_limit, extend_start_timeout, failpoint,
    notify_ready, raise_file_limit,
};
pub use sizing::{
    RESERVED_FILES, available_memory, file_limit, lease_connections, memory_budget, memory_limit, processors,
    reserved_files, workers,
};
pub use threads::{AbortOnPanic, ThreadGroup, spawn_thread};
pub use throttling::throttled_time;
pub use world::cold::mark_event_loop;
pub use world::survive_read_errors;

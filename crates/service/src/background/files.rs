//! Warns when the process is about to run out of file descriptors.

use std::time::Duration;

use host::file_limit;
use telemetry::log::{self, field};

/// Checks now and every ten minutes, as etcd does.
pub(crate) async fn warn_of_open_files() {
    const INTERVAL: Duration = Duration::from_secs(600);
    loop {
        let limit = file_limit();
        // Without /proc the count is 0, so there is no warning.
        let used = std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64);
        if used >= limit / 5 * 4 {
            log::warn("80% of file descriptors are used", &[field("used", used), field("limit", limit)]);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

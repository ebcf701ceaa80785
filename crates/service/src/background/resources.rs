//! Samples what a member can run out of, for the metrics. A file system can hang, so no scrape asks one.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use config::Config;
use member::Progress;
use telemetry::metrics::Metrics;
use tokio::task::spawn_blocking;

const INTERVAL: Duration = Duration::from_secs(5);
/// Five minutes of samples.
const HALF_PERIOD: usize = 60;

/// The free space at each sample of the last ten minutes.
#[derive(Default)]
struct Trend(VecDeque<i64>);

impl Trend {
    /// Returns the bytes lost per second. Both halves of the period must show a loss, so one large file is no trend.
    fn add(&mut self, available: i64) -> i64 {
        self.0.push_back(available);
        if self.0.len() <= 2 * HALF_PERIOD {
            return 0;
        }
        let (first, middle) = (self.0[0], self.0[HALF_PERIOD]);
        self.0.pop_front();
        (first - middle).min(middle - available).max(0) / (HALF_PERIOD as i64 * INTERVAL.as_secs() as i64)
    }
}

pub(crate) fn start(metrics: &Arc<Metrics>, progress: &Arc<Progress>, config: &Config) {
    metrics.memory_oom_kills.set(host::oom_kills() as i64);
    tokio::spawn(sample_disk(metrics.clone(), progress.clone(), "data", config.snap_dir()));
    tokio::spawn(sample_disk(metrics.clone(), progress.clone(), "wal", config.wal_dir_path()));
}

async fn sample_disk(metrics: Arc<Metrics>, progress: Arc<Progress>, name: &'static str, path: PathBuf) {
    let mut trend = Trend::default();
    loop {
        let path = path.clone();
        let stat = spawn_blocking(move || rustix::fs::statvfs(path)).await.ok().and_then(Result::ok);
        if name == "wal" {
            let (free, blocks, size) = stat.as_ref().map_or((0, 0, 0), |it| (it.f_bavail, it.f_blocks, it.f_frsize));
            progress.wal.note_disk(free.saturating_mul(size), blocks.saturating_mul(size));
        }
        if let Some(stat) = stat {
            let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(stat.f_frsize)).unwrap_or(i64::MAX);
            metrics.disk_available_bytes.with(&[name]).set(bytes(stat.f_bavail));
            metrics.disk_size_bytes.with(&[name]).set(bytes(stat.f_blocks));
            metrics
                .disk_fill_bytes_per_second
                .with(&[name])
                .set(trend.add(bytes(stat.f_bavail)));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_loss_of_space_is_a_trend() {
        let rate = |available: fn(i64) -> i64| {
            let mut trend = Trend::default();
            (0..150).map(|sample| trend.add(available(sample))).max()
        };
        assert_eq!(rate(|sample| 1_000_000 - 500 * sample), Some(100));
        assert_eq!(rate(|sample| if sample < 100 { 1_000_000 } else { 1000 }), Some(0));
        assert_eq!(rate(|sample| 500 * sample), Some(0));
    }
}

//! The scrubber's thread: steps `member::maintenance::scrub` at a limited rate, and quarantines the member on damage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use member::maintenance::scrub::{Progress, Scrub};

use super::Settings;
use crate::node::Node;
use crate::queues::spawn;

/// With a step of 1 MB, the scrubber reads at most 20 MB/s.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// On a slow or busy host, it pauses this many times as long as a step took.
const PAUSE_FACTOR: u32 = 9;

/// `interval` is the pause before each pass. The thread exits when the sender is dropped.
pub(crate) fn start(node: Arc<Node>, settings: &Settings, interval: Duration) -> Sender<()> {
    let (running, stopped) = bounded(0);
    let mut scrub = Scrub::new(&settings.disk, &settings.snap_dir, &settings.wal_dir);
    spawn("scrub", move || {
        let mut pause = interval;
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let started = Instant::now();
            pause = match scrub.step(node.state()) {
                Progress::More => MIN_PAUSE.max(PAUSE_FACTOR * started.elapsed()),
                Progress::Clean => {
                    node.metrics().scrubs_total.inc();
                    interval
                }
                Progress::Unreadable(reason) => {
                    telemetry::log::warn("failed to verify the stored data", &[telemetry::log::error_field(&reason)]);
                    interval
                }
                Progress::Damaged(found) => {
                    node.quarantine(found);
                    interval
                }
            };
        }
    });
    running
}

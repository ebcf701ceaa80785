//! The recorder's thread: closes its intervals, and measures how late the kernel wakes a thread.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use recorder::{INTERVAL, Stage};

use crate::node::Node;
use crate::queues::spawn;

/// Not a divisor of a cgroup's 100 ms period, so that the thread wakes in every phase of that period.
const SLEEP: Duration = Duration::from_millis(70);

/// The thread exits when the sender is dropped.
pub(super) fn start(node: Arc<Node>) -> Sender<()> {
    let (running, stopped) = bounded(0);
    spawn("record", move || {
        let mut interval_began = node.now();
        loop {
            let due = node.now() + SLEEP;
            if stopped.recv_timeout(SLEEP) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            let now = node.now();
            node.progress().note_scheduling_delay(now.saturating_sub(due));
            node.recorder().stages.observe(Stage::Scheduling, now.saturating_sub(due));
            if now >= interval_began + INTERVAL {
                interval_began = now;
                node.recorder().close_interval(now, node.gauges());
                node.recorder().cluster.retain(|id| node.cluster().member(id).is_some());
            }
        }
    });
    running
}

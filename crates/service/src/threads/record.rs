//! The recorder's thread: closes its intervals, notes alarms, and measures how late the kernel wakes a thread.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use recorder::{EventKind, INTERVAL, Stage};

use crate::node::Node;
use crate::queues::spawn;

/// Not a divisor of a cgroup's 100 ms period, so that the thread wakes in every phase of that period.
const SLEEP: Duration = Duration::from_millis(70);

/// The thread exits when the sender is dropped.
pub(super) fn start(node: Arc<Node>) -> Sender<()> {
    let (running, stopped) = bounded(0);
    spawn("record", move || {
        let (mut interval_began, mut noted_alarms) = (node.now(), [false; 2]);
        loop {
            let due = node.now() + SLEEP;
            if stopped.recv_timeout(SLEEP) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            let now = node.now();
            node.progress().condition.note_scheduling_delay(now.saturating_sub(due));
            node.recorder().stages.observe(Stage::Scheduling, now.saturating_sub(due));
            let alarms = [("NOSPACE", node.alarms().no_space()), ("CORRUPT", node.alarms().corrupt())];
            for ((name, is_active), noted) in alarms.into_iter().zip(&mut noted_alarms) {
                if std::mem::replace(noted, is_active) != is_active {
                    node.record_event(if is_active { EventKind::Alarm } else { EventKind::AlarmCleared }, name);
                }
            }
            if now >= interval_began + INTERVAL {
                interval_began = now;
                node.recorder().close_interval(now, node.gauges());
                node.recorder().cluster.retain(|id| node.cluster().member(id).is_some());
            }
        }
    });
    running
}

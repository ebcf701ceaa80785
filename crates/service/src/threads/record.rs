//! The recorder's thread: closes its intervals, notes alarms, and measures how late the kernel wakes a thread.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use recorder::{EventKind, INTERVAL, Stage};

use crate::node::{Diagnostics, Local};
use crate::queues::spawn;

/// Not a divisor of a cgroup's 100 ms period, so that the thread wakes in every phase of that period.
const SLEEP: Duration = Duration::from_millis(70);

/// The thread exits when the sender is dropped.
pub(super) fn start(local: Arc<Local>, diagnostics: Arc<Diagnostics>) -> Sender<()> {
    let (running, stopped) = bounded(0);
    spawn("record", move || {
        let (mut interval_began, mut noted_alarms) = (local.now(), [false; 2]);
        loop {
            let due = local.now() + SLEEP;
            if stopped.recv_timeout(SLEEP) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            let now = local.now();
            local.progress.condition.note_scheduling_delay(now.saturating_sub(due));
            local.recorder.stages.observe(Stage::Scheduling, now.saturating_sub(due));
            let alarms = [("NOSPACE", local.alarms.no_space()), ("CORRUPT", local.alarms.corrupt())];
            for ((name, is_active), noted) in alarms.into_iter().zip(&mut noted_alarms) {
                if std::mem::replace(noted, is_active) != is_active {
                    local.record_event(if is_active { EventKind::Alarm } else { EventKind::AlarmCleared }, name);
                }
            }
            if now >= interval_began + INTERVAL {
                interval_began = now;
                local.recorder.close_interval(now, diagnostics.gauges());
                local.recorder.cluster.retain(|id| local.cluster.member(id).is_some());
            }
        }
    });
    running
}

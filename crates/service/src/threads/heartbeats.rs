//! Detects late heartbeats on the leader. They are the first sign of an overloaded host, and elections often follow.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use api::MemberId;
use api::pb::raftpb::{Message, MessageType};
use telemetry::log::{self, field};
use telemetry::metrics::Metrics;

/// The time of the last heartbeat to each member.
pub(super) struct Heartbeats {
    interval: Duration,
    last_sent: HashMap<u64, Instant>,
}

impl Heartbeats {
    pub(super) fn new(interval: Duration) -> Heartbeats {
        Heartbeats {
            interval,
            last_sent: HashMap::new(),
        }
    }

    /// Forgets all times after a leader change, so that the gap between two terms does not count as lateness.
    pub(super) fn reset(&mut self) {
        self.last_sent.clear();
    }

    /// Counts and logs the late heartbeats among outgoing messages.
    pub(super) fn observe(&mut self, messages: &[Message], metrics: &Metrics) {
        // One with an index only announces a sync, and resets no election timer.
        let heartbeats = messages
            .iter()
            .filter(|message| message.r#type == Some(MessageType::MsgHeartbeat as i32) && message.index() == 0);
        for to in heartbeats.map(|message| message.to.unwrap_or(0)) {
            let Some(late) = self.record_sent(to, Instant::now()) else {
                continue;
            };
            metrics.server_heartbeat_send_failures_total.inc();
            log::warn(
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow \
                 disk",
                &[
                    field("to", MemberId(to).to_string()),
                    field("heartbeat-interval", self.interval),
                    field("expected-duration", self.limit()),
                    field("exceeded-duration", late),
                ],
            );
        }
    }

    fn limit(&self) -> Duration {
        2 * self.interval
    }

    /// Records a heartbeat. Returns the time by which it exceeds the limit, if it does.
    fn record_sent(&mut self, to: u64, now: Instant) -> Option<Duration> {
        let before = self.last_sent.insert(to, now)?;
        (now - before).checked_sub(self.limit()).filter(|late| !late.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_is_tracked_per_member() {
        let ms = Duration::from_millis;
        let mut heartbeats = Heartbeats::new(ms(100));
        let start = Instant::now();
        assert_eq!(heartbeats.record_sent(1, start), None);
        assert_eq!(heartbeats.record_sent(2, start), None);
        assert_eq!(heartbeats.record_sent(1, start + ms(200)), None);
        assert_eq!(heartbeats.record_sent(2, start + ms(250)), Some(ms(50)));
        heartbeats.reset();
        assert_eq!(
            heartbeats.record_sent(1, start + ms(900)),
            None,
            "the first heartbeat after a leader change"
        );
    }
}

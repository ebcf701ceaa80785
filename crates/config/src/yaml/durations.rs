//! Durations with a unit, such as `1h`. etcd's configuration file has only numbers.

use compat::duration::GoDuration;
use compat::yaml::{Node, Value};

const MILLISECOND: GoDuration = GoDuration::from_millis(1);
const SECOND: GoDuration = GoDuration::from_millis(1_000);

/// Parses a string such as `90s` or `7d`. For any other value, the caller follows etcd's rules and reports its errors.
pub(super) fn with_unit(node: &Node) -> Option<GoDuration> {
    match &node.value {
        Value::Text(text) => GoDuration::parse_with_days(text).ok(),
        _ => None,
    }
}

/// A string such as `1hr`, which starts like a duration but is not one.
pub(super) fn mistyped(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Text(text) if text.starts_with(|c: char| c.is_ascii_digit()) && with_unit(node).is_none() => Some(text),
        _ => None,
    }
}

/// The unit of a duration whose flag takes a plain number.
pub(super) fn unit_of(key: &str) -> Option<GoDuration> {
    match key {
        "election-timeout" | "heartbeat-interval" => Some(MILLISECOND),
        "auth-token-ttl" => Some(SECOND),
        _ => None,
    }
}

/// Converts `duration` to a number of `unit`, unless it is negative or would have to be rounded.
pub(super) fn count(duration: GoDuration, unit: GoDuration) -> Option<u64> {
    if duration.nanos() % unit.nanos() != 0 {
        return None;
    }
    u64::try_from(duration.nanos() / unit.nanos()).ok()
}

/// Whether a number that was read as nanoseconds was probably meant as seconds or milliseconds.
pub(super) fn is_implausibly_short(key: &str, duration: GoDuration) -> bool {
    // A few milliseconds are normal for some keys, such as `backend-batch-interval`. Scrubs are hours apart.
    let minimum = if key == "scrub-interval" { SECOND } else { MILLISECOND };
    duration.nanos() > 0 && duration < minimum
}

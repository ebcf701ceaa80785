//! The timestamp format of etcd's log lines: `2006-01-02T15:04:05.000000Z0700`.

use std::fmt::Write;
use std::time::SystemTime;

use jiff::Timestamp;
use jiff::tz::Offset;

/// Appends `time` in the zone that is `offset_seconds` east of UTC.
pub fn timestamp(time: SystemTime, offset_seconds: i32, out: &mut String) {
    // A time outside jiff's range is shown as its maximum.
    let time = Timestamp::try_from(time).unwrap_or(Timestamp::MAX);
    let at = Offset::from_seconds(offset_seconds).unwrap_or(Offset::UTC).to_datetime(time);
    let _ = write!(
        out,
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:06}",
        at.year(),
        at.month(),
        at.day(),
        at.hour(),
        at.minute(),
        at.second(),
        at.subsec_nanosecond() / 1000
    );
    if offset_seconds == 0 {
        out.push('Z');
    } else {
        let minutes = offset_seconds.abs() / 60;
        let _ = write!(
            out,
            "{}{:02}{:02}",
            if offset_seconds < 0 { '-' } else { '+' },
            minutes / 60,
            minutes % 60
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    fn formatted(micros: u64, offset: i32) -> String {
        let mut out = String::new();
        timestamp(UNIX_EPOCH + Duration::from_micros(micros), offset, &mut out);
        out
    }

    #[test]
    fn prints_as_zap() {
        assert_eq!(formatted(0, 0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(formatted(951_782_399_000_001, 0), "2000-02-28T23:59:59.000001Z");
        assert_eq!(formatted(951_782_400_000_000, 0), "2000-02-29T00:00:00.000000Z");
        assert_eq!(formatted(1_795_438_631_854_126, 3600), "2026-11-23T13:57:11.854126+0100");
        assert_eq!(formatted(1_795_438_631_854_126, -12_600), "2026-11-23T09:27:11.854126-0330");
        let mut early = String::new();
        timestamp(UNIX_EPOCH - Duration::from_millis(500), 0, &mut early);
        assert_eq!(early, "1969-12-31T23:59:59.500000Z");
    }
}

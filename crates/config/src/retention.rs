//! `--auto-compaction-retention`: how much history automatic compaction keeps.

use std::time::Duration;

use compat::duration::GoDuration;
use compat::strconv;

/// The combination of `--auto-compaction-mode` and `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Automatic compaction is disabled.
    All,
    Time(Duration),
    Revisions(i64),
}

impl Retention {
    /// An integer is a number of hours or revisions, and anything else is a duration. As in etcd, a duration in
    /// revision mode means as many revisions as it has nanoseconds.
    ///
    /// # Errors
    /// The value is malformed, negative or too large.
    pub(crate) fn parse(mode: &str, text: &str) -> Result<Retention, String> {
        let text = if text.is_empty() { "0" } else { text };
        let by_revision = mode == "revision";
        let count = strconv::parse_int(text, 10, 64).ok().filter(|count| *count >= 0);
        let nanos = match count {
            Some(count) if by_revision => count,
            Some(hours) => hours.checked_mul(3_600_000_000_000).ok_or("the number of hours is too large")?,
            None => GoDuration::parse(text).map_err(|error| error.to_string())?.nanos(),
        };
        match u64::try_from(nanos) {
            Ok(0) => Ok(Retention::All),
            Ok(_) if by_revision => Ok(Retention::Revisions(nanos)),
            Ok(nanos) => Ok(Retention::Time(Duration::from_nanos(nanos))),
            Err(_) => Err(format!("{text} is negative")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_durations_and_revisions() {
        let hours = |count: u64| Ok(Retention::Time(Duration::from_secs(3600 * count)));
        assert_eq!(Retention::parse("periodic", ""), Ok(Retention::All));
        assert_eq!(Retention::parse("periodic", "0"), Ok(Retention::All));
        assert_eq!(Retention::parse("revision", "0s"), Ok(Retention::All));
        assert_eq!(Retention::parse("periodic", "10"), hours(10));
        assert_eq!(Retention::parse("periodic", "2h"), hours(2));
        assert_eq!(Retention::parse("revision", "1000"), Ok(Retention::Revisions(1000)));
        for text in ["x", "-1", "-1h", "9999999999999999"] {
            assert!(Retention::parse("periodic", text).is_err(), "{text}");
        }
    }
}

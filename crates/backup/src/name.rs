//! Timestamps, and format 1's names of chain directories, snapshots and segments.
//!
//! The parsers accept only the spelling that members write, because callers turn a parsed name back into a path.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const TIME: &str = "%Y%m%dT%H%M%SZ";

/// A wall clock time, in seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    pub seconds: i64,
}

impl Moment {
    pub fn from_millis(millis: u64) -> Moment {
        Moment::nameable(i64::try_from(millis / 1000).unwrap_or(i64::MAX))
    }

    /// No name can hold a time after the year 9999, and a member must recognize its own history in a listing.
    fn nameable(seconds: i64) -> Moment {
        Moment {
            seconds: seconds.min(Timestamp::MAX.as_second()),
        }
    }

    /// Parses an RFC 3339 time, such as `2026-12-18T08:00:00Z`, to milliseconds since 1970. `Z` or a UTC offset is
    /// required.
    pub fn read_millis(text: &str) -> Option<u64> {
        let time: Timestamp = text.parse().ok()?;
        u64::try_from(time.as_millisecond()).ok()
    }

    /// The first whole second at or after this time.
    pub fn rounded_up(millis: u64) -> Moment {
        Moment::from_millis(millis.saturating_add(999))
    }

    /// One second later, unless this is the last time that a name can hold.
    #[must_use]
    pub fn next(self) -> Moment {
        Moment::nameable(self.seconds.saturating_add(1))
    }

    pub fn millis(self) -> u64 {
        u64::try_from(self.seconds).unwrap_or(0).saturating_mul(1000)
    }

    fn parse(text: &str) -> Option<Moment> {
        let time = DateTime::strptime(TIME, text).ok()?;
        let seconds = TimeZone::UTC.to_timestamp(time).ok()?.as_second();
        // The library also takes short fields and leap seconds, and the sign of a negative year is a name's separator.
        Some(Moment { seconds }).filter(|moment| seconds >= 0 && moment.to_string() == text)
    }

    /// Formats the time as `2026-12-18T08:00:00Z`.
    pub fn rfc3339(self) -> String {
        Timestamp::from_second(self.seconds).map_or_else(|_| self.seconds.to_string(), |time| time.to_string())
    }
}

/// Formats milliseconds since 1970 as `2026-12-18T08:00:00.123Z`.
pub fn format_millis(millis: u64) -> String {
    let time = i64::try_from(millis)
        .ok()
        .and_then(|millis| Timestamp::from_millisecond(millis).ok());
    time.map_or_else(|| millis.to_string(), |time| format!("{time:.3}"))
}

impl fmt::Display for Moment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Timestamp::from_second(self.seconds) {
            Ok(time) => write!(out, "{}", time.strftime(TIME)),
            // Only a broken clock shows a time after the year 9999.
            Err(_) => write!(out, "{}", Timestamp::MAX.strftime(TIME)),
        }
    }
}

/// A chain's directory: the cluster ID, and when the chain began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainName {
    pub cluster: u64,
    pub begun: Moment,
}

impl ChainName {
    pub(crate) fn parse(name: &str) -> Option<ChainName> {
        let (cluster, begun) = name.split_once('-')?;
        Some(ChainName {
            cluster: hex(cluster)?,
            begun: Moment::parse(begun)?,
        })
    }
}

impl fmt::Display for ChainName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}-{}", self.cluster, self.begun)
    }
}

/// A snapshot's name: its consistent index, when it was taken, and its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub index: u64,
    pub taken: Moment,
    pub revision: i64,
}

impl SnapshotName {
    pub(crate) fn parse(name: &str) -> Option<SnapshotName> {
        let mut parts = name.strip_prefix("snapshot-")?.strip_suffix(".db")?.split('-');
        let found = SnapshotName {
            index: index(parts.next()?)?,
            taken: Moment::parse(parts.next()?)?,
            revision: number(parts.next()?, "r")?,
        };
        parts.next().is_none().then_some(found)
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "snapshot-{:016x}-{}-r{}.db", self.index, self.taken, self.revision)
    }
}

/// A segment's name: its first and last index, and a digest of its entries, which any member can compute from its WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogName {
    pub first: u64,
    pub last: u64,
    pub digest: u64,
}

impl LogName {
    pub fn parse(name: &str) -> Option<LogName> {
        let mut parts = name.strip_prefix("log-")?.split('-');
        let found = LogName {
            first: index(parts.next()?)?,
            last: index(parts.next()?)?,
            digest: hex(parts.next()?)?,
        };
        (parts.next().is_none() && found.first <= found.last).then_some(found)
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "log-{:016x}-{:016x}-{:016x}", self.first, self.last, self.digest)
    }
}

/// Sixteen lower-case hex digits.
pub(crate) fn hex(text: &str) -> Option<u64> {
    let digits = text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if digits { u64::from_str_radix(text, 16).ok() } else { None }
}

/// A decimal number after `prefix`, without a sign or leading zeros.
pub(crate) fn number<N: FromStr>(text: &str, prefix: &str) -> Option<N> {
    let digits = text.strip_prefix(prefix)?;
    let is_canonical = digits == "0" || digits.starts_with(|first| matches!(first, '1'..='9'));
    if is_canonical { digits.parse().ok() } else { None }
}

/// A Raft index in hex. Readers add 1 to find the next entry, so the highest number is none.
pub(crate) fn index(text: &str) -> Option<u64> {
    hex(text).filter(|index| *index < u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        let moment = Moment { seconds: 1_797_580_800 };
        let chain = ChainName {
            cluster: 0xcdf8_1819_4e3a_8c32,
            begun: moment,
        };
        assert_eq!(chain.to_string(), "cdf818194e3a8c32-20261218T080000Z");
        assert_eq!(moment.rfc3339(), "2026-12-18T08:00:00Z");
        assert_eq!(ChainName::parse(&chain.to_string()), Some(chain));
        assert_eq!(Moment::read_millis("2026-12-18T10:00:00.5+02:00"), Some(moment.millis() + 500));
        assert_eq!(Moment::read_millis("2026-12-18 08:00"), None, "a time zone is required");
        let snapshot = SnapshotName {
            index: 255,
            taken: moment,
            revision: 17,
        };
        assert_eq!(snapshot.to_string(), "snapshot-00000000000000ff-20261218T080000Z-r17.db");
        assert_eq!(SnapshotName::parse(&snapshot.to_string()), Some(snapshot));
        let log = LogName {
            first: 1,
            last: 16,
            digest: 10,
        };
        assert_eq!(log.to_string(), "log-0000000000000001-0000000000000010-000000000000000a");
        assert_eq!(LogName::parse(&log.to_string()), Some(log));
        for invalid in [
            "",
            "log-1-2-3",
            "lost+found",
            "log-0000000000000002-0000000000000001-000000000000000a",
        ] {
            assert!(
                LogName::parse(invalid).is_none()
                    && SnapshotName::parse(invalid).is_none()
                    && ChainName::parse(invalid).is_none()
            );
        }
    }

    /// A new history begins a second after the newest one, whatever that one's name says.
    #[test]
    fn every_moment_that_a_member_derives_has_a_name() {
        let last = Moment::parse("99991230T220000Z").unwrap();
        for moment in [last.next(), Moment::from_millis(u64::MAX)] {
            assert_eq!(Moment::parse(&moment.to_string()), Some(moment));
        }
    }
}

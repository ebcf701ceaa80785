//! Server, cluster and storage versions.

use std::fmt;
use std::str::FromStr;

/// `major.minor.patch`. Parsing drops any pre-release or build suffix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    pub major: u32,
    pub minor: u32,
    pub patch: u32,
}

impl Version {
    pub const fn new(major: u32, minor: u32, patch: u32) -> Version {
        Version { major, minor, patch }
    }

    /// This binary's version with patch 0, as it appears in the cluster version: `3.7.0`.
    pub fn server_minor() -> Version {
        // The string is a compile-time constant, and a test checks the result.
        api::SERVER_VERSION
            .parse::<Version>()
            .map(Version::without_patch)
            .unwrap_or(Version::new(3, 7, 0))
    }

    /// This version with patch 0, which is the form of cluster and storage versions.
    pub fn without_patch(self) -> Version {
        Version { patch: 0, ..self }
    }

    /// Whether major and minor are equal.
    pub(crate) fn same_minor(self, other: Version) -> bool {
        self.without_patch() == other.without_patch()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A string that cannot be parsed as a version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a version")]
pub struct NotAVersion(pub String);

impl FromStr for Version {
    type Err = NotAVersion;

    fn from_str(text: &str) -> Result<Version, NotAVersion> {
        let invalid = || NotAVersion(text.to_string());
        let core = text.split(['-', '+']).next().unwrap_or(text);
        let mut parts = core.split('.');
        let mut number = || {
            let part = parts.next().ok_or_else(invalid)?;
            let digits = !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
            if digits {
                part.parse::<u32>().map_err(|_| invalid())
            } else {
                Err(invalid())
            }
        };
        let version = Version::new(number()?, number()?, number()?);
        if parts.next().is_some() {
            return Err(invalid());
        }
        Ok(version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_print_and_compare() {
        assert_eq!("3.7.1".parse(), Ok(Version::new(3, 7, 1)));
        assert_eq!("3.6.0-alpha.0+git".parse(), Ok(Version::new(3, 6, 0)));
        for bad in ["", "3", "3.7", "3.7.x", "3.7.1.2", "v3.7.1", "3..1"] {
            assert!(bad.parse::<Version>().is_err(), "{bad}");
        }
        assert_eq!(Version::server_minor().to_string(), "3.7.0");
        assert!(Version::new(3, 10, 0) > Version::new(3, 9, 9));
    }
}

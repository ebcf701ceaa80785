//! Version compatibility checks between members.

/// The major and minor parts of a semantic version. Tuple order is version order.
pub(crate) type MajorMinor = (u64, u64);

/// The version assumed if the header is absent.
const DEFAULT_VERSION: MajorMinor = (2, 0);

/// Parses a version such as `3.7.1`, with an optional pre-release or build suffix.
pub(crate) fn parse(text: &str) -> Option<MajorMinor> {
    let core = text.split(['-', '+']).next()?;
    let mut parts = core.split('.').map(|part| part.parse::<u64>().ok());
    let (major, minor, patch) = (parts.next()??, parts.next()??, parts.next()?);
    (patch.is_some() && parts.next().is_none()).then_some((major, minor))
}

/// Returns `None` only if the header is present and malformed.
pub(crate) fn from_header(header: Option<&http::HeaderValue>) -> Option<MajorMinor> {
    header.map_or(Some(DEFAULT_VERSION), |value| parse(value.to_str().ok()?))
}

/// Whether each side's version is at least the other's minimum cluster version.
pub(crate) fn compatible(
    sender: MajorMinor,
    sender_minimum: MajorMinor,
    own: MajorMinor,
    own_minimum: MajorMinor,
) -> bool {
    sender >= own_minimum && sender_minimum <= own
}

/// Whether a peer of version `remote` supports both stream types.
pub(crate) fn streams_supported(remote: MajorMinor, own: MajorMinor) -> bool {
    remote >= own || matches!(remote, (2, 1..=3) | (3.., _))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_compares_versions() {
        assert_eq!(parse("3.7.1"), Some((3, 7)));
        assert_eq!(parse("3.7.0-alpha.0+git"), Some((3, 7)));
        for text in ["", "3", "3.7", "3.7.x", "3.7.1.2", "v3.7.1", "3.-7.1"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert!(compatible((3, 5), (3, 0), (3, 7), (3, 0)));
        assert!(compatible((4, 0), (3, 7), (3, 7), (3, 0)));
        assert!(!compatible((2, 3), (2, 0), (3, 7), (3, 0)));
        assert!(!compatible((4, 0), (3, 8), (3, 7), (3, 0)));
        assert!(streams_supported((3, 5), (3, 7)) && streams_supported((3, 9), (3, 7)));
        assert!(!streams_supported(DEFAULT_VERSION, (3, 7)));
    }
}

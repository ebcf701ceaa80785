//! The two levels of prefixes under which a key is accounted.

/// Slashes after this many bytes of a key do not end a prefix.
pub(crate) const MAX_PREFIX_BYTES: usize = 192;
const KUBERNETES: &[u8] = b"/registry/";

/// The first-level prefix of a key, and the second-level one, which equals the first if the key has no further slash.
///
/// In Kubernetes' layout they end after the resource and after the namespace. Otherwise each ends at the next slash.
pub fn usage_prefixes(key: &[u8]) -> (&[u8], &[u8]) {
    let key = &key[..key.len().min(MAX_PREFIX_BYTES)];
    let next = |from: usize| key[from..].iter().position(|byte| *byte == b'/').map_or(from, |at| from + at + 1);
    let first = if key.starts_with(KUBERNETES) {
        let end = next(KUBERNETES.len());
        let part = &key[KUBERNETES.len()..end];
        // An API group has a dot. Services and Endpoints share a directory.
        if part.contains(&b'.') || part == b"services/" {
            next(end)
        } else {
            end
        }
    } else {
        next(usize::from(key.starts_with(b"/")))
    };
    (&key[..first], &key[..next(first)])
}

/// The row of a key among those that start with `filter`: its first-level prefix, unless the filter already names that.
pub fn row_under<'k>(key: &'k [u8], filter: &[u8]) -> &'k [u8] {
    let (first, second) = usage_prefixes(key);
    if first.len() > filter.len() { first } else { second }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_follow_kubernetes_and_otherwise_slashes() {
        for (key, first, second) in [
            ("/registry/pods/default/web", "/registry/pods/", "default/"),
            ("/registry/minions/node-1", "/registry/minions/", ""),
            ("/registry/kyverno.io/reports/prod/a", "/registry/kyverno.io/reports/", "prod/"),
            ("/registry/services/specs/prod/db", "/registry/services/specs/", "prod/"),
            ("/registry/health", "/registry/", ""),
            ("/app/users/7/name", "/app/", "users/"),
            ("app/users", "app/", ""),
            ("/top", "/", ""),
            ("compact_rev_key", "", ""),
            ("", "", ""),
        ] {
            assert_eq!(
                usage_prefixes(key.as_bytes()),
                (first.as_bytes(), format!("{first}{second}").as_bytes()),
                "{key}"
            );
        }
        assert_eq!(
            usage_prefixes(format!("/a/{}/b", "x".repeat(MAX_PREFIX_BYTES)).as_bytes()).1,
            b"/a/"
        );
    }
}

//! The allowlists of origins (`--cors`) and hosts (`--host-whitelist`).

use std::collections::BTreeSet;

/// `--cors` and `--host-whitelist`. A list that contains `*` allows everything, and so does an empty list of hosts.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub origins: BTreeSet<String>,
    pub hosts: BTreeSet<String>,
}

/// Browsers omit the default port, and the flag needs a port.
fn with_port(origin: &str) -> String {
    match origin.split_once("://") {
        Some(("http", host)) if host_name(host) == host => format!("{origin}:80"),
        Some(("https", host)) if host_name(host) == host => format!("{origin}:443"),
        _ => origin.to_owned(),
    }
}

impl Access {
    /// The value of `Access-Control-Allow-Origin` for a request, if it gets one.
    pub(crate) fn allowed_origin(&self, origin: Option<&str>) -> Option<String> {
        if self.origins.contains("*") {
            return Some("*".to_owned());
        }
        origin.filter(|it| self.origins.contains(&with_port(it))).map(str::to_owned)
    }

    /// Whether a page of `origin` may send a request to `host`. CORS alone would only hide the response, and does not
    /// apply to WebSockets. Their libraries outside browsers name the member itself as the origin.
    pub(crate) fn admits(&self, origin: &str, host: &str) -> bool {
        let is_own = origin.split_once("://").is_some_and(|(_, own)| own.eq_ignore_ascii_case(host));
        is_own || self.allowed_origin(Some(origin)).is_some()
    }

    /// Whether a plaintext request for `host` is allowed. `host` is the `Host` header, which may include a port.
    pub(crate) fn host_allowed(&self, host: &str) -> bool {
        self.hosts.is_empty() || self.hosts.contains("*") || self.hosts.contains(host_name(host))
    }
}

/// Strips the port. Returns `host` unchanged if it is not a `host:port` pair.
pub(crate) fn host_name(host: &str) -> &str {
    let Some((name, port)) = host.rsplit_once(':') else {
        return host;
    };
    match name.strip_prefix('[').and_then(|n| n.strip_suffix(']')) {
        Some(inner) if !port.contains(']') => inner,
        None if !name.contains([':', '[', ']']) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_strips_the_port() {
        for (host, name) in [
            ("a.example", "a.example"),
            ("a.example:1", "a.example"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("::1", "::1"),
            ("", ""),
        ] {
            assert_eq!(host_name(host), name);
        }
    }

    #[test]
    fn wildcard_allows_everything() {
        let set = |list: &[&str]| list.iter().map(|o| (*o).to_owned()).collect();
        let access = Access {
            origins: set(&["a"]),
            hosts: set(&["a", "*"]),
        };
        assert!(access.host_allowed("b"));
        assert_eq!(access.allowed_origin(Some("a")), Some("a".to_owned()));
        assert_eq!(access.allowed_origin(Some("b")), None);
        assert_eq!(access.allowed_origin(None), None);
    }

    #[test]
    fn only_listed_origins_and_the_members_own_are_admitted() {
        let access = Access {
            origins: ["https://app.example:443".to_owned()].into(),
            ..Access::default()
        };
        for (origin, is_admitted) in [
            ("https://app.example", true),
            ("http://etcd:2379", true),
            ("http://app.example", false),
            ("https://app.example:8443", false),
            ("http://etcd", false),
            ("null", false),
        ] {
            assert_eq!(access.admits(origin, "etcd:2379"), is_admitted, "{origin}");
        }
        assert!(!Access::default().admits("https://app.example", "etcd:2379"));
    }
}

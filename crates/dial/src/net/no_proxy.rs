//! `NO_PROXY` by the rules of Go's `net/http`, which differ from curl's in ports, leading dots and loopback.

use std::net::IpAddr;

use ipnet::IpNet;

/// Whether connections to this host never use a proxy.
pub(super) fn excludes(list: &str, host: &str, port: u16) -> bool {
    let host = host.to_ascii_lowercase();
    let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
    let matches = |rule: &str| {
        if let Ok(network) = rule.parse::<IpNet>() {
            return address.is_some_and(|address| network.contains(&address));
        }
        let name = match rule.rsplit_once(':').filter(|_| rule.parse::<IpAddr>().is_err()) {
            Some((name, only)) if only.is_empty() || only.parse() == Ok(port) => name.trim_matches(['[', ']']),
            Some(_) => return false,
            None => rule,
        };
        let subdomains_of = name.strip_prefix("*.").or_else(|| name.strip_prefix('.'));
        match address {
            _ if name.is_empty() => false,
            Some(address) => name.parse() == Ok(address),
            None => host == name || host.ends_with(&format!(".{}", subdomains_of.unwrap_or(name))),
        }
    };
    host == "localhost"
        || address.is_some_and(|address| address.is_loopback())
        || list
            .to_ascii_lowercase()
            .split(',')
            .map(str::trim)
            .any(|rule| rule == "*" || matches(rule))
}

#[cfg(test)]
mod tests {
    #[test]
    fn rules_match_as_in_go() {
        for (list, host, excluded) in [
            ("", "localhost", true),
            ("", "127.0.0.9", true),
            (",", "example.com.", false),
            ("a, *", "example.com", true),
            ("Example.com", "example.COM", true),
            ("example.com", "m1.example.com", true),
            ("example.com", "badexample.com", false),
            (".example.com", "example.com", false),
            ("*.example.com", "m1.example.com", true),
            ("example.com:2379", "example.com", true),
            ("example.com:2380", "example.com", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("2001:db8::1", "2001:db8:0::1", true),
            ("[2001:db8::1]:2379", "2001:db8::1", true),
            (".3", "10.1.2.3", false),
        ] {
            assert_eq!(super::excludes(list, host, 2379), excluded, "{host} in {list}");
        }
    }
}

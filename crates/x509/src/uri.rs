//! The subset of URI parsing that URI SANs need.

/// Returns the host with its port, which is empty if the URI has none. Returns `None` if Go would reject the URI.
pub(crate) fn host(text: &str) -> Option<&str> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) || !has_valid_escapes(text) {
        return None;
    }
    let rest = match text.split_once(':') {
        Some(("", _)) => return None,
        Some((scheme, rest)) if is_scheme(scheme) => rest,
        Some((segment, _)) if !segment.contains(['/', '?']) => return None,
        _ => text,
    };
    let Some(rest) = rest.strip_prefix("//") else {
        return Some("");
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let (name, port) = match host.strip_prefix('[') {
        Some(inner) => inner
            .split_once(']')
            .filter(|(address, _)| address.parse::<std::net::Ipv6Addr>().is_ok())?,
        None => host.split_at(host.find(':').unwrap_or(host.len())),
    };
    let is_port = port.is_empty()
        || port
            .strip_prefix(':')
            .is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()));
    (is_port && !name.contains([' ', '\\', '^', '`', '{', '|', '}'])).then_some(host)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// Whether each `%` before the query or fragment is followed by two hex digits.
fn has_valid_escapes(text: &str) -> bool {
    let path = text.split(['?', '#']).next().unwrap_or_default();
    path.split('%').skip(1).all(|rest| {
        rest.as_bytes()
            .get(..2)
            .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    })
}

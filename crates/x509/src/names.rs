//! Subject alternative names (SANs), and host name verification.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;

use crate::{Certificate, Refusal, uri};

/// The SANs of the types that Go parses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    pub dns: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub uris: Vec<String>,
    pub emails: Vec<String>,
}

impl Names {
    pub(crate) fn read(names: &[GeneralName<'_>]) -> Result<Names, Refusal> {
        let mut read = Names::default();
        let ascii = |text: &str, kind: &str| match text.is_ascii() {
            true => Ok(text.to_owned()),
            false => Err(Refusal::other(format!("SAN {kind} is malformed"))),
        };
        for name in names {
            match name {
                GeneralName::DNSName(name) => read.dns.push(ascii(name, "dNSName")?),
                GeneralName::RFC822Name(name) => read.emails.push(ascii(name, "rfc822Name")?),
                GeneralName::URI(text) => {
                    let text = ascii(text, "uniformResourceIdentifier")?;
                    let host = uri::host(&text).filter(|host| is_domain(host, false));
                    host.ok_or_else(|| Refusal::other(format!("cannot parse URI {text:?}")))?;
                    read.uris.push(text);
                }
                GeneralName::IPAddress(bytes) => {
                    let length = bytes.len();
                    let address = address(bytes)
                        .ok_or_else(|| Refusal::other(format!("cannot parse IP address of length {length}")))?;
                    read.addresses.push(address);
                }
                GeneralName::Invalid(tag, _) if [1, 2, 6].contains(&tag.0) => {
                    return Err(Refusal::other("invalid subject alternative name"));
                }
                _ => {}
            }
        }
        Ok(read)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Names::default()
    }

    fn matches_host(&self, host: &str) -> bool {
        if let Some(address) = parse_ip_literal(host) {
            return self.addresses.iter().any(|own| own.to_canonical() == address);
        }
        let is_host = is_host_name(host.strip_suffix('.').unwrap_or(host), false);
        self.dns.iter().any(|name| match is_host && is_host_name(name, true) {
            true => matches_pattern(name, host.strip_suffix('.').unwrap_or(host)),
            // An invalid host name or pattern can still match exactly.
            false => !["", "."].contains(&host) && name.eq_ignore_ascii_case(host),
        })
    }
}

impl Certificate {
    /// Checks that the SANs match `host`: a DNS name, or an IP address with or without brackets. The common name is
    /// never accepted.
    ///
    /// # Errors
    /// No SAN matches. The text lists the certificate's names.
    pub fn check_host(&self, host: &str) -> Result<(), Refusal> {
        let names = self.names();
        if names.matches_host(host) {
            return Ok(());
        }
        if self.extensions.encoded_names.is_none()
            && matches_pattern(self.common_name(), host.strip_suffix('.').unwrap_or(host))
        {
            return Err(Refusal::other("certificate relies on legacy Common Name field, use SANs instead"));
        }
        let names = &names.dns;
        Err(match parse_ip_literal(host) {
            Some(address) => not_valid_for(&self.names().addresses, address),
            None if names.is_empty() => {
                Refusal::Other(format!("certificate is not valid for any names, but wanted to match {host}"))
            }
            None if names.len() >= NAME_LIST_LIMIT => {
                Refusal::Other(format!("certificate is valid for {} names, but none matched {host}", names.len()))
            }
            None => Refusal::Other(format!("certificate is valid for {}, not {host}", names.join(", "))),
        })
    }
}

/// From this many names on, an error gives their count instead of listing them.
const NAME_LIST_LIMIT: usize = 100;

/// The error for a certificate whose IP SANs, `addresses`, do not include `wanted`.
pub fn not_valid_for(addresses: &[IpAddr], wanted: IpAddr) -> Refusal {
    let count = addresses.len();
    Refusal::Other(match count {
        0 => format!("cannot validate certificate for {wanted} because it doesn't contain any IP SANs"),
        NAME_LIST_LIMIT.. => format!("certificate is valid for {count} IP SANs, but none matched {wanted}"),
        _ => {
            let list: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
            format!("certificate is valid for {}, not {wanted}", list.join(", "))
        }
    })
}

/// Parses `host` as an IP address, with or without brackets.
fn parse_ip_literal(host: &str) -> Option<IpAddr> {
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    inner.unwrap_or(host).parse().ok().map(|address: IpAddr| address.to_canonical())
}

pub(crate) fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Whether `name` is a valid host name, with underscores allowed. A pattern's first label may be `*`.
fn is_host_name(name: &str, is_pattern: bool) -> bool {
    let label = |(index, label): (usize, &str)| {
        is_pattern && index == 0 && label == "*"
            || !label.is_empty()
                && !label.starts_with('-')
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name != "*" && name.split('.').enumerate().all(label)
}

/// Matches label by label, ignoring case. Only the first label may be a wildcard.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    let (mut pattern, mut host) = (pattern.split('.'), host.split('.'));
    let first = match (pattern.next(), host.next()) {
        (Some("*"), Some(_)) => true,
        (Some(pattern), Some(host)) => !pattern.is_empty() && pattern.eq_ignore_ascii_case(host),
        _ => false,
    };
    first && pattern.map(str::to_ascii_lowercase).eq(host.map(str::to_ascii_lowercase))
}

/// Whether `name` is a valid domain in a SAN or a constraint. Only a constraint may start with a dot.
pub(crate) fn is_domain(name: &str, is_constraint: bool) -> bool {
    let rest = name.strip_prefix('.').filter(|_| is_constraint).unwrap_or(name);
    name.is_empty()
        || rest
            .split('.')
            .all(|label| !label.is_empty() && label.bytes().all(|byte| (33..=126).contains(&byte)))
}

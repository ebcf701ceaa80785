//! Name constraints: the names for which a CA may and may not issue certificates.

use std::net::IpAddr;

use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use crate::names::{Names, address, is_domain};
use crate::{Certificate, Refusal, uri};

/// The name constraints that a CA imposes on the certificates below it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Constraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

#[derive(Clone, Debug, Default)]
struct Subtrees {
    dns: Vec<String>,
    networks: Vec<(IpAddr, IpAddr)>,
    emails: Vec<String>,
    uris: Vec<String>,
}

/// A certificate's SANs, parsed for matching against constraints.
struct ParsedNames<'c> {
    names: &'c Names,
    /// Local part and domain.
    emails: Vec<(String, String)>,
    hosts: Vec<String>,
}

impl Constraints {
    /// Also returns whether all constraints are of supported name types.
    pub(crate) fn read(constraints: &NameConstraints<'_>) -> Result<(Constraints, bool), Refusal> {
        if constraints.permitted_subtrees.is_none() && constraints.excluded_subtrees.is_none() {
            return Err(Refusal::other("empty name constraints extension"));
        }
        let (permitted, knows_permitted) = Subtrees::read(constraints.permitted_subtrees.as_deref())?;
        let (excluded, knows_excluded) = Subtrees::read(constraints.excluded_subtrees.as_deref())?;
        Ok((Constraints { permitted, excluded }, knows_permitted && knows_excluded))
    }

    fn check(&self, parsed: &ParsedNames<'_>) -> Result<(), String> {
        let check_name = |kind: &str,
                          name: &dyn std::fmt::Display,
                          is_unconstrained: bool,
                          is_permitted: bool,
                          is_excluded: bool| {
            if !is_unconstrained && !is_permitted {
                return Err(format!("{kind} \"{name}\" is not permitted by any constraint"));
            }
            if is_excluded {
                return Err(format!("{kind} \"{name}\" is excluded by a constraint"));
            }
            Ok(())
        };
        let (permitted, excluded) = (&self.permitted, &self.excluded);
        for address in &parsed.names.addresses {
            let within = |tree: &Subtrees| tree.networks.iter().any(|network| is_in_network(*address, network));
            check_name(
                "IP address",
                address,
                permitted.networks.is_empty(),
                within(permitted),
                within(excluded),
            )?;
        }
        for name in &parsed.names.dns {
            if !is_domain(name, false) {
                return Err(format!("cannot parse dnsName {name:?}"));
            }
            check_name(
                "DNS name",
                name,
                permitted.dns.is_empty(),
                covers(&permitted.dns, name),
                excludes(&excluded.dns, name),
            )?;
        }
        for host in &parsed.hosts {
            check_name(
                "URI",
                host,
                permitted.uris.is_empty(),
                covers(&permitted.uris, host),
                excludes(&excluded.uris, host),
            )?;
        }
        for (local, domain) in &parsed.emails {
            let is_named = |tree: &Subtrees| {
                let mut mailboxes = tree.emails.iter().filter_map(|text| mailbox(text));
                mailboxes.any(|(named, at)| (&named, &at) == (local, domain))
            };
            let domains = |tree: &Subtrees| -> Vec<String> {
                tree.emails.iter().filter(|text| !text.contains('@')).cloned().collect()
            };
            check_name(
                "email address",
                &format!("{local}@{domain}"),
                permitted.emails.is_empty(),
                is_named(permitted) || covers(&domains(permitted), domain),
                is_named(excluded) || excludes(&domains(excluded), domain),
            )?;
        }
        Ok(())
    }
}

impl Subtrees {
    fn read(trees: Option<&[GeneralSubtree<'_>]>) -> Result<(Subtrees, bool), Refusal> {
        let (mut read, mut knows_all) = (Subtrees::default(), true);
        let checked = |text: &str, kind: &str, is_valid: bool| match text.is_ascii() && is_valid {
            true => Ok(text.to_owned()),
            false => Err(Refusal::other(format!("failed to parse {kind} constraint {text:?}"))),
        };
        for tree in trees.unwrap_or_default() {
            match &tree.base {
                GeneralName::DNSName(name) => read.dns.push(checked(name, "dnsName", is_domain(name, true))?),
                GeneralName::RFC822Name(name) => {
                    let is_valid = if name.contains('@') {
                        mailbox(name).is_some()
                    } else {
                        is_domain(name, true)
                    };
                    read.emails.push(checked(name, "rfc822Name", is_valid)?);
                }
                GeneralName::URI(name) => {
                    let is_valid = name.parse::<IpAddr>().is_err() && is_domain(name, true);
                    read.uris.push(checked(name, "URI", is_valid)?);
                }
                GeneralName::IPAddress(bytes) => read.networks.push(network(bytes)?),
                _ => knows_all = false,
            }
        }
        Ok((read, knows_all))
    }
}

/// Checks each certificate's SANs against the constraints of all certificates above it. `chain[0]` is the leaf.
///
/// # Errors
/// The first name that violates a constraint, or cannot be parsed.
pub(crate) fn check(chain: &[&Certificate]) -> Result<(), String> {
    for (index, certificate) in chain.iter().enumerate() {
        let mut above = chain[index + 1..]
            .iter()
            .filter_map(|above| above.extensions.constraints.as_ref())
            .peekable();
        if above.peek().is_none() || certificate.extensions.encoded_names.is_none() {
            continue;
        }
        let parsed = ParsedNames::of(certificate.names())?;
        above.try_for_each(|constraints| constraints.check(&parsed))?;
    }
    Ok(())
}

impl ParsedNames<'_> {
    /// # Errors
    /// An email address or a URI cannot be matched against constraints.
    fn of(names: &Names) -> Result<ParsedNames<'_>, String> {
        let email = |text: &String| mailbox(text).ok_or_else(|| format!("cannot parse rfc822Name {text:?}"));
        Ok(ParsedNames {
            names,
            emails: names.emails.iter().map(email).collect::<Result<_, _>>()?,
            hosts: names.uris.iter().map(|text| host(text)).collect::<Result<_, _>>()?,
        })
    }
}

/// The lower-case host of a URI, without its port. An empty host or an IP address cannot be matched.
fn host(text: &str) -> Result<String, String> {
    let host = uri::host(text).unwrap_or_default();
    if host.is_empty() {
        return Err(format!("URI with empty host ({text:?}) cannot be matched against constraints"));
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    if host.starts_with('[') || name.parse::<IpAddr>().is_ok() {
        return Err(format!("URI with IP ({text:?}) cannot be matched against constraints"));
    }
    Ok(name.to_ascii_lowercase())
}

fn network(bytes: &[u8]) -> Result<(IpAddr, IpAddr), Refusal> {
    let (network, mask) = bytes.split_at(bytes.len() / 2);
    let bits = match address(mask) {
        Some(IpAddr::V4(mask)) => u128::from(mask.to_bits()) << 96,
        Some(IpAddr::V6(mask)) => mask.to_bits(),
        None => 1,
    };
    match (address(network), address(mask)) {
        (Some(network), Some(mask)) if bits.leading_ones() + bits.trailing_zeros() >= 128 => Ok((network, mask)),
        _ => Err(Refusal::other("invalid IP constraint")),
    }
}

fn is_in_network(address: IpAddr, (network, mask): &(IpAddr, IpAddr)) -> bool {
    match (address, network, mask) {
        (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => address & mask == network & mask,
        (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => address & mask == network & mask,
        _ => false,
    }
}

/// Whether `name` is in one of `domains`. `.example.com` covers only subdomains, and an empty domain covers all names.
fn covers(domains: &[String], name: &str) -> bool {
    domains.iter().any(|domain| {
        let start = name.len().checked_sub(domain.len());
        let before = |start: usize| &name.as_bytes()[..start];
        start.is_some_and(|start| {
            name.as_bytes()[start..].eq_ignore_ascii_case(domain.as_bytes())
                && (start == 0 || domain.is_empty() || domain.starts_with('.') || before(start).ends_with(b"."))
        })
    })
}

/// Like `covers`, for excluded domains: a wildcard name is excluded if any name that it matches is.
fn excludes(domains: &[String], name: &str) -> bool {
    let parent = |name: &str| name.find('.').map(|dot| name[dot..].to_ascii_lowercase());
    covers(domains, name)
        || name.starts_with('*')
            && parent(name).is_some_and(|wanted| domains.iter().any(|domain| parent(domain) == Some(wanted.clone())))
}

/// Splits an email address into its unquoted, unescaped local part and its lower-case domain.
fn mailbox(text: &str) -> Option<(String, String)> {
    let mut local = String::new();
    let mut rest = text.chars();
    if let Some(quoted) = text.strip_prefix('"') {
        rest = quoted.chars();
        loop {
            match rest.next()? {
                '"' => break,
                '\\' => local.push(rest.next().filter(|next| !['\0', '\n', '\r'].contains(next))?),
                '\0' | '\n' | '\r' => return None,
                other => local.push(other),
            }
        }
    } else {
        loop {
            let before = rest.clone();
            match rest.next()? {
                '\\' => local.push(rest.next()?),
                plain if plain.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(plain) => local.push(plain),
                _ => {
                    rest = before;
                    break;
                }
            }
        }
        if local.is_empty() || local.starts_with('.') || local.ends_with('.') || local.contains("..") {
            return None;
        }
    }
    let domain = rest.as_str().strip_prefix('@').filter(|domain| is_domain(domain, false))?;
    Some((local, domain.to_ascii_lowercase()))
}

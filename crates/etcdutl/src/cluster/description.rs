//! What `cluster.json` holds, and the checks of the arguments that it is made from.

use std::net::IpAddr;

use compat::strconv::quote;
use serde::{Deserialize, Serialize};

use super::Role;
use crate::Failure;

pub(crate) const FORMAT: u64 = 1;
/// The directory of the administrator's files.
pub(crate) const ADMIN: &str = "admin";
const MAX_NAME_BYTES: usize = 63;
const MAX_ZONE_BYTES: usize = 253;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Description {
    pub format: u64,
    pub token: String,
    /// The lifetime of the certificates of hosts and clients.
    pub days: u64,
    pub client_port: u16,
    pub peer_port: u16,
    pub backup_to: String,
    /// Further names in every host's server certificate.
    pub sans: Vec<String>,
    pub hosts: Vec<Host>,
    pub clients: Vec<Client>,
    pub client_ca: Generations,
    pub peer_ca: Generations,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Host {
    pub name: String,
    /// A DNS name, or an IP address without brackets.
    pub address: String,
    pub sans: Vec<String>,
    pub zone: String,
    /// Its files were written for a cluster that already ran.
    pub joins: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Client {
    pub name: String,
    /// The certificate's common name. Empty for a proxy or a client of the JSON API, which log in with a token.
    pub user: String,
}

impl Client {
    pub(crate) fn admin() -> Client {
        Client {
            name: ADMIN.to_owned(),
            user: "root".to_owned(),
        }
    }
}

/// The CAs of one port, which are numbered from 1. Two are trusted during a rotation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Generations {
    pub oldest: u32,
    pub signing: u32,
    pub newest: u32,
}

impl Generations {
    pub(crate) const FIRST: Generations = Generations {
        oldest: 1,
        signing: 1,
        newest: 1,
    };

    pub(crate) fn is_rotating(self) -> bool {
        self.oldest != self.newest
    }
}

impl Description {
    pub(crate) fn generations(&self, role: Role) -> Generations {
        match role {
            Role::Client => self.client_ca,
            Role::Peer => self.peer_ca,
        }
    }

    pub(crate) fn generations_mut(&mut self, role: Role) -> &mut Generations {
        match role {
            Role::Client => &mut self.client_ca,
            Role::Peer => &mut self.peer_ca,
        }
    }

    /// Names are compared without case, because they become directories, perhaps on a file system that ignores it.
    pub(crate) fn add_host(&mut self, host: Host) -> Result<(), Failure> {
        for other in &self.hosts {
            let shared = if other.name.eq_ignore_ascii_case(&host.name) {
                "name"
            } else if other.address == host.address {
                "address"
            } else {
                continue;
            };
            let (new, other) = (
                format!("{}={}", host.name, host.address),
                format!("{}={}", other.name, other.address),
            );
            return Err(Failure::arguments(format!("{new}: {other} has the same {shared}")));
        }
        self.hosts.push(host);
        Ok(())
    }

    /// Of the hosts and the clients.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.hosts
            .iter()
            .map(|host| &host.name)
            .chain(self.clients.iter().map(|client| &client.name))
    }

    pub(crate) fn client_urls(&self) -> String {
        let urls: Vec<String> = self.hosts.iter().map(|host| url(&host.address, self.client_port)).collect();
        urls.join(",")
    }
}

pub(crate) fn url(address: &str, port: u16) -> String {
    if address.contains(':') {
        format!("https://[{address}]:{port}")
    } else {
        format!("https://{address}:{port}")
    }
}

fn invalid(argument: &str, reason: &str) -> Failure {
    Failure::arguments(format!("{}: {reason}", quote(argument)))
}

/// A name becomes a directory, a part of `--initial-cluster`, and a word in commands.
pub(crate) fn check_name(argument: &str, name: &str) -> Result<(), Failure> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_plain && name.len() <= MAX_NAME_BYTES && name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    let rule = format!(
        "a name has up to {MAX_NAME_BYTES} letters, digits, dots, hyphens and underscores, and begins with a letter or digit"
    );
    Err(invalid(argument, &rule))
}

/// A user's name can also be like `me@example.com` or `system:node`.
pub(crate) fn check_client_name(name: &str) -> Result<(), Failure> {
    check_name(name, &name.replace(['@', ':'], "-"))
}

/// An IP address or a DNS name, in its canonical form.
fn parse_address(argument: &str, text: &str) -> Result<String, Failure> {
    let unbracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = unbracketed.parse::<IpAddr>().map(|address| address.to_canonical()) {
        if address.is_unspecified() || address.is_multicast() {
            return Err(invalid(argument, "other hosts cannot connect to that address"));
        }
        return Ok(address.to_string());
    }
    if text.contains([':', '/']) {
        let reason = "give an IP address or a DNS name, without a scheme, port or prefix length";
        return Err(invalid(argument, reason));
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let name = text.strip_suffix('.').unwrap_or(text);
    // No top-level domain is a number, so this is a mistyped IP address.
    let ends_in_number = name.rsplit('.').next().is_some_and(|last| last.chars().all(|c| c.is_ascii_digit()));
    if name.len() > 253 || ends_in_number || !name.split('.').all(is_label) {
        return Err(invalid(
            argument,
            &format!("{} is neither an IP address nor a DNS name", quote(text)),
        ));
    }
    Ok(name.to_ascii_lowercase())
}

/// Parses `NAME=ADDRESS` arguments. One may hold several, separated by commas, as `--initial-cluster` does.
pub(crate) fn parse_hosts(arguments: &[String]) -> Result<Vec<Host>, Failure> {
    let parse = |argument: &str| {
        let (name, address) = argument
            .split_once('=')
            .ok_or_else(|| invalid(argument, "give each host as NAME=ADDRESS, such as etcd1=192.168.1.11"))?;
        check_name(argument, name)?;
        Ok(Host {
            name: name.to_owned(),
            address: parse_address(argument, address)?,
            sans: Vec::new(),
            zone: String::new(),
            joins: false,
        })
    };
    arguments.iter().flat_map(|argument| argument.split(',')).map(parse).collect()
}

fn host_named<'h>(hosts: &'h mut [Host], argument: &str, name: &str) -> Result<&'h mut Host, Failure> {
    let host = hosts.iter_mut().find(|host| host.name == name);
    host.ok_or_else(|| invalid(argument, &format!("this command names no host {}", quote(name))))
}

/// Gives each `NAME=SAN` to its host, and returns the SANs that name no host.
pub(crate) fn assign_sans(hosts: &mut [Host], values: &[String]) -> Result<Vec<String>, Failure> {
    let mut shared = Vec::new();
    for value in values {
        let argument = format!("--san={value}");
        let (list, text) = match value.split_once('=') {
            Some((name, text)) => (&mut host_named(hosts, &argument, name)?.sans, text),
            None => (&mut shared, &**value),
        };
        list.push(match text.strip_prefix("*.") {
            Some(domain) if domain.parse::<IpAddr>().is_err() => format!("*.{}", parse_address(&argument, domain)?),
            _ => parse_address(&argument, text)?,
        });
    }
    Ok(shared)
}

/// Gives each `NAME=ZONE` to its host. A single host needs no name.
pub(crate) fn assign_zones(hosts: &mut [Host], values: &[String]) -> Result<(), Failure> {
    for value in values {
        let argument = format!("--zone={value}");
        let (host, zone) = match (value.split_once('='), &mut *hosts) {
            (Some((name, zone)), hosts) => (host_named(hosts, &argument, name)?, zone),
            (None, [only]) => (only, &**value),
            (None, _) => return Err(invalid(&argument, "give each zone as NAME=ZONE")),
        };
        if zone.is_empty() || zone.len() > MAX_ZONE_BYTES || !host.zone.is_empty() {
            return Err(invalid(&argument, &format!("a host has one zone, of 1 to {MAX_ZONE_BYTES} bytes")));
        }
        check_setting("--zone", zone)?;
        host.zone = zone.to_owned();
    }
    Ok(())
}

/// systemd and the shell must read the same value from `etcd.conf`.
pub(crate) fn check_setting(flag: &str, value: &str) -> Result<(), Failure> {
    if value.contains(|c: char| c.is_control() || c == '\'' || c == '\\') {
        return Err(Failure::arguments(format!(
            "{flag} must have no single quote, backslash or control character"
        )));
    }
    Ok(())
}

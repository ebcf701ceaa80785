//! The files of a host or a client that are not certificates.

use std::net::IpAddr;
use std::path::Path;

use super::description::{Description, Host, url};
use crate::print::shell_word;

/// The variables that have a host's own address.
pub(crate) const OWN_URLS: [&str; 4] = [
    "LISTEN_CLIENT_URLS",
    "ADVERTISE_CLIENT_URLS",
    "LISTEN_PEER_URLS",
    "INITIAL_ADVERTISE_PEER_URLS",
];

/// The package's unit, for the binary of the archive.
pub(crate) fn unit() -> String {
    crate::in_place::PACKAGED_UNIT.replace("/usr/bin/etcd", "/usr/local/bin/etcd")
}

/// Whether the host's address is one of loopback, as in a trial on a single machine.
pub(crate) fn is_loopback(host: &Host) -> bool {
    host.address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// `etcd.conf`, with only those variables that etcd knows or ignores.
pub(crate) fn of_member(cluster: &Description, host: &Host) -> String {
    let peer_url = |host: &Host| url(&host.address, cluster.peer_port);
    let members: Vec<String> = cluster
        .hosts
        .iter()
        .map(|host| format!("{}={}", host.name, peer_url(host)))
        .collect();
    // A listener needs an IP address.
    let is_ip = host.address.parse::<IpAddr>().is_ok();
    let bound = if is_ip { &host.address } else { "0.0.0.0" };
    let mut for_clients = url(bound, cluster.client_port);
    if is_ip && !is_loopback(host) {
        for_clients = format!("{for_clients},{}", url("127.0.0.1", cluster.client_port));
    }
    let variables = [
        ("NAME", &*host.name),
        ("DATA_DIR", "/var/lib/etcd/default"),
        ("LISTEN_CLIENT_URLS", &for_clients),
        ("ADVERTISE_CLIENT_URLS", &url(&host.address, cluster.client_port)),
        ("LISTEN_PEER_URLS", &url(bound, cluster.peer_port)),
        ("INITIAL_ADVERTISE_PEER_URLS", &peer_url(host)),
        ("INITIAL_CLUSTER", &members.join(",")),
        // Only the ticket of `install.sh --new-cluster` founds the cluster.
        ("INITIAL_CLUSTER_STATE", "existing"),
        ("INITIAL_CLUSTER_TOKEN", &cluster.token),
        ("STRICT_BOOTSTRAP", "true"),
        ("CERT_FILE", "/etc/etcd/server.pem"),
        ("KEY_FILE", "/etc/etcd/server-key.pem"),
        ("TRUSTED_CA_FILE", "/etc/etcd/ca.pem"),
        ("CLIENT_CERT_AUTH", "true"),
        ("PEER_CERT_FILE", "/etc/etcd/peer.pem"),
        ("PEER_KEY_FILE", "/etc/etcd/peer-key.pem"),
        ("PEER_TRUSTED_CA_FILE", "/etc/etcd/peer-ca.pem"),
        ("PEER_CLIENT_CERT_AUTH", "true"),
        ("ZONE", &host.zone),
    ];
    let header = "# This host's own settings. Any flag of etcd(1) can be set here as an environment variable.\n";
    header.to_owned() + &variables.map(|(name, value)| line(&format!("ETCD_{name}"), value)).concat()
}

/// An assignment, or nothing for an empty value.
pub(crate) fn line(name: &str, value: &str) -> String {
    let is_plain = value.chars().all(|c| c.is_ascii_alphanumeric() || "-_.,:/=".contains(c));
    match value {
        "" => String::new(),
        _ if is_plain => format!("{name}={value}\n"),
        _ => format!("{name}='{value}'\n"),
    }
}

fn lines(file: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    file.split_inclusive(|byte| *byte == b'\n')
}

fn assigns(line: &[u8], name: &str) -> bool {
    value(line, name).is_some()
}

/// The last value of a variable in an `etcd.conf`.
pub(crate) fn value(file: &[u8], name: &str) -> Option<String> {
    let mut assignments = config::parse_environment(&String::from_utf8_lossy(file)).into_iter();
    Some(assignments.rfind(|(found, _)| found.strip_prefix("ETCD_") == Some(name))?.1)
}

/// `file` with the lines that `generated` has for these variables.
pub(crate) fn update(file: &[u8], generated: &str, names: &[&str]) -> Vec<u8> {
    let mut updated: Vec<&[u8]> = lines(file).collect();
    for name in names {
        let is_its = |line: &&[u8]| assigns(line, name);
        let line = lines(generated.as_bytes()).find(is_its).expect("the variable is generated");
        match updated.iter().rposition(is_its) {
            Some(at) => updated[at] = line,
            None if updated.last().is_some_and(|last| !last.ends_with(b"\n")) => updated.extend([b"\n", line]),
            None => updated.push(line),
        }
    }
    updated.concat()
}

/// `etcdctl.env`, for a shell to source. `directory` is the client's, and absolute.
pub(crate) fn of_client(cluster: &Description, directory: &Path) -> String {
    let file = |name: &str| directory.join(name).display().to_string();
    let variables = [
        ("ENDPOINTS", cluster.client_urls()),
        ("CACERT", file("ca.pem")),
        ("CERT", file("client.pem")),
        ("KEY", file("client-key.pem")),
    ];
    variables
        .iter()
        .map(|(name, value)| format!("export ETCDCTL_{name}={}\n", shell_word(value)))
        .collect()
}

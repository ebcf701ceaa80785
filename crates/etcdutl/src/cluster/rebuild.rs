//! Replaces a lost directory, from copies of the hosts' `/etc/etcd`.
//!
//! The CAs that the hosts need become the first generation, without keys. An ordinary rotation then replaces them.

use std::path::{Path, PathBuf};

use compat::url::split_host_port;
use x509::Authorities;

use super::authority::{self, Role};
use super::description::{Client, Description, FORMAT, Generations, Host, check_setting, parse_hosts};
use super::directory::{Directory, ca_stem};
use super::files::{Kind, malformed, read, read_certificates};
use super::leaves::{LOCAL_NAMES, retired};
use super::{installer, settings};
use crate::Failure;

/// One copy, as a cluster with only that host.
fn describe(copy: &Path, days: u64) -> Result<Description, Failure> {
    if let Some(missing) = installer::FILES.into_iter().find(|file| !copy.join(file).exists()) {
        return Err(Failure::new(format!("{} has no {missing}", copy.display())).advise(
            "Name a whole copy of a host's /etc/etcd. A cluster that etcdutl cluster did not create needs no directory: \
             see \"Use another issuer\" in the certificate guide",
        ));
    }
    let path = copy.join("etcd.conf");
    let file = read(&path)?;
    let optional = |name: &str| {
        let value = settings::value(&file, name).unwrap_or_default();
        check_setting(&format!("ETCD_{name}"), &value).map_err(|failure| malformed(&path, failure))?;
        Ok::<_, Failure>(value)
    };
    let address = |name: &str| {
        let urls = optional(name)?;
        let first = urls
            .split(',')
            .next()
            .and_then(|url| url.strip_prefix("https://"))
            .and_then(split_host_port);
        let parsed = first.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        parsed.ok_or_else(|| malformed(&path, format!("ETCD_{name} has no https URL with a port")))
    };
    let (own, peer_port) = address("INITIAL_ADVERTISE_PEER_URLS")?;
    let host = parse_hosts(&[format!("{}={own}", optional("NAME")?)])
        .map_err(|failure| malformed(&path, failure))?
        .remove(0);
    let further = |file: &str| {
        let mut names = installer::names(&read_certificates(&copy.join(file))?[0]);
        names.retain(|name| *name != host.address && !LOCAL_NAMES.contains(&&**name));
        Ok::<_, Failure>(names)
    };
    let (sans, mut shared) = (further("peer.pem")?, further("server.pem")?);
    shared.retain(|name| !sans.contains(name));
    Ok(Description {
        format: FORMAT,
        token: optional("INITIAL_CLUSTER_TOKEN")?,
        days,
        client_port: address("ADVERTISE_CLIENT_URLS")?.1,
        peer_port,
        backup_to: optional("BACKUP_TO")?,
        sans: shared,
        hosts: vec![Host {
            sans,
            zone: optional("ZONE")?,
            joins: true,
            ..host
        }],
        clients: vec![Client::admin()],
        client_ca: Generations::FIRST,
        peer_ca: Generations::FIRST,
    })
}

/// The CAs that the hosts need, in PEM. One that some host no longer trusts may have been retired for a reason, so it
/// returns only if a host's own certificate depends on it.
fn trusted(copies: &[PathBuf], role: Role, warnings: &mut Vec<String>) -> Result<String, Failure> {
    let (mut all, mut bundles, mut leaves) = (Vec::new(), Vec::new(), Vec::new());
    for copy in copies {
        let path = copy.join(role.bundle());
        let cas = authority::read_certificates(&read(&path)?).map_err(|reason| malformed(&path, reason))?;
        let mut cas: Vec<String> = cas.iter().map(|(_, der)| authority::to_pem(der)).collect();
        if !all.is_empty() && !cas.iter().any(|ca| all.contains(ca)) {
            return Err(malformed(
                &path,
                "it shares no CA with the hosts before it; leave out an outdated or foreign host",
            ));
        }
        bundles.push(cas.clone());
        cas.retain(|ca| !all.contains(ca));
        all.extend(cas);
        leaves.push(read_certificates(&copy.join(format!("{}.pem", role.host_file())))?.remove(0));
    }
    let is_common = |ca: &String| bundles.iter().all(|bundle| bundle.contains(ca));
    let is_in_use = |ca: &String| {
        let mut cas = Authorities::default();
        cas.add_readable(ca.as_bytes());
        leaves.iter().any(|leaf| authority::has_signed(&cas, leaf))
    };
    all.retain(|ca| is_common(ca) || is_in_use(ca));
    if !all.iter().all(is_common) {
        warnings.push(format!(
            "a host has a certificate from a {} CA that another does not trust. All will trust it until the step finish",
            role.name()
        ));
    }
    Ok(all.concat())
}

/// Nothing is written before [`Directory::write`].
pub(crate) fn rebuild(path: &Path, copies: &[PathBuf], days: u64) -> Result<Directory, Failure> {
    let (first, others) = copies
        .split_first()
        .ok_or_else(|| Failure::arguments("name a copy of each host's /etc/etcd"))?;
    let mut cluster = describe(first, days)?;
    for copy in others {
        let mut other = describe(copy, days)?;
        if (other.client_port, other.peer_port) != (cluster.client_port, cluster.peer_port) {
            return Err(malformed(copy, format!("this host has other ports than {}", first.display())));
        }
        cluster.add_host(other.hosts.remove(0))?;
        other.sans.retain(|name| !cluster.sans.contains(name));
        cluster.sans.extend(other.sans);
    }
    let mut directory = Directory::create(path, cluster.clone())?;
    for path in copies.iter().map(|copy| copy.join(super::revocation::FILE)) {
        if let Some(content) = super::files::read_if_present(&path)? {
            let list = x509::Revoked::read(&content).map_err(|reason| malformed(&path, reason))?;
            directory.revoke(list.serials().map(<[u8]>::to_vec))?;
        }
    }
    directory.description.token = cluster.token;
    for (host, copy) in cluster.hosts.iter().zip(copies) {
        for file in installer::FILES.into_iter().chain(["etcd.conf"]) {
            let place = if file.ends_with("ca.pem") {
                retired(1) + "/"
            } else {
                String::new()
            };
            directory.add(&format!("{place}hosts/{}/{file}", host.name), read(&copy.join(file))?, Kind::Secret);
        }
    }
    for role in Role::BOTH {
        let cas = trusted(copies, role, &mut directory.warnings)?;
        directory.add(&format!("{}.pem", ca_stem(role, 1)), cas, Kind::Public);
    }
    Ok(directory)
}

//! The CAs of the client and the peer port, and the certificate files of each host, as the guide Deploy lays them out.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use testkit::certificates::TestCa;
use testkit::network::address;

use super::endpoints::{Credentials, tls_from_files};
use crate::clients::routes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Client,
    Peer,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Peer => "peer",
        }
    }
}

/// The common name of the load's certificate. That user may use all keys, and nothing else.
pub(crate) const APPLICATION: &str = "application";
/// For the clients of the proxy, which cannot pass on a certificate.
pub(crate) const PASSWORD: &str = "secret";
/// The certificate of the proxy has no common name.
pub(crate) const PROXY: &str = "nameless";
pub(crate) const ROOT: &str = "root";

pub(crate) struct Pki {
    dir: PathBuf,
    hosts: u8,
    /// For each port, the CA that issues certificates.
    issuers: [TestCa; 2],
    serial: u64,
    pub application: Credentials,
    pub root: Credentials,
}

/// The file of the CAs that all hosts trust on this port.
pub(crate) fn ca_file(dir: &Path, port: Port) -> PathBuf {
    dir.join(format!("{}-ca.pem", port.name()))
}

/// One file holds a certificate and its key, so that a rotation replaces both at once.
pub(crate) fn key_pair_file(dir: &Path, port: Port, name: &str) -> PathBuf {
    dir.join(format!("{name}-{}.pem", port.name()))
}

/// The flags for mTLS on both ports of a host.
pub(crate) fn flags(dir: &Path, host: u8) -> Vec<String> {
    let of_port = |(port, prefix): (Port, &str)| {
        let key_pair = key_pair_file(dir, port, &format!("m{host}"));
        [
            format!("--{prefix}client-cert-auth"),
            format!("--{prefix}trusted-ca-file={}", ca_file(dir, port).display()),
            format!("--{prefix}cert-file={}", key_pair.display()),
            format!("--{prefix}key-file={}", key_pair.display()),
        ]
    };
    [(Port::Client, ""), (Port::Peer, "peer-")].into_iter().flat_map(of_port).collect()
}

/// The clients of a gateway reach a member through the loopback address.
fn addresses(host: u8) -> Vec<String> {
    let own = [address(host), std::net::Ipv4Addr::LOCALHOST];
    own.into_iter()
        .chain(routes::addresses(host))
        .map(|address| address.to_string())
        .collect()
}

fn install(path: &Path, content: &str) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, content)?;
    fs::rename(temporary, path)
}

fn load(dir: &Path, user: &str) -> anyhow::Result<rustls::ClientConfig> {
    let key_pair = key_pair_file(dir, Port::Client, user);
    tls_from_files(&ca_file(dir, Port::Client), &key_pair, &key_pair)
}

impl Pki {
    /// Creates new CAs, and certificates for the hosts from 1 to `hosts`.
    pub(crate) fn create(dir: &Path, hosts: u8) -> anyhow::Result<Pki> {
        fs::create_dir_all(dir)?;
        let issuers = [TestCa::new(), TestCa::new()];
        let anonymous = || Credentials::new(issuers[0].client(None));
        let mut pki = Pki {
            dir: dir.to_owned(),
            hosts,
            serial: 0,
            application: anonymous(),
            root: anonymous(),
            issuers,
        };
        for port in [Port::Client, Port::Peer] {
            install(&ca_file(dir, port), &pki.issuer_certificate(port)?)?;
            pki.renew_all(port)?;
        }
        Ok(pki)
    }

    fn issuer_certificate(&self, port: Port) -> std::io::Result<String> {
        fs::read_to_string(self.issuers[port as usize].path("ca.pem"))
    }

    fn issue(
        &mut self,
        port: Port,
        name: &str,
        addresses: Vec<String>,
        expiry: Option<SystemTime>,
    ) -> std::io::Result<()> {
        self.serial += 1;
        let issuer = &self.issuers[port as usize];
        issuer.issue_until(name, addresses, vec![ServerAuth, ClientAuth], self.serial, expiry);
        let read = |extension| fs::read_to_string(issuer.path(&format!("{name}.{extension}")));
        install(&key_pair_file(&self.dir, port, name), &(read("pem")? + &read("key")?))
    }

    fn reload_clients(&self) -> anyhow::Result<()> {
        self.application.replace(load(&self.dir, APPLICATION)?);
        self.root.replace(load(&self.dir, ROOT)?);
        Ok(())
    }

    /// Replaces every certificate for this port with one from the current issuer.
    pub(crate) fn renew_all(&mut self, port: Port) -> anyhow::Result<()> {
        for host in 1..=self.hosts {
            self.issue(port, &format!("m{host}"), addresses(host), None)?;
        }
        if port == Port::Client {
            self.issue(port, APPLICATION, Vec::new(), None)?;
            self.issue(port, ROOT, Vec::new(), None)?;
            self.issue(port, PROXY, vec!["proxy.example".to_owned()], None)?;
            self.reload_clients()?;
        }
        Ok(())
    }

    pub(crate) fn issue_expiring(&mut self, host: u8, lifetime: Duration) -> std::io::Result<()> {
        self.issue(
            Port::Client,
            &format!("m{host}"),
            addresses(host),
            Some(SystemTime::now() + lifetime),
        )
    }

    /// Keeps a copy of root's current certificate, and returns the name for [`Self::credentials`].
    pub(crate) fn set_root_aside(&self) -> std::io::Result<&'static str> {
        const NAME: &str = "former-root";
        let file = |name| key_pair_file(&self.dir, Port::Client, name);
        fs::copy(file(ROOT), file(NAME)).map(|_| NAME)
    }

    pub(crate) fn credentials(&self, name: &str) -> anyhow::Result<Credentials> {
        load(&self.dir, name).map(Credentials::new)
    }

    pub(crate) fn root_trusting_only_the_issuer(&self) -> Credentials {
        Credentials::new(self.issuers[Port::Client as usize].client(Some(ROOT)))
    }

    /// Creates a new issuer, and makes all members and clients trust it as well.
    pub(crate) fn add_issuer(&mut self, port: Port) -> anyhow::Result<()> {
        let old = self.issuer_certificate(port)?;
        self.issuers[port as usize] = TestCa::new();
        install(&ca_file(&self.dir, port), &(self.issuer_certificate(port)? + &old))?;
        self.reload_clients()
    }

    pub(crate) fn distrust_old_issuer(&mut self, port: Port) -> anyhow::Result<()> {
        install(&ca_file(&self.dir, port), &self.issuer_certificate(port)?)?;
        self.reload_clients()
    }
}

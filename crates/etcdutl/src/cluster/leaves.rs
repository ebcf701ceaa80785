//! The certificates and keys of the hosts and clients.

use std::path::PathBuf;

use rcgen::KeyPair;
use x509::Authorities;

use super::authority::{self, Authority, Role, Subject};
use super::description::Host;
use super::directory::{Directory, ca_stem};
use super::files::{Kind, Pending, malformed};
use super::settings;
use crate::Failure;

pub(crate) const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate of a host or a client.
pub(crate) struct Leaf {
    owner: String,
    /// Its file without `.pem`, relative to the directory.
    pub stem: String,
    role: Role,
    subject: Subject,
}

/// Where the keys and certificates stay that a CA generation has replaced, relative to the directory.
pub(crate) fn retired(generation: u32) -> String {
    format!("retired/before-ca-{generation}")
}

impl Directory {
    pub(super) fn leaves(&self) -> Vec<Leaf> {
        let of_host = |host: &Host, file: &str, role, shared: &[String]| {
            let mut sans = Vec::new();
            for san in [&host.address].into_iter().chain(&host.sans).chain(shared) {
                if !sans.contains(san) {
                    sans.push(san.clone());
                }
            }
            Leaf {
                owner: host.name.clone(),
                stem: format!("hosts/{}/{file}", host.name),
                role,
                subject: Subject {
                    common_name: format!("{}-{file}", host.name),
                    sans,
                },
            }
        };
        let local = LOCAL_NAMES.map(str::to_owned);
        let mut leaves = Vec::new();
        for host in &self.description.hosts {
            leaves.push(of_host(
                host,
                "server",
                Role::Client,
                &[&self.description.sans[..], &local].concat(),
            ));
            // A peer checks the source address, which for any loopback address is the usual one.
            leaves.push(of_host(
                host,
                "peer",
                Role::Peer,
                if settings::is_loopback(host) { &local } else { &[] },
            ));
        }
        leaves.extend(self.description.clients.iter().map(|client| Leaf {
            owner: client.name.clone(),
            stem: format!("clients/{}/client", client.name),
            role: Role::Client,
            subject: Subject {
                common_name: client.user.clone(),
                sans: Vec::new(),
            },
        }));
        leaves
    }

    /// Issues the certificates that are missing, to be renewed, or from an earlier CA.
    pub(super) fn issue(&mut self, renews: &impl Fn(&str) -> bool) -> Result<(), Failure> {
        for leaf in self.leaves() {
            let [path, key_path] = [".pem", "-key.pem"].map(|end| self.path.join(format!("{}{end}", leaf.stem)));
            let key = self.content(&key_path)?.map(|content| authority::read_key(&content));
            let key = key.transpose().map_err(|reason| malformed(&key_path, reason))?;
            let present = self.content(&path)?.and_then(|content| authority::read_certificates(&content).ok());
            let present = present.map(|mut certificates| certificates.remove(0).0);
            let current = self.current_cas(leaf.role)?;
            let present = present.filter(|certificate| authority::has_signed(&current, certificate));
            let fits = present
                .as_ref()
                .zip(key.as_ref())
                .is_some_and(|(it, key)| it.key_bits() == key.public_key_raw());
            if fits && !renews(&leaf.owner) && !self.switched.contains(&leaf.role) {
                continue;
            }
            let (generation, ca) = self.signer(&leaf)?;
            let key = match key {
                Some(key) if present.is_some() || generation == 1 => key,
                // The old key may be the reason for the rotation, so a later CA never certifies it.
                Some(_) => {
                    self.retire(&leaf, generation)?;
                    self.new_key(key_path, Kind::Secret)?
                }
                None => self.new_key(key_path, Kind::Key)?,
            };
            let client = leaf.subject.sans.is_empty().then(|| leaf.owner.clone());
            let certificate = self.sign(&ca, leaf, &key)?;
            if let Some(client) = client {
                for issued in self.content(&path)?.into_iter().chain([certificate.clone().into_bytes()]) {
                    self.record_issued(&client, &issued);
                }
            }
            self.pending.push(Pending::new(path, certificate, Kind::Public));
        }
        Ok(())
    }

    /// The CAs whose certificates need no replacement.
    fn current_cas(&self, role: Role) -> Result<Authorities, Failure> {
        let (generations, mut cas) = (self.description.generations(role), Authorities::default());
        for generation in [generations.signing, generations.newest] {
            cas.add_readable(self.certificates(&ca_stem(role, generation))?.as_bytes());
        }
        Ok(cas)
    }

    /// Without the old CA's key, a client gets its certificate from the new CA. The hosts accept it after the step
    /// `trust`, whereas a host's own certificate must wait for all clients.
    fn signer(&self, leaf: &Leaf) -> Result<(u32, Authority), Failure> {
        let generations = self.description.generations(leaf.role);
        let is_client = leaf.subject.sans.is_empty();
        let file = |generation, end: &str| self.path.join(format!("{}{end}", ca_stem(leaf.role, generation)));
        for generation in [generations.signing].into_iter().chain(is_client.then_some(generations.newest)) {
            let [path, key_path] = [".pem", "-key.pem"].map(|end| file(generation, end));
            if let Some(key) = self.content(&key_path)? {
                let key = authority::read_key(&key).map_err(|reason| malformed(&key_path, reason))?;
                let certificates = self.certificates(&ca_stem(leaf.role, generation))?;
                let ca = Authority::read(certificates.as_bytes(), key).map_err(|reason| malformed(&path, reason))?;
                return Ok((generation, ca));
            }
        }
        let missing = malformed(
            &file(generations.signing, "-key.pem"),
            format!("is missing, so {}.pem cannot be issued", leaf.stem),
        );
        let next = if !generations.is_rotating() {
            "rotate-ca trust"
        } else if file(generations.newest, "-key.pem").exists() {
            "rotate-ca switch"
        } else {
            "rebuild --help"
        };
        Err(missing.advise(format!(
            "Put that key back, or replace the CA: the next step is etcdutl cluster {next}"
        )))
    }

    /// Files that are already there come from an interrupted attempt, and are the ones that were in use.
    fn retire(&mut self, leaf: &Leaf, generation: u32) -> Result<(), Failure> {
        for name in [".pem", "-key.pem"].map(|end| format!("{}{end}", leaf.stem)) {
            let kept = self.path.join(retired(generation)).join(&name);
            if let Some(content) = self.content(&self.path.join(&name))?
                && !kept.exists()
            {
                self.pending.push(Pending::new(kept, content, Kind::Key));
            }
        }
        Ok(())
    }

    fn new_key(&mut self, path: PathBuf, kind: Kind) -> Result<KeyPair, Failure> {
        let key = KeyPair::generate().map_err(|error| Failure::new(error.to_string()))?;
        self.pending.push(Pending::new(path, key.serialize_pem(), kind));
        Ok(key)
    }

    fn sign(&mut self, ca: &Authority, mut leaf: Leaf, key: &KeyPair) -> Result<String, Failure> {
        let (days, role) = (self.description.days, leaf.role.name());
        let mut issued = ca.issue(&leaf.subject, key, days);
        // A CA with name constraints can sign only the host's own names. The first of them is its address.
        if issued.is_err() && !leaf.subject.sans.is_empty() {
            let address = leaf.subject.sans[0].clone();
            leaf.subject.sans.retain(|san| *san == address || !LOCAL_NAMES.contains(&&**san));
            issued = ca.issue(&leaf.subject, key, days);
            self.warnings
                .push(format!("the CA's name constraints keep localhost out of {}.pem", leaf.stem));
        }
        if ca.expiry < authority::days_from_now(days) - 86_400 {
            let time = backup::Moment { seconds: ca.expiry }.rfc3339();
            self.warn_once(format!("the {role} CA expires at {time}, and its certificates with it"));
        }
        issued.map_err(|reason| Failure::new(format!("the {role} CA cannot sign {}.pem: {reason}", leaf.stem)))
    }
}

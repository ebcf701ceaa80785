//! A cluster's directory: reads the description and the CAs, and derives the files of the hosts and clients.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use compat::errno;
use rcgen::KeyPair;

use super::authority::{self, Authority, ExistingCa, Role, Subject};
use super::description::{Client, Description, FORMAT, Generations, Host};
use super::files::{
    Kind, Pending, create_directory, failed, lock, malformed, read, read_ca, read_certificates, read_if_present,
};
use super::{installer, revocation, settings, shared};
use crate::Failure;

const DESCRIPTION: &str = "cluster.json";
const JOIN_ONLY: &str = "from now on, these files only join the existing cluster. If it has never started, give \
    install.sh the option --new-cluster on each host";

/// A certificate in the directory.
pub(crate) struct Expiry {
    /// Relative to the directory.
    pub file: String,
    /// In Unix time.
    pub seconds: i64,
}

pub(crate) struct Directory {
    pub path: PathBuf,
    pub description: Description,
    pub warnings: Vec<String>,
    /// The files that are not written yet, in the order in which they must be.
    pub(super) pending: Vec<Pending>,
    has_new_ca: bool,
    /// The roles whose new CA also verifies the old certificates, so that those cannot be told from new ones.
    pub(super) switched: Vec<Role>,
    /// Held until the command ends. `None` if the directory does not exist yet.
    lock: Option<File>,
}

pub(crate) fn ca_stem(role: Role, generation: u32) -> String {
    format!("ca/{}-{generation}", role.name())
}

impl Directory {
    /// For a new cluster. Nothing is written before [`Directory::write`].
    pub(crate) fn create(path: &Path, mut description: Description) -> Result<Directory, Failure> {
        let lock = match fs::read_dir(path).map(|mut entries| entries.next().is_none()) {
            Ok(true) => Some(lock(path)?),
            Ok(false) => {
                let advice = "Name a new directory. To change the cluster in this one, see etcdutl cluster --help";
                return Err(Failure::arguments(format!("--output: {} is not empty", path.display())).advise(advice));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                return Err(Failure::arguments(format!("--output: {}", errno::at_path("open", path, &error))));
            }
        };
        let random = authority::random_bytes().map_err(Failure::new)?;
        description.token = format!("{:032x}", u128::from_be_bytes(random));
        Ok(Directory::new(path, description, lock))
    }

    pub(crate) fn open(path: &Path) -> Result<Directory, Failure> {
        #[derive(serde::Deserialize)]
        struct Versioned {
            format: u64,
        }
        let advice = "--dir must name the directory that etcdutl cluster init has written";
        let lock = lock(path).map_err(|failure| if path.exists() { failure } else { failure.advise(advice) })?;
        let file = path.join(DESCRIPTION);
        let content = read(&file).map_err(|failure| failure.advise(advice))?;
        let Versioned { format } = serde_json::from_slice(&content).map_err(|error| malformed(&file, error))?;
        if format != FORMAT {
            return Err(malformed(
                &file,
                format!("format {format} is not supported; use the etcdutl that wrote it"),
            ));
        }
        let description: Description = serde_json::from_slice(&content).map_err(|error| malformed(&file, error))?;
        for name in description.names() {
            super::description::check_client_name(name).map_err(|failure| malformed(&file, failure))?;
        }
        Ok(Directory::new(path, description, Some(lock)))
    }

    fn new(path: &Path, description: Description, lock: Option<File>) -> Directory {
        Directory {
            path: path.to_owned(),
            description,
            warnings: Vec::new(),
            pending: Vec::new(),
            has_new_ca: false,
            switched: Vec::new(),
            lock,
        }
    }

    pub(super) fn add(&mut self, name: &str, content: impl Into<Vec<u8>>, kind: Kind) {
        self.pending.push(Pending::new(self.path.join(name), content, kind));
    }

    pub(super) fn warn_once(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// What a file will hold once the pending ones are written.
    pub(super) fn content(&self, path: &Path) -> Result<Option<Vec<u8>>, Failure> {
        match self.pending.iter().rfind(|file| file.path == path) {
            Some(file) => Ok(Some(file.content.clone())),
            None => read_if_present(path),
        }
    }

    /// Makes a CA the newest of its role: one of `existing`, or else a new one.
    pub(crate) fn add_ca(&mut self, role: Role, existing: &[ExistingCa]) -> Result<(), Failure> {
        let stem = ca_stem(role, self.description.generations(role).newest);
        let ca = match existing.iter().find(|ca| ca.role == role) {
            Some(files) => {
                let of_flag = |text| Failure::arguments(format!("--{}: {text}", role.flags().join(", --")));
                let ca = read_ca(&files.certificate, &files.key).map_err(|failure| of_flag(failure.text))?;
                let subject = Subject {
                    common_name: "test".to_owned(),
                    sans: Vec::new(),
                };
                let key = KeyPair::generate().map_err(|error| Failure::new(error.to_string()))?;
                ca.issue(&subject, &key, 1).map_err(of_flag)?;
                if role == Role::Client && !ca.has_root {
                    let warning = "--ca-cert is an intermediate CA, so clients that use OpenSSL also need its root in their CA file";
                    self.warnings.push(warning.to_owned());
                }
                ca
            }
            // The name is unique, also after a rebuild, so that clients and operators can tell all CAs apart.
            None => {
                let generation = self.description.generations(role).newest;
                let random = u32::from_be_bytes(authority::random_bytes().map_err(Failure::new)?);
                Authority::generate(&format!("etcd {} CA {generation} {random:08x}", role.name()))
                    .map_err(Failure::new)?
            }
        };
        self.add(&format!("{stem}-key.pem"), ca.key().serialize_pem(), Kind::Key);
        self.add(&format!("{stem}.pem"), ca.pem, Kind::Public);
        self.has_new_ca = true;
        Ok(())
    }

    /// Adds a CA for each role, which is trusted, but signs nothing yet.
    pub(crate) fn begin_rotation(&mut self, roles: &[Role], existing: &[ExistingCa]) -> Result<(), Failure> {
        for ca in existing {
            if self.is_vouched_for_by(ca)? {
                self.warnings.push(format!(
                    "--{} has an earlier CA or its root, so old certificates can stay valid after this rotation",
                    ca.role.flags()[0]
                ));
            }
        }
        roles.iter().try_for_each(|role| self.add_generation(*role, existing))
    }

    fn add_generation(&mut self, role: Role, existing: &[ExistingCa]) -> Result<(), Failure> {
        // An interrupted command can have left a key that the description does not list.
        let has_key = |generation| self.path.join(format!("{}-key.pem", ca_stem(role, generation))).exists();
        let mut generation = self.description.generations(role).newest + 1;
        while has_key(generation) {
            generation += 1;
        }
        self.description.generations_mut(role).newest = generation;
        self.add_ca(role, existing)
    }

    /// Makes the newest CA of a role issue all its certificates.
    pub(crate) fn switch(&mut self, role: Role) -> Result<(), Failure> {
        let generations = self.description.generations_mut(role);
        generations.signing = generations.newest;
        let [old, new] = [generations.oldest, generations.newest].map(|generation| ca_stem(role, generation));
        let (old, new) = (self.certificates(&old)?, self.certificates(&new)?);
        if authority::vouches_for(new.as_bytes(), old.as_bytes()).map_err(Failure::new)? {
            self.switched.push(role);
        }
        Ok(())
    }

    /// Whether this is the newest CA of its role.
    pub(crate) fn is_newest(&self, ca: &ExistingCa) -> bool {
        let stem = ca_stem(ca.role, self.description.generations(ca.role).newest);
        let stored = read(&self.path.join(format!("{stem}.pem")));
        read_ca(&ca.certificate, &ca.key).is_ok_and(|given| stored.is_ok_and(|stored| stored == given.pem.as_bytes()))
    }

    /// Whether this CA's file keeps valid what any generation of either role has signed, or can sign.
    pub(crate) fn is_vouched_for_by(&self, ca: &ExistingCa) -> Result<bool, Failure> {
        let given = read(&ca.certificate)?;
        for role in Role::BOTH {
            for generation in 1..=self.description.generations(role).newest {
                let Some(held) = self.content(&self.path.join(ca_stem(role, generation) + ".pem"))? else {
                    continue;
                };
                if authority::vouches_for(&given, &held).map_err(|reason| malformed(&ca.certificate, reason))? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The CAs that a port trusts, the newest first.
    fn trusted(&self, role: Role) -> Vec<String> {
        let Generations { oldest, newest, .. } = self.description.generations(role);
        let mut generations = vec![newest, oldest];
        generations.dedup();
        generations.into_iter().map(|generation| ca_stem(role, generation)).collect()
    }

    /// A CA's file.
    pub(super) fn certificates(&self, stem: &str) -> Result<String, Failure> {
        let path = self.path.join(format!("{stem}.pem"));
        let content = self.content(&path)?.map_or_else(|| read(&path), Ok)?;
        authority::read_certificates(&content).map_err(|reason| malformed(&path, reason))?;
        Ok(String::from_utf8_lossy(&content).into_owned())
    }

    fn bundle(&self, role: Role) -> Result<String, Failure> {
        self.trusted(role).iter().map(|stem| self.certificates(stem)).collect()
    }

    /// Two intermediate CAs are no separation either, if both files include their root.
    fn warn_of_shared_ca(&mut self) -> Result<(), Failure> {
        let newest = |role| self.certificates(&ca_stem(role, self.description.generations(role).newest));
        let [client, peer] =
            [newest(Role::Client)?, newest(Role::Peer)?].map(|text| x509::pem::blocks(text.as_bytes()));
        if client.iter().any(|certificate| peer.contains(certificate)) {
            let warning = "both ports trust the same CA, so every client certificate passes as a member's";
            self.warnings.push(warning.to_owned());
        }
        Ok(())
    }

    /// The clients whose files have been handed over or deleted.
    pub(crate) fn absent_clients(&self) -> Vec<&str> {
        let names = self.description.clients.iter().map(|client| &*client.name);
        names
            .filter(|name| !self.path.join(format!("clients/{name}/client.pem")).exists())
            .collect()
    }

    /// Without those of [`Directory::absent_clients`].
    pub(crate) fn expiries(&self) -> Result<Vec<Expiry>, Failure> {
        let cas = Role::BOTH.into_iter().flat_map(|role| self.trusted(role));
        let files = cas
            .chain(self.leaves().into_iter().map(|leaf| leaf.stem))
            .map(|stem| format!("{stem}.pem"));
        let describe = |file: String| {
            let certificates = read_certificates(&self.path.join(&file))?;
            let seconds = certificates.iter().map(x509::Certificate::expiry).min().unwrap_or(0);
            Ok(Expiry { file, seconds })
        };
        files
            .filter(|file| !file.starts_with("clients/") || self.path.join(file).exists())
            .map(describe)
            .collect()
    }

    /// Gives these variables in the chosen hosts' `etcd.conf` their generated values. The operator's other changes
    /// stay.
    pub(crate) fn update_settings(&mut self, is_chosen: impl Fn(&Host) -> bool, names: &[&str]) -> Result<(), Failure> {
        for host in self.description.hosts.clone().iter().filter(|host| is_chosen(host)) {
            let file = format!("hosts/{}/etcd.conf", host.name);
            if let Some(present) = self.content(&self.path.join(&file))? {
                let updated = settings::update(&present, &settings::of_member(&self.description, host), names);
                self.add(&file, updated, Kind::Secret);
            }
        }
        Ok(())
    }

    /// Also brings the files of earlier releases up to date.
    fn add_settings(&mut self, host: &Host) -> Result<(), Failure> {
        let file = format!("hosts/{}/etcd.conf", host.name);
        let Some(present) = self.content(&self.path.join(&file))? else {
            self.add(&file, settings::of_member(&self.description, host), Kind::Secret);
            return Ok(());
        };
        let mut names = Vec::new();
        if settings::value(&present, "STRICT_BOOTSTRAP").is_none() {
            names.push("STRICT_BOOTSTRAP");
        }
        if settings::value(&present, "INITIAL_CLUSTER_STATE").as_deref() != Some("existing") {
            names.extend(["INITIAL_CLUSTER", "INITIAL_CLUSTER_STATE"]);
            self.warn_once(JOIN_ONLY.to_owned());
        }
        self.update_settings(|other| other == host, &names)
    }

    /// Brings all files in line with the description, and renews the certificates of the chosen hosts and clients.
    pub(crate) fn write(&mut self, renews: impl Fn(&str) -> bool) -> Result<(), Failure> {
        if self.has_new_ca {
            self.warn_of_shared_ca()?;
        }
        let (shared, revoked) = (self.shared_settings()?, self.revoke([])?);
        let description = self.description.clone();
        let json = serde_json::to_string_pretty(&description).map_err(|error| Failure::new(error.to_string()))?;
        self.add(DESCRIPTION, json + "\n", Kind::Secret);
        let absolute = std::path::absolute(&self.path).map_err(|error| failed("stat", &self.path, &error))?;
        for Client { name: client, .. } in &description.clients {
            let variables = settings::of_client(&description, &absolute.join("clients").join(client));
            self.add(&format!("clients/{client}/ca.pem"), self.bundle(Role::Client)?, Kind::Public);
            self.add(&format!("clients/{client}/etcdctl.env"), variables, Kind::Public);
        }
        self.issue(&renews)?;
        for host in &description.hosts {
            for role in Role::BOTH {
                self.add(&format!("hosts/{}/{}", host.name, role.bundle()), self.bundle(role)?, Kind::Public);
            }
            self.add_settings(host)?;
            let file = format!("hosts/{}/etcd.conf", host.name);
            let own = self.content(&self.path.join(&file))?.unwrap_or_default();
            self.add(&file, shared::with_copy(&own, &shared), Kind::Secret);
            self.add(&format!("hosts/{}/{}", host.name, revocation::FILE), revoked.clone(), Kind::Public);
            self.add(&format!("hosts/{}/etcd.service", host.name), settings::unit(), Kind::Public);
            self.add(
                &format!("hosts/{}/install.sh", host.name),
                installer::script(self, host)?,
                Kind::Script,
            );
        }
        create_directory(&self.path)?;
        if self.lock.is_none() {
            self.lock = Some(lock(&self.path)?);
        }
        self.pending.drain(..).try_for_each(|file| file.write())
    }
}

//! A cluster's directory: reads the description and the CAs, and derives the files of the hosts and clients.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use compat::errno;
use rcgen::KeyPair;
use world::Disk as _;
use world::os::OsDisk;

use super::authority::{self, Authority, ExistingCa, Role, Subject};
use super::description::{Client, Description, FORMAT, Generations, Host};
use super::settings;
use crate::Failure;

const DESCRIPTION: &str = "cluster.json";
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// Far more than a CA bundle, and far less than a snapshot that was named by mistake.
const MAX_FILE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Key,
    /// It can hold the credentials of a backup target.
    Secret,
    Public,
    Script,
}

struct Pending {
    path: PathBuf,
    content: String,
    kind: Kind,
}

/// A certificate in the directory.
pub struct Expiry {
    /// Relative to the directory.
    pub file: String,
    /// In Unix time.
    pub seconds: i64,
}

/// A certificate of a host or a client.
struct Leaf {
    owner: String,
    /// Its file without `.pem`, relative to the directory.
    stem: String,
    role: Role,
    subject: Subject,
}

pub struct Directory {
    pub path: PathBuf,
    pub description: Description,
    pub warnings: Vec<String>,
    /// CAs that are not written yet, by their file's stem.
    new_cas: BTreeMap<String, Authority>,
    /// Held until the command ends. `None` if the directory does not exist yet.
    lock: Option<File>,
}

fn failed(action: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(errno::at_path(action, path, error))
}

fn malformed(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{}: {reason}", path.display()))
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut content));
    read.map_err(|error| failed("read", path, &error))?;
    Ok(content)
}

fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match path.try_exists() {
        Ok(false) => Ok(None),
        _ => read(path).map(Some),
    }
}

fn read_ca(certificate: &Path, key: &Path) -> Result<Authority, Failure> {
    let pair = authority::read_key(&read(key)?).map_err(|reason| malformed(key, reason))?;
    Authority::read(&read(certificate)?, pair).map_err(|reason| malformed(certificate, reason))
}

fn lock(path: &Path) -> Result<File, Failure> {
    let directory = File::open(path).map_err(|error| failed("open", path, &error))?;
    match directory.try_lock() {
        Err(fs::TryLockError::WouldBlock) => Err(malformed(path, "another etcdutl is changing this directory")),
        // Some network file systems have no locks on directories. Keys are protected without one.
        _ => Ok(directory),
    }
}

fn ca_stem(role: Role, generation: u32) -> String {
    format!("ca/{}-{generation}", role.name())
}

impl Directory {
    /// For a new cluster. Nothing is written before [`Directory::write`].
    pub fn create(path: &Path, mut description: Description) -> Result<Directory, Failure> {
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

    pub fn open(path: &Path) -> Result<Directory, Failure> {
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
            new_cas: BTreeMap::new(),
            lock,
        }
    }

    /// Makes a CA the newest of its role: one of `existing`, or else a new one.
    pub fn add_ca(&mut self, role: Role, existing: &[ExistingCa]) -> Result<(), Failure> {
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
            // The name is unique, so that a client with several clusters' CAs picks the right one.
            None => {
                let (token, generation) = (&self.description.token, self.description.generations(role).newest);
                Authority::generate(&format!("etcd {} CA {generation} {token:.8}", role.name()))
                    .map_err(Failure::new)?
            }
        };
        self.new_cas.insert(stem, ca);
        Ok(())
    }

    /// Adds a CA that is trusted, but signs nothing yet.
    pub fn begin_rotation(&mut self, role: Role, existing: &[ExistingCa]) -> Result<(), Failure> {
        // An interrupted command can have left a key that the description does not list.
        let has_key = |generation| self.path.join(format!("{}-key.pem", ca_stem(role, generation))).exists();
        let mut generation = self.description.generations(role).newest + 1;
        while has_key(generation) {
            generation += 1;
        }
        self.description.generations_mut(role).newest = generation;
        self.add_ca(role, existing)
    }

    /// Whether this is the newest CA of its role.
    pub fn is_newest(&self, ca: &ExistingCa) -> bool {
        let stem = ca_stem(ca.role, self.description.generations(ca.role).newest);
        let stored = read(&self.path.join(format!("{stem}.pem")));
        read_ca(&ca.certificate, &ca.key).is_ok_and(|given| stored.is_ok_and(|stored| stored == given.pem.as_bytes()))
    }

    /// The CAs that a port trusts, the newest first.
    fn trusted(&self, role: Role) -> Vec<String> {
        let Generations { oldest, newest, .. } = self.description.generations(role);
        let mut generations = vec![newest, oldest];
        generations.dedup();
        generations.into_iter().map(|generation| ca_stem(role, generation)).collect()
    }

    /// A CA's file.
    fn certificates(&self, stem: &str) -> Result<String, Failure> {
        if let Some(ca) = self.new_cas.get(stem) {
            return Ok(ca.pem.clone());
        }
        let path = self.path.join(format!("{stem}.pem"));
        let content = read(&path)?;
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

    fn leaves(&self) -> Vec<Leaf> {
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

    pub fn expiries(&self) -> Result<Vec<Expiry>, Failure> {
        let cas = Role::BOTH.into_iter().flat_map(|role| self.trusted(role));
        let describe = |stem: String| {
            let file = format!("{stem}.pem");
            let path = self.path.join(&file);
            let certificates =
                authority::read_certificates(&read(&path)?).map_err(|reason| malformed(&path, reason))?;
            let seconds = certificates.iter().map(|(certificate, _)| certificate.expiry()).min().unwrap_or(0);
            Ok(Expiry { file, seconds })
        };
        cas.chain(self.leaves().into_iter().map(|leaf| leaf.stem)).map(describe).collect()
    }

    /// Brings all files in line with the description, and renews the certificates of the chosen hosts and clients.
    pub fn write(&mut self, renews: impl Fn(&str) -> bool) -> Result<(), Failure> {
        if !self.new_cas.is_empty() {
            self.warn_of_shared_ca()?;
        }
        let mut files = Vec::new();
        let mut add = |name: String, content: String, kind| {
            let path = self.path.join(name);
            files.push(Pending { path, content, kind });
        };
        for (stem, ca) in &self.new_cas {
            add(format!("{stem}-key.pem"), ca.key().serialize_pem(), Kind::Key);
            add(format!("{stem}.pem"), ca.pem.clone(), Kind::Public);
        }
        let description = &self.description;
        let json = serde_json::to_string_pretty(description).map_err(|error| Failure::new(error.to_string()))?;
        add(DESCRIPTION.to_owned(), json + "\n", Kind::Secret);
        for role in Role::BOTH {
            let bundle = self.bundle(role)?;
            for host in &description.hosts {
                add(format!("hosts/{}/{}", host.name, role.bundle()), bundle.clone(), Kind::Public);
            }
        }
        for host in &description.hosts {
            let settings = format!("hosts/{}/etcd.conf", host.name);
            // The operator may have added settings.
            if !self.path.join(&settings).exists() {
                add(settings, settings::of_member(description, host), Kind::Secret);
            }
            add(format!("hosts/{}/etcd.service", host.name), settings::unit(), Kind::Public);
            add(
                format!("hosts/{}/install.sh", host.name),
                settings::INSTALL_SCRIPT.to_owned(),
                Kind::Script,
            );
        }
        let absolute = std::path::absolute(&self.path).map_err(|error| failed("stat", &self.path, &error))?;
        for Client { name: client, .. } in &description.clients {
            let variables = settings::of_client(description, &absolute.join("clients").join(client));
            add(format!("clients/{client}/ca.pem"), self.bundle(Role::Client)?, Kind::Public);
            add(format!("clients/{client}/etcdctl.env"), variables, Kind::Public);
        }
        for role in Role::BOTH {
            files.extend(self.issue(role, &renews)?);
        }
        create_directory(&self.path)?;
        if self.lock.is_none() {
            self.lock = Some(lock(&self.path)?);
        }
        files.iter().try_for_each(Pending::write)
    }

    /// The keys and certificates of one CA that are missing, to be renewed, or from another CA.
    fn issue(&mut self, role: Role, renews: &impl Fn(&str) -> bool) -> Result<Vec<Pending>, Failure> {
        let stem = ca_stem(role, self.description.generations(role).signing);
        let ca_file = self.path.join(format!("{stem}.pem"));
        let ca = match self.new_cas.remove(&stem) {
            Some(ca) => ca,
            None => read_ca(&ca_file, &self.path.join(format!("{stem}-key.pem")))?,
        };
        let mut files = Vec::new();
        for mut leaf in self.leaves().into_iter().filter(|leaf| leaf.role == role) {
            let [path, key_path] = [".pem", "-key.pem"].map(|end| self.path.join(format!("{}{end}", leaf.stem)));
            let key = match read_if_present(&key_path)? {
                Some(content) => authority::read_key(&content).map_err(|reason| malformed(&key_path, reason))?,
                None => {
                    let key = KeyPair::generate().map_err(|error| Failure::new(error.to_string()))?;
                    let (path, content, kind) = (key_path, key.serialize_pem(), Kind::Key);
                    files.push(Pending { path, content, kind });
                    key
                }
            };
            let present = read_if_present(&path)?.and_then(|content| authority::read_certificates(&content).ok());
            let fits = |(certificate, _): &(x509::Certificate, _)| {
                ca.has_signed(certificate) && certificate.key_bits() == key.public_key_raw()
            };
            if renews(&leaf.owner) || !present.is_some_and(|certificates| fits(&certificates[0])) {
                let mut issued = ca.issue(&leaf.subject, &key, self.description.days);
                // A CA with name constraints can sign only the host's own names. The first of them is its address.
                if issued.is_err() && !leaf.subject.sans.is_empty() {
                    let address = leaf.subject.sans[0].clone();
                    leaf.subject.sans.retain(|san| *san == address || !LOCAL_NAMES.contains(&&**san));
                    issued = ca.issue(&leaf.subject, &key, self.description.days);
                    self.warnings
                        .push(format!("the CA's name constraints keep localhost out of {}.pem", leaf.stem));
                }
                let content = issued.map_err(|reason| {
                    Failure::new(format!("the {} CA cannot sign {}.pem: {reason}", role.name(), leaf.stem))
                })?;
                files.push(Pending {
                    path,
                    content,
                    kind: Kind::Public,
                });
            }
        }
        if !files.is_empty() && ca.expiry < authority::days_from_now(self.description.days) - 86_400 {
            let time = backup::Moment { seconds: ca.expiry }.rfc3339();
            self.warnings
                .push(format!("the {} CA expires at {time}, and its certificates with it", role.name()));
        }
        Ok(files)
    }
}

fn create_directory(path: &Path) -> Result<(), Failure> {
    let created = OsDisk::default().create_dir_durably(path, 0o700);
    created.map_err(|(_, error)| failed("mkdir", path, &error))
}

impl Pending {
    /// Writes the file completely or not at all.
    fn write(&self) -> Result<(), Failure> {
        if self.kind != Kind::Key && fs::read(&self.path).is_ok_and(|present| present == self.content.as_bytes()) {
            return Ok(());
        }
        let parent = self.path.parent().unwrap_or(Path::new("."));
        create_directory(parent)?;
        let mode = match self.kind {
            Kind::Key | Kind::Secret => 0o600,
            Kind::Public => 0o644,
            Kind::Script => 0o755,
        };
        let write = || -> io::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(parent)?;
            file.write_all(self.content.as_bytes())?;
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file().sync_all()?;
            if self.kind == Kind::Key {
                file.persist_noclobber(&self.path)?
            } else {
                file.persist(&self.path)?
            };
            File::open(parent)?.sync_all()
        };
        write().map_err(|error| failed("write", &self.path, &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_command_finds_the_directory_locked() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock(dir.path()).unwrap();
        assert!(lock(dir.path()).unwrap_err().text.contains("another etcdutl"));
    }
}

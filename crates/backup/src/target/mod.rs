//! Where backups are stored: directories one level deep, with objects that appear completely or not at all.

mod aws;
mod cloud;
mod directory;
mod listing;
mod location;
mod providers;
mod read_only;
mod transport;

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use url::Url;

use crate::object::HistoryName;
use crate::seal::{Identities, Recipients};
use location::Location;
pub use location::redact;

/// The suffix of encrypted objects.
pub const ENCRYPTED: &str = ".age";

/// An object in a directory listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    pub name: String,
    pub size: u64,
}

/// An object that is being written. It exists durably once `finish` returns, and never appears if dropped before that.
pub trait Upload: Write + Send {
    /// # Errors
    /// The write failed. The object may or may not exist.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// A file system, an object store, or a simulation of one. Calls block, and errors name the object.
pub trait Store: Send + Sync {
    /// The names of the top-level directories.
    fn folders(&self) -> io::Result<Vec<String>>;
    /// The objects whose names sort after `after`.
    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Item>>;
    fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>>;
    /// `size` is an estimate.
    fn write(&self, path: &str, size: u64) -> io::Result<Box<dyn Upload>>;
    /// A missing object is not an error.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// As [`Store::list`], in the order of names. A remote store holds only one page of them in memory.
    fn list_each(&self, folder: &str, after: &str, visit: &mut dyn FnMut(Item)) -> io::Result<()> {
        let mut items = self.list(folder, after)?;
        items.sort_unstable();
        items.into_iter().for_each(visit);
        Ok(())
    }

    fn remove_all(&self, paths: &[String]) -> io::Result<()> {
        paths.iter().try_for_each(|path| self.remove(path))
    }

    /// Creates a directory. Writes do not create one, so that they fail when a share is unmounted.
    fn create_folder(&self, _folder: &str) -> io::Result<()> {
        Ok(())
    }

    /// Removes a directory whose objects are gone, with any partial uploads that listings omit.
    fn remove_folder(&self, _folder: &str) -> io::Result<()> {
        Ok(())
    }

    /// How many objects are worth reading at once.
    fn parallelism(&self) -> usize {
        4
    }
}

/// A backup location, with its encryption keys. Cheap to clone, and usable from any thread.
#[derive(Clone)]
pub struct Target {
    store: Arc<dyn Store>,
    /// Without credentials, parameters or history.
    url: String,
    parameters: String,
    history: Option<HistoryName>,
    recipients: Recipients,
    identities: Arc<Identities>,
    warnings: Vec<String>,
}

/// Adds an age identity file to a target's URL, for decrypting its objects.
pub fn with_identity(url: &str, file: &str) -> String {
    match Url::parse(url) {
        Ok(mut url) => url.query_pairs_mut().append_pair("identity", file).finish().to_string(),
        // `Target::open` reports the invalid URL.
        Err(_) => url.to_owned(),
    }
}

impl Target {
    /// The target that a URL names, or one history in it. Sends no request.
    ///
    /// # Errors
    /// The URL or the store's configuration is invalid.
    pub fn open(text: &str) -> Result<Target, String> {
        Target::open_with(text, false)
    }

    /// As [`Target::open`], for a command that would lose its work on an error: requests are retried for minutes.
    ///
    /// # Errors
    /// As [`Target::open`].
    pub fn open_with_long_retries(text: &str) -> Result<Target, String> {
        Target::open_with(text, true)
    }

    fn open_with(text: &str, has_long_retries: bool) -> Result<Target, String> {
        let wanted = "a backup's URL is file:///path, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix";
        let shown = redact(text);
        if text.starts_with('/') {
            return Err(format!("{shown}: write a directory as file://{shown}: {wanted}"));
        }
        let mut location = Location::parse(text).map_err(|error| format!("{shown}: {error}: {wanted}"))?;
        location.has_long_retries = has_long_retries;
        let parameters = location.addressing();
        let identities = Arc::new(Identities::new(location.take_all("identity")));
        let store: Arc<dyn Store> = match location.url.scheme() {
            "file" => Arc::new(
                directory::DirectoryStore::new(&location.url).map_err(|why| format!("{shown}: {why}: {wanted}"))?,
            ),
            "s3" | "gs" | "az" => Arc::new(providers::open(&mut location).map_err(|why| format!("{shown}: {why}"))?),
            other => return Err(format!("{shown}: {other}:// is not supported: {wanted}")),
        };
        location.check_all_taken().map_err(|why| format!("{shown}: {why}"))?;
        Ok(Target {
            parameters,
            history: location.history,
            identities,
            warnings: location.warnings(),
            ..Target::on(store, location.url.as_str().trim_end_matches('/'))
        })
    }

    /// A target on any store; `url` appears in messages.
    pub fn on(store: Arc<dyn Store>, url: &str) -> Target {
        Target {
            store,
            url: url.to_owned(),
            parameters: String::new(),
            history: None,
            recipients: Recipients::default(),
            identities: Arc::default(),
            warnings: Vec::new(),
        }
    }

    /// The same target, encrypting new objects to `recipients`.
    #[must_use]
    pub fn sealed_for(self, recipients: Recipients) -> Target {
        Target { recipients, ..self }
    }

    /// The same target, refusing every change.
    #[must_use]
    pub fn read_only(self) -> Target {
        let store = Arc::new(read_only::ReadOnly(self.store));
        Target { store, ..self }
    }

    /// The same target, restricted to one history or to none.
    #[must_use]
    pub fn with_history(&self, history: Option<HistoryName>) -> Target {
        Target { history, ..self.clone() }
    }

    /// The history that the URL names.
    pub fn history(&self) -> Option<HistoryName> {
        self.history
    }

    /// What has to follow the displayed URL to reach the same store: empty, or a query without secrets.
    pub fn parameters(&self) -> &str {
        &self.parameters
    }

    pub fn recipients(&self) -> &Recipients {
        &self.recipients
    }

    /// The parts of the URL that have no effect.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// The directory of a `file://` target.
    pub fn directory(&self) -> Option<PathBuf> {
        let url = Url::parse(&self.url).ok()?;
        if url.scheme() == "file" { url.to_file_path().ok() } else { None }
    }

    /// Whether `text` looks like a target's URL rather than a file name.
    pub fn is_url(text: &str) -> bool {
        text.contains("://")
    }

    /// The names of the directories, in any order. A target that does not exist yet has none.
    ///
    /// # Errors
    /// The store's error.
    pub fn dirs(&self) -> io::Result<Vec<String>> {
        match self.history {
            Some(history) => Ok(vec![history.to_string()]),
            None => self.store.folders(),
        }
    }

    /// The objects of a history after this name, sorted, by their stored names.
    ///
    /// # Errors
    /// The store's error.
    pub(crate) fn objects(&self, history: HistoryName, after: &str) -> io::Result<Vec<Item>> {
        let mut items = self.store.list(&history.to_string(), after)?;
        items.sort_unstable();
        Ok(items)
    }

    /// Reads an object by its stored name, decrypting it if necessary.
    ///
    /// # Errors
    /// The store's error. `PermissionDenied` without the right key; `InvalidData` if the encryption is corrupt.
    pub fn open_object(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        let object = self.store.read(path)?;
        match path.ends_with(ENCRYPTED) {
            true => self.identities.open(&format!("{self}/{path}"), object),
            false => Ok(object),
        }
    }

    /// Writes an object in an existing directory, encrypting it if its stored name says so.
    ///
    /// # Errors
    /// The store's error.
    pub fn create_object(&self, path: &str, size: u64) -> io::Result<Box<dyn Upload>> {
        let upload = self.store.write(path, size)?;
        if path.ends_with(ENCRYPTED) {
            self.recipients.seal(upload)
        } else {
            Ok(upload)
        }
    }

    /// As [`Target::objects`], but with the `.age` suffix stripped. `read`, `write`, `put` and `remove` take such
    /// names.
    ///
    /// # Errors
    /// The store's error.
    #[cfg(test)]
    pub(crate) fn list(&self, dir: &str, after: &str) -> io::Result<Vec<Item>> {
        let mut items = self.store.list(dir, after)?;
        for item in &mut items {
            if let Some(bare) = item.name.strip_suffix(ENCRYPTED) {
                item.name.truncate(bare.len());
            }
        }
        items.sort_unstable();
        items.dedup_by(|later, item| later.name == item.name);
        Ok(items)
    }

    /// Opens an object, whether it is stored in plain text or encrypted.
    ///
    /// # Errors
    /// As [`Target::open_object`].
    #[cfg(test)]
    pub(crate) fn read(&self, path: &str) -> io::Result<Box<dyn Read + Send>> {
        let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        match self.open_object(path) {
            Err(plain) if is_missing(&plain) => {
                let encrypted = self.open_object(&format!("{path}{ENCRYPTED}"));
                encrypted.map_err(|error| if is_missing(&error) { plain } else { error })
            }
            opened => opened,
        }
    }

    /// Starts a streaming write of about `size` bytes. It creates the directory, and replaces an object of the same
    /// name.
    ///
    /// # Errors
    /// The store's error.
    pub(crate) fn write(&self, path: &str, size: u64) -> io::Result<Box<dyn Upload>> {
        self.store.create_folder(path.rsplit_once('/').map_or("", |(dir, _)| dir))?;
        let suffix = if self.recipients.is_empty() { "" } else { ENCRYPTED };
        self.create_object(&format!("{path}{suffix}"), size)
    }

    /// Writes a complete object.
    ///
    /// # Errors
    /// The store's error.
    pub fn put(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        let mut upload = self.write(path, bytes.len() as u64)?;
        upload.write_all(bytes)?;
        upload.finish()
    }

    /// Removes an object. A missing one is not an error.
    ///
    /// # Errors
    /// The store's error.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        self.store.remove_all(&[format!("{path}{ENCRYPTED}"), path.to_owned()])
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.url)
    }
}

impl std::fmt::Debug for Target {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "Target({self})")
    }
}

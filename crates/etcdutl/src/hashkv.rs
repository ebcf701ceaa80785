//! `hashkv`: computes from a database file the hash that all members of a cluster share at a revision.

use std::path::Path;

use backend::{Backend, Options};
use mvcc::{HashKv, Store, StoreOptions};
use world::DynDisk;

use crate::{Failure, files};

/// Hashes the key history up to a revision; 0 means the latest. The file is only read. etcd's etcdutl opens it for
/// writing, which invalidates a snapshot's trailing hash.
///
/// # Errors
/// The file cannot be opened, or the revision is compacted or in the future.
pub fn hashkv(disk: &DynDisk, path: &Path, revision: i64) -> Result<HashKv, Failure> {
    let size = files::stat(disk, path)?;
    let options = Options {
        read_only: true,
        initial_map: usize::try_from(size).unwrap_or(0),
        ..Options::default()
    };
    let (backend, _committer) = Backend::open(disk, path, options).map_err(|error| {
        let failure = files::backend_open_failure(&error, path);
        if error.is_locked() {
            return failure;
        }
        let advice = failure.advice.map_or_else(String::new, |advice| format!(": {advice}"));
        Failure::panic("failed to open database").advise(format!("\n{}{advice}", failure.text))
    })?;
    let read = || {
        let (store, _writer) = Store::open(backend, StoreOptions::default(), &mut |_, _| {})?;
        store.hash_kv(revision)
    };
    read().map_err(|error| Failure::new(error.to_string()))
}

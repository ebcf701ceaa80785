//! `etcdutl cluster`: the certificates and settings of a new cluster, in a directory on the operator's machine.
//!
//! Invariants:
//!
//! - `cluster.json`, `settings.conf`, the CAs and the records of client certificates are the only state. Each command
//!   changes those, and then derives all other files from them, so a command that was interrupted can be repeated. Only
//!   `init` and `rebuild` need an empty directory again.
//! - Every file is computed and verified before the first is written, so bad input writes nothing.
//! - No key that was in use is deleted, and no CA key is copied to a host or a client. A renewal keeps the key. A new
//!   CA certifies only new keys, and the old ones move to `retired`.
//! - The files form a cluster only while all hosts are empty, and never once a host has been added or removed.

mod authority;
pub(crate) mod description;
mod directory;
mod files;
mod installer;
mod leaves;
mod rebuild;
mod revocation;
mod settings;
mod shared;
pub(crate) mod steps;

pub(crate) use authority::{CA_DAYS, ExistingCa, Role, unix_now};
pub(crate) use directory::{Directory, Expiry};
pub(crate) use rebuild::rebuild;
pub(crate) use settings::OWN_URLS;

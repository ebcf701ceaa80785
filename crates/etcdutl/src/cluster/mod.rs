//! `etcdutl cluster`: the certificates and settings of a new cluster, in a directory on the operator's machine.
//!
//! Invariants:
//!
//! - `cluster.json` and the CAs are the only state. Each command changes the description, and then derives all other
//!   files from it, so a command that was interrupted can be repeated. Only `init` needs an empty directory again.
//! - Every file is computed and verified before the first is written, so bad input writes nothing.
//! - No key is overwritten or deleted, and no CA key is copied to a host or a client. A renewal keeps the key, so a host
//!   replaces a single file, and never has a certificate that does not match its key.

mod authority;
pub mod description;
mod directory;
mod settings;
pub mod steps;

pub use authority::{CA_DAYS, ExistingCa, Role, unix_now};
pub use directory::{Directory, Expiry};

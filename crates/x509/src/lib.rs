//! Certificate verification by the rules of Go's `crypto/x509`, and parsing of PEM files and CRLs.
//!
//! A drop-in replacement for etcd must accept and reject the same certificates, which rules out standard verifiers.
//! They reject some that Go accepts (X.509 version 1, a CA flag on a member's certificate, critical policies), and
//! accept some that it rejects. `tests/chains` records Go's results for hundreds of chains. This crate opens no files
//! or sockets, reads no clock, and knows nothing of the connection.

mod authorities;
mod certificate;
mod chains;
mod constraints;
mod extensions;
mod names;
pub mod pem;
mod policies;
mod refusal;
mod revocation;
mod signature;
mod uri;

pub use authorities::Authorities;
pub use certificate::Certificate;
pub use chains::{Purpose, verify};
pub use names::not_valid_for;
pub use refusal::{Hint, Refusal};
pub use revocation::Revoked;
pub use signature::KeyKind;

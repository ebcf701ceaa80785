//! What a Kubernetes API server stores: its keys, and its values in every encoding.
//!
//! | Module | Job |
//! | --- | --- |
//! | `object` | a value as JSON, and what the tools ask about it |
//! | `protobuf` | decodes built-in types by the table `fields.txt`, which `../generate` writes |
//! | `compression` | expands compressed values |
//! | `order` | a namespace's keys, and the order in which objects can return |

mod compression;
mod object;
mod order;
mod protobuf;

pub use compression::expand;
pub use object::{Object, encryption_key, is_secret};
pub use order::{Namespace, Ownership, UNOWNED_PASSIVE, have_other_owners, have_owned_owners, is_claim, ranks};

//! For Quorate's other crates only. No release promises these items.

pub use crate::net::keep_alive::enable_keep_alive;

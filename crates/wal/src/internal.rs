//! For Quorate's other crates only. No release promises these items.

pub use crate::names::is_leftover;
pub use crate::open::Content;
pub use crate::salvage::{Found, salvage};

//! Turns a client's request into a proposal and keeps who waits for its answer.
//!
//! A request is framed as it is. [`crate::admission::gate`] has made a client's bytes canonical before.

mod ids;
mod waiters;
mod wrap;

pub use ids::RequestIds;
pub use waiters::Waiters;
pub(crate) use wrap::HEADER_TAG;
pub use wrap::{wrap, wrapped_len};

pub use crate::request::Body;

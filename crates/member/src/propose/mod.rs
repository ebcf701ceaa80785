//! Turns a client's request into a proposal, and tracks the callers that wait for results.
//!
//! A request is framed without re-encoding. [`crate::admission::gate`] has already made its bytes canonical.

mod ids;
mod waiters;
mod wrap;

pub use ids::RequestIds;
pub use waiters::Waiters;
pub use wrap::wrap_request;
pub(crate) use wrap::wrapped_len;

pub(crate) use crate::request::Body;

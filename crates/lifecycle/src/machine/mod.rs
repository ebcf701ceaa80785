//! A member's life, from its first start to its removal (`docs/internals/lifecycle.md`).
//!
//! [`Lifecycle`] is one state machine. It asks its driver for one [`Action`] at a time, and takes the result as an
//! [`Event`]. `service` and `sim` each have a driver, and both leave the actions on files to [`Storage`]. A process can
//! end between any two actions, so nothing that a later start needs is only in the machine.
//!
//! [`State`] is the result as everything else sees it, and [`policy`] says what each state means for a call.

mod action;
mod checkpoint;
mod fingerprint;
mod identity;
mod join;
pub(crate) mod policy;
mod recheck;
mod repair;
mod salvage;
mod startup;
mod state;
mod storage;
mod succession;
#[cfg(test)]
mod tests;
mod transitions;
mod witness;

use crate::survey::{Response, Status, token_hash};
pub(crate) use action::Note;
pub use action::{Action, Damage, End, Entry, Event, Failure, Level, Local, Observation, Offer, Part, Survey, Task};
pub(crate) use fingerprint::Fingerprint;
pub use salvage::corruption_to_salvage;
pub use startup::{Ready, Startup, start};
pub use state::{Health, Phase, State};
pub use storage::{Storage, drop_obsolete_segments};
pub use transitions::{Lifecycle, Settings};

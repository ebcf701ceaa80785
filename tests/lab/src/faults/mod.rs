//! The one catalogue of faults, procedures and loads. A `schedule` runs each `step` as an `injection`, or as one of the
//! operator's `procedures`.

pub(crate) mod catalogue;
mod conditions;
mod cpu;
mod data_loss;
pub(crate) mod files;
pub(crate) mod injection;
pub(crate) mod links;
mod membership;
pub(crate) mod procedures;
pub(crate) mod schedule;
pub(crate) mod step;

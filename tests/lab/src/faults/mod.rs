//! The one catalogue of faults, procedures and loads. A `schedule` runs each `step` as an `injection`, or as one of the
//! operator's `procedures`.

pub mod catalogue;
mod conditions;
mod cpu;
mod data_loss;
pub mod files;
pub mod injection;
pub mod links;
mod membership;
pub mod procedures;
pub mod schedule;
pub mod step;

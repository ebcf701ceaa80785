//! A member driven in one thread: recorded histories, recorded data directories, power cuts.

mod auth;
mod clusters;
mod crash;
mod data_dirs;
mod folders;
mod foreign;
mod histories;
mod json;
mod lifecycle;
mod node;
mod restarts;
mod sets;
mod snapshots;

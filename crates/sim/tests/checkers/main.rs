//! Tests the checkers against valid histories, invalid histories and brute force.

mod generate;
mod linearizable;
mod others;
mod store;

//! Tests the checkers against valid histories, invalid histories and brute force.

mod generate;
mod linearizable;
mod register_histories;
mod timeline_histories;

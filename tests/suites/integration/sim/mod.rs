//! Tests of the simulator, and of the product in it.

mod checkers;
mod cluster;

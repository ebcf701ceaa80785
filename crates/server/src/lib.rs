//! The binary `etcd`: the command line, signals and the exit status around a [`quorate::Server`].

mod program;
mod run;

pub use program::main;

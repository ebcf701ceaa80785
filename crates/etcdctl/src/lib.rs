//! The command line client `etcdctl`: commands, flags, exit statuses and texts of etcd 3.7.4.
//!
//! Scripts and handbooks call it, so what it prints is a contract. Speaks to a cluster through `client` alone; never
//! opens a data directory by itself.
//!
//! Code map: `commands` (the tree of commands as data), `settings` (flags and `ETCDCTL_*`, and the client that they
//! make), `dial` (connections, with Go's words for what fails), `print` (each answer in each format), and a module a
//! family of commands.

mod auth;
mod backup;
mod check;
mod cluster;
mod commands;
mod concurrency;
mod crypto;
mod diagnose;
mod dial;
mod endpoint;
mod exit;
mod import;
mod kv;
mod lease;
mod lines;
mod lock;
mod maintenance;
mod metrics;
mod mirror;
mod print;
mod progress;
mod quota;
mod replace;
mod settings;
mod signals;
mod snapshot;
mod terminal;
mod txn;
mod utility;
mod watch;
mod words;

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::future::Future;
use std::io::Write as _;
use std::pin::Pin;

use compat::cobra::{Call, Said, Values};

pub use commands::ROOT;
pub use exit::Exit;

/// What a command does; an error is its last words and its exit status.
pub type Run = fn(Context) -> Pin<Box<dyn Future<Output = Result<(), Exit>>>>;

/// What a command was given.
#[derive(Clone, Debug)]
pub struct Context {
    pub(crate) arguments: Vec<OsString>,
    /// How many of them stood before `--`, if there was one.
    pub(crate) before_dashes: Option<usize>,
    pub(crate) flags: Values,
}

impl From<Call<Run>> for Context {
    fn from(call: Call<Run>) -> Context {
        Context {
            arguments: call.arguments,
            before_dashes: call.before_dashes,
            flags: call.flags,
        }
    }
}

/// Runs the process's own arguments and ends it.
pub fn main() -> ! {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let status = match ROOT.call(&arguments) {
        Ok(call) => run(call),
        Err(Said { stdout, stderr, failed }) => {
            print::out(stdout.as_bytes());
            print::complain(&stderr);
            i32::from(failed)
        }
    };
    let _ = std::io::stdout().flush();
    // Not by returning: a thread that waits for the terminal would be waited for.
    std::process::exit(status)
}

fn run(call: Call<Run>) -> i32 {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print::complain(&format!("Error: {error}\n"));
            return exit::ERROR;
        }
    };
    match runtime.block_on((call.run)(call.into())) {
        Ok(()) => 0,
        Err(exit) => {
            if !exit.message.is_empty() {
                print::complain(&format!("Error: {}\n", exit.message));
            }
            exit.status
        }
    }
}

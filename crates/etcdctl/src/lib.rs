//! The command-line client `etcdctl`, with the commands, flags, exit statuses and messages of etcd 3.7.4.
//!
//! Scripts and runbooks depend on its output, so that is a contract. It reaches a cluster only through `client`, and
//! leaves data directories to `etcdutl`.
//!
//! Code map: `commands` (the command tree as data), `settings` (global flags, `ETCDCTL_*` and client construction),
//! `dial` (connections, with Go's error texts), `print` (output formats), and one module per family of commands.

mod auth;
mod backup;
mod chart;
mod check;
mod cluster;
mod commands;
mod concurrency;
mod crypto;
mod diagnose;
mod dialler;
mod endpoint;
mod exit;
mod import;
mod input;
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

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::future::Future;
use std::io::Write as _;
use std::pin::Pin;

use compat::cobra::{Call, Printout, Values};

pub use commands::ROOT;
pub use exit::Exit;

/// A command's implementation. An error holds its message and exit status.
pub type Run = fn(Context) -> Pin<Box<dyn Future<Output = Result<(), Exit>>>>;

/// A command's arguments and flags.
#[derive(Clone, Debug)]
pub struct Context {
    pub(crate) arguments: Vec<OsString>,
    /// How many arguments came before `--`, if there was one.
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

/// Runs the process's command line, then exits.
pub fn main() -> ! {
    compat::signals::end_process_one_on_signals();
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let status = match ROOT.call(&arguments) {
        Ok(call) => run(call),
        Err(Printout { stdout, stderr, failed }) => {
            print::out(stdout.as_bytes());
            print::to_stderr(&stderr);
            i32::from(failed)
        }
    };
    let _ = std::io::stdout().flush();
    // Exit explicitly, so that a thread that is blocked on the terminal cannot delay it.
    std::process::exit(status)
}

fn run(call: Call<Run>) -> i32 {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print::to_stderr(&format!("Error: {error}\n"));
            return exit::ERROR;
        }
    };
    match runtime.block_on((call.run)(call.into())) {
        Ok(()) => 0,
        Err(exit) => {
            if !exit.message.is_empty() {
                print::to_stderr(&format!("Error: {}\n", exit.message));
            }
            exit.status
        }
    }
}

//! The binary `etcd`.

use std::process::ExitCode;

fn main() -> ExitCode {
    api::record_commit!();
    ExitCode::from(server::main(&config::arguments(), &config::environment()))
}

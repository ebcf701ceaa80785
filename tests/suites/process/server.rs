//! The server that the process tests start. It is `etcd` under another name, because a `cargo run` during the tests
//! would replace that file with one that ignores failpoints.

use std::process::ExitCode;

fn main() -> ExitCode {
    api::record_commit!();
    ExitCode::from(server::main(&config::arguments(), &config::environment()))
}

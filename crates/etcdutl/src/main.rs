//! The binary `etcdutl`.

use std::process::ExitCode;

fn main() -> ExitCode {
    api::record_commit!();
    compat::signals::end_process_one_on_signals();
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    ExitCode::from(etcdutl::main(&arguments))
}

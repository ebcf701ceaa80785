//! The steps that the Helm chart runs in its jobs, beside the members, and before each member starts.

mod expiry;
mod founding;
mod upgrade;
mod volume;

use crate::Run;

pub(crate) const CHECK_EXPIRY: Run = |context| Box::pin(async move { expiry::check(&context) });
pub(crate) const PREPARE_UPGRADE: Run = |context| Box::pin(upgrade::prepare(context));
pub(crate) const PREPARE_VOLUME: Run = |context| Box::pin(volume::prepare(context));
pub(crate) const RECORD_FOUNDING: Run = |context| Box::pin(founding::record(context));

fn print_line(line: &str) {
    crate::print::out(format!("{line}\n").as_bytes());
}

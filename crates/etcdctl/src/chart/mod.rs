//! The steps that the Helm chart runs in its jobs, and before each member starts.

mod expiry;
mod upgrade;
mod volume;

use crate::Run;
use crate::replace::print_line;

pub(crate) const CHECK_EXPIRY: Run = |context| Box::pin(async move { expiry::check(&context) });
pub(crate) const PREPARE_UPGRADE: Run = |context| Box::pin(upgrade::prepare(context));
pub(crate) const PREPARE_VOLUME: Run = |context| Box::pin(volume::prepare(context));

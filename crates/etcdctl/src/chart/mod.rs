//! The steps that the Helm chart runs in its jobs, beside the members, and before each member starts.

mod expiry;
mod founding;
mod upgrade;
mod volume;

use crate::Run;
use crate::replace::print_line;

pub(crate) const CHECK_EXPIRY: Run = |context| Box::pin(async move { expiry::check(&context) });
pub(crate) const PREPARE_UPGRADE: Run = |context| Box::pin(upgrade::prepare(context));
pub(crate) const PREPARE_VOLUME: Run = |context| Box::pin(volume::prepare(context));
pub(crate) const RECORD_FOUNDING: Run = |context| Box::pin(founding::record(context));

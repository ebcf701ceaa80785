//! `backup retire`: deletes one history.

use backup::{History, Target};
use compat::sizes;

use crate::{Failure, log};

/// Returns the bytes that it has deleted, and the report for the operator.
///
/// # Errors
/// The URL names no history, or one that must stay.
pub(crate) fn retire(url: &str) -> Result<(u64, String), Failure> {
    let target = super::checked(Target::open_with_long_retries(url), log::log_line)?;
    let Some(name) = target.history() else {
        return Err(
            Failure::arguments("the URL must end with a history's name").advise("etcdutl backup list shows them")
        );
    };
    let target = target.with_history(None);
    let failed = |error| Failure::new(format!("{target}: {error}"));
    let histories = History::list_all(&target).map_err(failed)?;
    let Some(history) = histories.iter().find(|history| history.name == name) else {
        return Ok((0, format!("{target} has no history {name}.\n")));
    };
    let has_other = histories.iter().any(|other| other.name != name && other.restorable().is_some());
    if history.restorable().is_some() && !has_other {
        return Err(Failure::new(format!("{name} is the only history at {target} that can be restored"))
            .advise("Nothing was deleted. Wait until the current cluster's first snapshot is complete"));
    }
    history.delete(&target).map_err(failed)?;
    Ok((
        history.bytes,
        format!("Deleted the history {name} ({}).\n", sizes::text(history.bytes)),
    ))
}

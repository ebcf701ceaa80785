//! For Quorate's other crates only. No release promises these items.

use std::io;

pub use world::internal::cold::mark_event_loop;
pub use world::internal::survive_read_errors;

pub use crate::sizing::available_memory;

/// Asks systemd to wait at least this much longer for the startup. Returns as [`crate::notify_ready`].
///
/// # Errors
/// As [`crate::notify_ready`].
pub fn extend_start_timeout(time: std::time::Duration) -> io::Result<bool> {
    crate::notify_manager(format!("EXTEND_TIMEOUT_USEC={}\n", time.as_micros()).as_bytes())
}

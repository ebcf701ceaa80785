//! For Quorate's other crates only. No release promises these items.

pub use crate::disk::is_io_error;
pub use crate::os::kill_timer::KillTimer;
pub use crate::os::page_cache::load_into_cache;
pub use crate::os::read_errors::survive_read_errors;

pub mod cold {
    pub use crate::cold::*;
}

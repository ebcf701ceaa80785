//! Released names of items that have been renamed.

use std::time::Duration;

impl crate::Stages {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `begin_send`")]
    pub fn hand_off(&self, id: u64, now: Duration) {
        self.begin_send(id, now)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `end_send`")]
    pub fn take_over(&self, id: u64, now: impl FnOnce() -> Duration) {
        self.end_send(id, now)
    }
}

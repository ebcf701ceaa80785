//! Ends process 1 of a container on SIGTERM, SIGINT and SIGHUP, as Go's runtime does.
//!
//! The kernel discards a signal to process 1 unless the process has a handler for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Each signal, and whether it still ends the process.
static ENDS: LazyLock<[(i32, Arc<AtomicBool>); 3]> =
    LazyLock::new(|| [SIGTERM, SIGINT, SIGHUP].map(|signal| (signal, Arc::new(AtomicBool::new(true)))));

/// Call it first in `main`. The exit status is the one that a shell reports for the signal.
pub fn end_process_one_on_signals() {
    for (signal, ends) in ENDS.iter().filter(|_| std::process::id() == 1) {
        // This fails only for signals that cannot be handled.
        let _ = signal_hook::flag::register_conditional_shutdown(*signal, 128 + signal, ends.clone());
    }
}

/// Call it after registering another handler for `signal`, which is then left to end the process.
pub fn take_over(signal: i32) {
    for (_, ends) in ENDS.iter().filter(|(known, _)| *known == signal) {
        ends.store(false, Ordering::SeqCst);
    }
}

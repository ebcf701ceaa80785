//! Polling helpers, with a timeout that suits a heavily loaded host.

use std::fmt::Display;
use std::time::{Duration, Instant};

use crate::member::Member;

/// Longer than any wait in a passing test.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `check` until it succeeds, and returns its value.
///
/// # Panics
/// After [`WAIT_TIMEOUT`], with the last error and the output of `log`.
pub async fn until<T, E: Display>(mut check: impl AsyncFnMut() -> Result<T, E>, log: impl Fn() -> String) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(found) => return found,
            Err(reason) if started.elapsed() > WAIT_TIMEOUT => panic!("timed out waiting: {reason}\n{}", log()),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Converts a condition into the result that [`until`] expects.
pub fn ensure(condition: bool, reason: &str) -> Result<(), &str> {
    condition.then_some(()).ok_or(reason)
}

/// Waits until `text` appears at least `times` times in the member's log.
pub async fn wait_for_log(member: &Member, text: &str, times: usize) {
    let check = async || ensure(member.log_text().matches(text).count() >= times, text);
    until(check, || member.log_text()).await;
}

//! Signals that a command handles itself, because it must clean up before it exits.

use std::task::Poll;

use tokio::signal::unix::{SignalKind, signal};

/// The signals with which users and supervisors stop a command.
pub(crate) const INTERRUPT_SIGNALS: &[SignalKind] = &[SignalKind::interrupt(), SignalKind::terminate()];

/// Those, and SIGHUP from a closing terminal.
pub(crate) const TERMINATION_SIGNALS: &[SignalKind] =
    &[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];

/// Waits for one of these signals.
pub(crate) async fn any_of(kinds: &[SignalKind]) -> SignalKind {
    let mut awaited: Vec<_> = kinds.iter().filter_map(|kind| Some((*kind, signal(*kind).ok()?))).collect();
    awaited.iter().for_each(|(kind, _)| compat::signals::take_over(kind.as_raw_value()));
    std::future::poll_fn(|cx| {
        for (kind, signal) in &mut awaited {
            if signal.poll_recv(cx).is_ready() {
                return Poll::Ready(*kind);
            }
        }
        Poll::Pending
    })
    .await
}

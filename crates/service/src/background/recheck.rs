//! Steps `lifecycle::recheck` while this member is quarantined for its database.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lifecycle::{Quarantine, Recheck, RecheckStep, RepairFiles};
use member::Urgency;
use telemetry::log::{self, field};

use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(node: Arc<Node>, files: RepairFiles) {
    let mut quarantine = node.watch_quarantine();
    let is_refutable = |state: &Option<Quarantine>| state.as_ref().is_some_and(Quarantine::is_refutable);
    while quarantine.wait_for(is_refutable).await.is_ok() {
        tokio::select! {
            _ = quarantine.changed() => {}
            () = repeat(&node, Recheck::new(&files)) => return,
        }
    }
}

/// It returns only if the member stops.
async fn repeat(node: &Arc<Node>, mut recheck: Recheck) {
    let mut pause = POLL_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let (member, started) = (node.clone(), Instant::now());
        let stepped = tokio::task::spawn_blocking(move || (recheck.step(member.now(), member.state()), recheck));
        let Ok((step, returned)) = stepped.await else { return };
        (recheck, pause) = (returned, POLL_INTERVAL);
        match step {
            RecheckStep::Idle => {}
            RecheckStep::More => pause = node.pause_after(started.elapsed(), Urgency::Routine),
            RecheckStep::Damaged(found) => node.quarantine(found),
            RecheckStep::Unproven(reason) => log::warn(
                "failed to verify the database on the disk, so the quarantine continues",
                &[
                    log::error_field(&reason),
                    field("advice", "save a snapshot, then restart this member, which verifies the disk again"),
                ],
            ),
        }
    }
}

//! Steps `lifecycle::recheck` while this member is quarantined for its database.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lifecycle::{Quarantine, Recheck, RecheckStep, RepairFiles};
use member::Urgency;
use telemetry::log::{self, field};

use crate::node::{Condition, Damage, Local, WorkBudget};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(
    local: Arc<Local>,
    condition: Arc<Condition>,
    damage: Arc<Damage>,
    budget: Arc<WorkBudget>,
    files: RepairFiles,
) {
    let mut quarantine = condition.watch_quarantine();
    let is_refutable = |state: &Option<Quarantine>| state.as_ref().is_some_and(Quarantine::is_refutable);
    while quarantine.wait_for(is_refutable).await.is_ok() {
        tokio::select! {
            _ = quarantine.changed() => {}
            () = repeat(&local, &damage, &budget, Recheck::new(&files)) => return,
        }
    }
}

/// It returns only if the member stops.
async fn repeat(local: &Arc<Local>, damage: &Damage, budget: &WorkBudget, mut recheck: Recheck) {
    let mut pause = POLL_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let (member, started) = (local.clone(), Instant::now());
        let stepped = tokio::task::spawn_blocking(move || (recheck.step(member.now(), &member.state), recheck));
        let Ok((step, returned)) = stepped.await else { return };
        (recheck, pause) = (returned, POLL_INTERVAL);
        match step {
            RecheckStep::Idle => {}
            RecheckStep::More => pause = budget.pause_after(started.elapsed(), Urgency::Routine),
            RecheckStep::Damaged(found) => damage.quarantine(found),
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

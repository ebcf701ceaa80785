//! This member's `lifecycle::State`, which every request reads without a lock.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use lifecycle::{Health, Phase, State};
use parking_lot::Mutex;

use super::Node;

/// kubeadm's startup probe runs every 10 s, after a delay of 10 s.
const STARTUP_PROBE_TIME: Duration = Duration::from_secs(30);

pub(super) struct Condition {
    phase: AtomicU8,
    health: AtomicU8,
    /// See [`Health::Silent`]. It lasts during a quarantine, which outranks it.
    is_silent: AtomicBool,
    /// Why the member waits. The lock also orders the updates of `health`.
    reason: Mutex<String>,
    /// When the member began to serve.
    served_at: Mutex<Option<Duration>>,
}

impl Default for Condition {
    fn default() -> Condition {
        Condition {
            phase: AtomicU8::new(Phase::CatchingUp as u8),
            health: AtomicU8::new(Health::Fit as u8),
            is_silent: AtomicBool::new(false),
            reason: Mutex::default(),
            served_at: Mutex::default(),
        }
    }
}

impl Node {
    pub(crate) fn condition(&self) -> State {
        State {
            phase: Phase::ALL[usize::from(self.condition.phase.load(Ordering::Acquire))],
            health: Health::ALL[usize::from(self.condition.health.load(Ordering::Acquire))],
        }
    }

    /// See [`lifecycle::Lifecycle::reason`].
    pub(crate) fn reason(&self) -> String {
        self.condition.reason.lock().clone()
    }

    pub(crate) fn set_phase(&self, phase: Phase, reason: String) {
        let before = self.condition();
        if before.phase == Phase::CatchingUp && phase == Phase::Serving {
            *self.condition.served_at.lock() = Some(self.now());
        }
        self.condition.phase.store(phase as u8, Ordering::Release);
        *self.condition.reason.lock() = reason;
    }

    /// Whether the member began to serve so recently that a startup probe may not have seen it.
    pub(crate) fn has_just_started(&self) -> bool {
        let served_at = *self.condition.served_at.lock();
        served_at.is_some_and(|at| self.now() < at + STARTUP_PROBE_TIME)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.condition.is_silent.load(Ordering::Relaxed)
    }

    pub(crate) fn fall_silent(&self) {
        self.condition.is_silent.store(true, Ordering::Relaxed);
        self.refresh_health();
    }

    /// Call it after each change of the verdict or the quarantine.
    pub(super) fn refresh_health(&self) {
        let _ordered = self.condition.reason.lock();
        let health = Health::of(
            self.progress().condition.verdict(),
            self.watch_quarantine().borrow().as_ref(),
            self.is_silent(),
        );
        self.condition.health.store(health as u8, Ordering::Release);
    }
}

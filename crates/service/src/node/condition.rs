//! This member's `lifecycle::State`, which every request reads without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use lifecycle::{Health, Phase, Quarantine, State};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Local;

/// kubeadm's startup probe runs every 10 s, after a delay of 10 s.
const STARTUP_PROBE_TIME: Duration = Duration::from_secs(30);

pub(crate) struct Condition {
    local: Arc<Local>,
    /// [`super::Damage`] changes it.
    pub(super) quarantine: watch::Sender<Option<Quarantine>>,
    phase: AtomicU8,
    health: AtomicU8,
    /// See [`Health::Silent`]. It lasts during a quarantine, which outranks it.
    is_silent: AtomicBool,
    /// Why the member waits. The lock also orders the updates of `health`.
    reason: Mutex<String>,
    /// When the member began to serve.
    served_at: Mutex<Option<Duration>>,
}

impl Condition {
    pub(super) fn new(local: &Arc<Local>) -> Condition {
        Condition {
            local: local.clone(),
            quarantine: watch::Sender::default(),
            phase: AtomicU8::new(Phase::CatchingUp as u8),
            health: AtomicU8::new(Health::Fit as u8),
            is_silent: AtomicBool::new(false),
            reason: Mutex::default(),
            served_at: Mutex::default(),
        }
    }

    pub(crate) fn state(&self) -> State {
        State {
            phase: Phase::ALL[usize::from(self.phase.load(Ordering::Acquire))],
            health: Health::ALL[usize::from(self.health.load(Ordering::Acquire))],
        }
    }

    /// See [`lifecycle::Lifecycle::reason`].
    pub(crate) fn reason(&self) -> String {
        self.reason.lock().clone()
    }

    pub(crate) fn set_phase(&self, phase: Phase, reason: String) {
        let before = self.state();
        if before.phase == Phase::CatchingUp && phase == Phase::Serving {
            *self.served_at.lock() = Some(self.local.now());
        }
        self.phase.store(phase as u8, Ordering::Release);
        *self.reason.lock() = reason;
    }

    /// Whether the member began to serve so recently that a startup probe may not have seen it.
    pub(crate) fn has_just_started(&self) -> bool {
        let served_at = *self.served_at.lock();
        served_at.is_some_and(|at| self.local.now() < at + STARTUP_PROBE_TIME)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    pub(crate) fn fall_silent(&self) {
        self.is_silent.store(true, Ordering::Relaxed);
        self.refresh_health();
    }

    pub(crate) fn watch_quarantine(&self) -> watch::Receiver<Option<Quarantine>> {
        self.quarantine.subscribe()
    }

    /// Call it after each change of the verdict or the quarantine.
    pub(super) fn refresh_health(&self) {
        let _ordered = self.reason.lock();
        let health = Health::of(
            self.local.progress.condition.verdict(),
            self.watch_quarantine().borrow().as_ref(),
            self.is_silent(),
        );
        self.health.store(health as u8, Ordering::Release);
    }
}

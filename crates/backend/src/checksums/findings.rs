//! The damage that reads of one database have found, until a [`super::DiskCheck`] shows that it is gone.

use parking_lot::Mutex;

use crate::Backend;

#[derive(Default)]
pub(crate) struct Findings(Mutex<State>);

#[derive(Default)]
struct State {
    first: Option<String>,
    count: u64,
    /// The member may be quarantined.
    is_suspect: bool,
    is_disproved: bool,
    is_final: bool,
}

impl Findings {
    pub(crate) fn first(&self) -> Option<String> {
        self.0.lock().first.clone()
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.lock().count
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.0.lock().is_suspect
    }

    pub(crate) fn suspect(&self) {
        self.0.lock().is_suspect = true;
    }

    pub(crate) fn add(&self, problem: impl FnOnce() -> String) {
        let mut state = self.0.lock();
        state.first.get_or_insert_with(problem);
        state.count += 1;
        state.is_suspect = true;
        state.is_disproved = false;
    }

    /// A check that began after `count` findings has passed. It says nothing about a later finding.
    pub(crate) fn disprove(&self, count: u64) -> bool {
        let mut state = self.0.lock();
        if state.count == count && !state.is_final {
            state.first = None;
            state.is_disproved = true;
        }
        state.is_disproved
    }
}

impl Backend {
    fn with_findings<T: Default>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let checks = self.slot.load().checks();
        checks.map(|checks| work(&mut checks.damage.0.lock())).unwrap_or_default()
    }

    /// Syncs the checksum file now and with each commit, as after a read that finds damage.
    pub fn suspect_damage(&self) {
        if let Some(checks) = self.slot.load().checks() {
            checks.suspect();
        }
    }

    /// The damage has had an effect that lasts until the database is opened again, so no check disproves it.
    pub fn confirm_damage(&self) {
        self.with_findings(|state| (state.is_final, state.is_disproved) = (true, false));
    }

    /// Whether a check of the disk has passed, and no read has failed since it began.
    pub fn is_damage_disproved(&self) -> bool {
        self.read_error().is_none() && self.with_findings(|state| state.is_disproved)
    }

    /// Returns [`Backend::is_damage_disproved`], and uses that proof up, so that it ends only one quarantine.
    pub fn dismiss_damage(&self) -> bool {
        let dismiss = |state: &mut State| {
            state.is_suspect &= !state.is_disproved;
            std::mem::take(&mut state.is_disproved)
        };
        self.read_error().is_none() && self.with_findings(dismiss)
    }
}

//! Compares what a view reads with the checksums, and records the damage that this finds.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Entry, Findings, Journal, Position, Sums, record_sum};
use crate::{BackendError, RevisionKey};

pub(super) const SMALL_BUCKETS_DIFFER: &str =
    "the stored members, leases, users or other metadata do not match their checksum";
const DIFFERS: &str = "does not match its checksum";
const IS_MISSING: &str = "is missing";

/// The checksums that a view compares its reads with.
#[derive(Clone)]
pub(crate) struct Checks {
    pub sums: Sums,
    pub header: fn(&[u8]) -> u32,
    pub name: fn(&[u8]) -> String,
    pub damage: Arc<Findings>,
    /// `None` during the scan at startup.
    pub journal: Option<Arc<Mutex<Journal>>>,
}

/// How a comparison treats a corrupt value whose key and header are intact.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Values {
    /// The comparison fails.
    MustMatch,
    /// The damage is recorded, and the comparison succeeds. Startup needs only the headers to build its index.
    MayDiffer,
}

pub(super) fn describe(position: Position, problem: &str) -> String {
    let revision = position.key().revision;
    format!("revision {}_{} {problem}", revision.main, revision.sub)
}

/// The error for the revision with this key.
pub(crate) fn mismatch(key: &[u8]) -> BackendError {
    let position = Position::of(RevisionKey::parse(key).unwrap_or_default());
    BackendError::Damaged(describe(position, DIFFERS))
}

impl Checks {
    /// Records damage, and returns the error for the read that found it.
    pub(crate) fn fail(&self, problem: impl ToString) -> BackendError {
        let problem = problem.to_string();
        self.record(|| problem.clone());
        BackendError::Damaged(problem)
    }

    fn record(&self, problem: impl FnOnce() -> String) {
        if self.damage.first().is_none() {
            // The process may exit before it has recorded its quarantine. The next startup must then find the damage
            // again, so it must not skip its scan.
            if let Some(journal) = &self.journal {
                journal.lock().require_scan();
            }
            self.suspect();
        }
        self.damage.add(problem);
    }

    /// Notes that the database may be corrupt. If a power loss then took some of its checksums, no read could be
    /// verified any more. So from now on, the journal syncs them.
    pub(crate) fn suspect(&self) {
        self.damage.suspect();
        if let Some(journal) = &self.journal {
            journal.lock().make_durable();
        }
    }

    /// Checks that a revision exists, and that the header of its value is intact. The rest of the value is not read.
    pub(crate) fn compare_header(
        &self,
        position: Position,
        entry: Option<&Entry>,
        value: Option<&[u8]>,
    ) -> Result<(), BackendError> {
        let (Some(entry), Some(value)) = (entry, value) else {
            return Err(self.fail(describe(position, IS_MISSING)));
        };
        if (self.header)(value) != entry.header {
            return Err(self.fail(describe(position, DIFFERS)));
        }
        Ok(())
    }

    /// Compares the record that was found in the file with the one that belongs there. `None` means no record.
    pub(crate) fn compare(
        &self,
        expected: Option<&Entry>,
        found: Option<bolt::Element<'_>>,
        values: Values,
    ) -> Result<(), BackendError> {
        let (entry, (key, value)) = match (expected, found) {
            (None, None) => return Ok(()),
            (Some(entry), Some(found)) => (entry, found),
            (Some(entry), None) => return Err(self.fail(describe(entry.position, IS_MISSING))),
            (None, Some(_)) => return Err(self.fail("a revision is stored that was never written")),
        };
        if record_sum(key, value) == entry.record {
            return Ok(());
        }
        let problem = describe(entry.position, DIFFERS);
        let is_key_intact = entry.position.key().with_bytes(|expected| expected == key);
        let is_header_intact = is_key_intact && (self.header)(value) == entry.header;
        if !is_header_intact {
            return Err(self.fail(problem));
        }
        // The header names the client's key, which helps the operator. The error leaves the name out, because a scan
        // may have met a key that its client must not see.
        self.record(|| format!("{problem} ({})", (self.name)(value)));
        let error = self.fail(problem);
        match values {
            Values::MustMatch => Err(error),
            Values::MayDiffer => Ok(()),
        }
    }
}

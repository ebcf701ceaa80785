//! Lets another thread do the copying for a rewrite of the checksum file. The committer only begins and ends it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::rewrite::GradualRewrite;
use crate::Backend;

/// How a committer rewrites the checksum file.
#[derive(Clone, Copy, Debug, Default)]
pub struct RewritePolicy {
    /// Another thread calls [`Backend::copy_checksums`]. Otherwise each commit copies a part.
    pub has_copier: bool,
    /// A rewrite would copy revisions that are about to be deleted.
    pub is_compacting: bool,
}

/// The journal's handle of its rewrite. No thread locks the journal while it holds this lock.
pub(super) struct SharedRewrite(pub Arc<Mutex<Option<GradualRewrite>>>);

/// Waits for the copier, and removes the temporary file, whose name the next rewrite needs.
impl Drop for SharedRewrite {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

impl Backend {
    /// Copies one slice for a rewrite of the checksum file, and blocks no commit. Returns whether there was any.
    pub fn copy_checksums(&self) -> bool {
        let shared = self.slot.load_full();
        let Some(mut journal) = shared.journal().map(Mutex::lock) else {
            return false;
        };
        let replaced = journal.replaced.take();
        let work = journal.rewrite.as_ref().map(|rewrite| rewrite.0.clone()).zip(journal.open.clone());
        drop(journal);
        drop(replaced);
        let Some((rewrite, old)) = work else { return false };
        let mut rewrite = rewrite.lock();
        let Some(rewrite) = rewrite.as_mut().filter(|rewrite| rewrite.is_copying()) else {
            return false;
        };
        rewrite.copy(&old);
        true
    }
}

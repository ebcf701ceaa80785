//! Read transactions and their buckets.

use std::io;
use std::sync::Arc;

use crate::page::{Leaf, MAX_DEPTH, NodeRef};
use crate::version::{Root, Version};
use crate::walk::Visit;
use crate::{BucketStats, CheckReport, Cursor, PageError};

/// A read transaction: an immutable view of one commit. It is cheap to clone, and usable from any thread.
#[derive(Clone)]
pub struct ReadTx {
    pub(crate) version: Arc<Version>,
}

impl ReadTx {
    /// The top-level bucket of this name.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_>>, PageError> {
        self.root().bucket(name)
    }

    /// The names of the top-level buckets, in order.
    pub fn buckets(&self) -> Result<Vec<&[u8]>, PageError> {
        self.root().buckets()
    }

    /// The bucket that holds the top-level buckets.
    pub fn root(&self) -> Bucket<'_> {
        let meta = &self.version.meta;
        Bucket {
            version: &self.version,
            root: Root::Page(meta.root),
            sequence: meta.root_sequence,
            is_warm_only: false,
        }
    }

    /// Bytes up to the high-water mark of this state.
    pub fn size(&self) -> u64 {
        self.version.meta.mark * self.version.handle.page_size as u64
    }

    /// The transaction ID of the commit.
    pub fn txid(&self) -> u64 {
        self.version.meta.txid
    }

    /// Identifies the commit by its transaction ID, root page and size. Damage to other pages does not change it.
    pub fn fingerprint(&self) -> u64 {
        self.version.meta.fingerprint()
    }

    /// The page size of the file, in bytes.
    pub fn page_size(&self) -> usize {
        self.version.handle.page_size
    }

    /// Passes the database image (`docs/internals/data-directory.md#snapshot-files`) to `chunk` in order, exactly
    /// [`ReadTx::size`] bytes.
    ///
    /// # Errors
    /// `chunk` or a read of the file failed.
    pub fn write_image(&self, chunk: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        crate::image::write(&self.version, chunk)
    }

    /// Fills `out` with the same image from offset `at`, for callers that read at their own pace. The range must end
    /// within [`ReadTx::size`].
    ///
    /// # Errors
    /// A read of the file failed.
    pub fn read_image(&self, at: u64, out: &mut [u8]) -> io::Result<()> {
        assert!(at + out.len() as u64 <= self.size(), "read beyond the end of the image");
        crate::image::read(&self.version, at, out)
    }

    /// Walks all pages and reports every fault.
    pub fn check(&self) -> CheckReport {
        crate::check::check(&self.version, None)
    }

    /// As [`ReadTx::check`], and passes the entries of a top-level bucket to `visit` in key order, so that the file is
    /// read once. They are corrupt or incomplete if there is a fault.
    pub fn check_and_visit<'t>(&'t self, name: &'static [u8], visit: Visit<'_, 't>) -> Result<CheckReport, PageError> {
        Ok(crate::check::check(
            &self.version,
            self.bucket(name)?.map(|bucket| (name, bucket.root, visit)),
        ))
    }
}

/// A bucket in a read transaction.
#[derive(Clone, Copy)]
pub struct Bucket<'t> {
    pub(crate) version: &'t Version,
    pub(crate) root: Root<'t>,
    sequence: u64,
    pub(crate) is_warm_only: bool,
}

impl<'t> Bucket<'t> {
    /// The value of a key, or `None` if the key is absent or names a nested bucket.
    pub fn get(&self, key: &[u8]) -> Result<Option<&'t [u8]>, PageError> {
        Ok(self.find(key)?.filter(|(_, leaf)| !leaf.is_bucket()).map(|(_, leaf)| leaf.value))
    }

    /// Prefetches the leaf that holds a key. Otherwise a large value that is not cached is read a page at a time.
    pub fn prefetch(&self, key: &[u8]) {
        if let Ok(Some((node, _))) = self.find(key) {
            self.version.prefetch_below(node.id);
        }
    }

    /// The nested bucket of this name.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'t>>, PageError> {
        match self.find(name)? {
            Some((node, leaf)) if leaf.is_bucket() => {
                let (root, sequence) = self.version.bucket_root(node.id, leaf.value)?;
                Ok(Some(Bucket { root, sequence, ..*self }))
            }
            _ => Ok(None),
        }
    }

    /// The names of the buckets in this one, in order.
    pub fn buckets(&self) -> Result<Vec<&'t [u8]>, PageError> {
        let mut names = Vec::new();
        let mut cursor = self.cursor();
        while let Some((name, _)) = cursor.next()? {
            if cursor.at_bucket() {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// A cursor before the first element.
    pub fn cursor(&self) -> Cursor<'t> {
        Cursor::new(*self)
    }

    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Counts pages, keys and bytes as bbolt's `Bucket.Stats` does, nested buckets included.
    pub fn stats(&self) -> Result<BucketStats, PageError> {
        crate::stats::collect(self)
    }

    /// The root page's ID, or 0 for an inline bucket.
    pub fn root_page(&self) -> u64 {
        match self.root {
            Root::Page(id) => id,
            Root::Inline(_) => 0,
        }
    }

    /// With `true`, lookups and cursors fail at a page that is not in memory ([`PageError::is_cold`]), also in nested
    /// buckets.
    #[must_use]
    pub fn warm_only(self, is_warm_only: bool) -> Bucket<'t> {
        Bucket { is_warm_only, ..self }
    }

    #[inline]
    pub(crate) fn node(&self, id: u64) -> Result<NodeRef<'t>, PageError> {
        if self.is_warm_only {
            self.version.warm_node(id)
        } else {
            self.version.node(id)
        }
    }

    pub(crate) fn root_node(&self) -> Result<NodeRef<'t>, PageError> {
        match self.root {
            Root::Page(id) => self.node(id),
            Root::Inline(node) => Ok(node),
        }
    }

    fn find(&self, key: &[u8]) -> Result<Option<(NodeRef<'t>, Leaf<'t>)>, PageError> {
        let mut node = self.root_node()?;
        for _ in 0..MAX_DEPTH {
            if node.is_leaf {
                let found = node.lower_bound(key).map_err(|index| self.version.element_fault(&node, index))?;
                return match found {
                    (index, true) => match node.leaf(index) {
                        Some(leaf) => Ok(Some((node, leaf))),
                        None => Err(self.version.element_fault(&node, index)),
                    },
                    _ => Ok(None),
                };
            }
            if node.count == 0 {
                return Err(self.version.element_fault(&node, 0));
            }
            let index = node.child_for(key).map_err(|index| self.version.element_fault(&node, index))?;
            node = self.node(node.child(index))?;
        }
        Err(self.version.cycle_fault(node.id, MAX_DEPTH as u64))
    }
}

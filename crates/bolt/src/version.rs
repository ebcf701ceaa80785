//! One committed state: its meta page, its memory map, and validated access to its pages.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use world::{DiskFile, Map};

use crate::PageError;
use crate::error::PageFault;
use crate::meta::Meta;
use crate::page::{BRANCH, BucketHeader, HEADER, Header, LEAF, NodeRef, PageId};

/// The open file, shared by the database and all its readers.
pub(crate) struct FileHandle {
    pub file: Box<dyn DiskFile>,
    pub path: PathBuf,
    pub page_size: usize,
}

/// The state that a reader pins. While it exists, no page that it references is overwritten or truncated.
pub(crate) struct Version {
    pub meta: Meta,
    pub map: Arc<dyn Map>,
    pub handle: Arc<FileHandle>,
}

/// The root of a bucket's tree.
#[derive(Clone, Copy)]
pub(crate) enum Root<'a> {
    Page(PageId),
    Inline(NodeRef<'a>),
}

impl Version {
    #[cold]
    pub(crate) fn fault(&self, page: PageId, fault: PageFault) -> PageError {
        PageError::new(&self.handle.path, page, fault)
    }

    #[cold]
    pub(crate) fn element_fault(&self, node: &NodeRef<'_>, index: usize) -> PageError {
        self.fault(node.id, PageFault::Element { index, count: node.count })
    }

    #[cold]
    pub(crate) fn cycle_fault(&self, page: PageId, limit: u64) -> PageError {
        self.fault(page, PageFault::Circle { limit })
    }

    /// A slice of the file, below the high-water mark.
    #[inline]
    #[allow(unsafe_code)] // the one place where the map is read
    pub(crate) fn bytes(&self, offset: usize, len: usize) -> &[u8] {
        // SAFETY: the high-water mark was checked against the file when this version was created. While it exists, no
        // page that it references is overwritten or truncated.
        unsafe { self.map.slice(offset, len) }
    }

    /// The header and the bytes of a page of any type, including its overflow pages.
    #[inline]
    pub(crate) fn raw(&self, id: PageId) -> Result<(Header, &[u8]), PageError> {
        let mark = self.meta.mark;
        if id < 2 || id >= mark {
            return Err(self.fault(id, PageFault::OutOfBounds { mark }));
        }
        let page_size = self.handle.page_size;
        // The mark was checked against the map when this version was created, so this cannot overflow.
        let offset = id as usize * page_size;
        let first = self.bytes(offset, page_size);
        let header = Header::decode(&first[..HEADER]);
        if header.id != id {
            return Err(self.fault(
                id,
                PageFault::WrongId {
                    expected: id,
                    found: header.id,
                },
            ));
        }
        if header.overflow == 0 {
            return Ok((header, first));
        }
        let overflow = header.overflow;
        if u64::from(overflow) >= mark - id {
            return Err(self.fault(id, PageFault::Overflow { overflow, mark }));
        }
        Ok((header, self.bytes(offset, (overflow as usize + 1) * page_size)))
    }

    /// A branch or leaf page.
    #[inline]
    pub(crate) fn node(&self, id: PageId) -> Result<NodeRef<'_>, PageError> {
        let (header, data) = self.raw(id)?;
        self.node_of(id, &header, data)
    }

    #[inline]
    pub(crate) fn is_warm(&self, pages: Range<PageId>) -> bool {
        let offset = |id| id as usize * self.handle.page_size;
        self.map.is_warm(offset(pages.start)..offset(pages.end))
    }

    /// As [`Version::node`], but fails instead of waiting for the disk.
    #[inline]
    pub(crate) fn warm_node(&self, id: PageId) -> Result<NodeRef<'_>, PageError> {
        // `node` reports a page beyond the mark.
        let is_warm = |len: u64| len > self.meta.mark.saturating_sub(id) || self.is_warm(id..id + len);
        let is_overflow_warm = || {
            let overflow = Header::decode(self.bytes(id as usize * self.handle.page_size, HEADER)).overflow;
            overflow == 0 || is_warm(1 + u64::from(overflow))
        };
        if (2..self.meta.mark).contains(&id) && !(is_warm(1) && is_overflow_warm()) {
            return Err(PageError::cold(&self.handle.path, id));
        }
        self.node(id)
    }

    /// As [`Version::node`], from the result of [`Version::raw`].
    #[inline]
    pub(crate) fn node_of<'a>(&self, id: PageId, header: &Header, data: &'a [u8]) -> Result<NodeRef<'a>, PageError> {
        let node = NodeRef::new(data, id).ok_or_else(|| self.node_fault(id, header))?;
        // No checksum covers the header, and a commit would free the pages of other nodes along with this one.
        if header.overflow > 0 && node.has_spare_pages(self.handle.page_size) {
            return Err(self.fault(id, PageFault::Other("has more overflow pages than its content needs".to_owned())));
        }
        Ok(node)
    }

    #[cold]
    fn node_fault(&self, id: PageId, header: &Header) -> PageError {
        let count = usize::from(header.count);
        self.fault(
            id,
            match header.flags {
                BRANCH | LEAF => PageFault::Element {
                    index: count.saturating_sub(1),
                    count,
                },
                flags => PageFault::InvalidType { flags },
            },
        )
    }

    /// Decodes a bucket's value into its root and sequence. `page` is the leaf that holds the value.
    pub(crate) fn bucket_root<'a>(&self, page: PageId, value: &'a [u8]) -> Result<(Root<'a>, u64), PageError> {
        let header = BucketHeader::decode(value)
            .ok_or_else(|| self.fault(page, PageFault::BucketHeader { len: value.len() }))?;
        if header.root != 0 {
            return Ok((Root::Page(header.root), header.sequence));
        }
        let node = NodeRef::new(&value[crate::page::BUCKET_HEADER..], page)
            .filter(|node| node.is_leaf)
            .ok_or_else(|| self.fault(page, PageFault::Other("an inline bucket is not a leaf".to_owned())))?;
        Ok((Root::Inline(node), header.sequence))
    }
}

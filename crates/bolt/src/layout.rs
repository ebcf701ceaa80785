//! Checks an image while it is read in file order. With its caller, it finds the faults that `check` finds in tree order.
//!
//! A page does not tell whether it is in use, or which keys belong in it. So a *survey* first walks all of the tree
//! except the leaves of one large bucket, which are nearly all of the file. It keeps two bits per page. Instead of what
//! it expects of each node, it keeps the sum of their *signatures*, and the slices of the image must have the same sum.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use crate::check::{check_metas, stored_free_pages};
use crate::error::PageFault;
use crate::meta::NO_FREELIST;
use crate::page::{Header, MAX_DEPTH, NodeRef, PageId};
use crate::slices::{Bounds, MAX_REQUESTS};
use crate::version::{Root, Version};
use crate::walk::PageSet;
use crate::{CheckReport, Element, PageError, ReadTx};

/// A slice of the image has this size, plus the rest of its last node.
const SLICE_BYTES: usize = 512 << 10;
/// This much is prefetched beyond a read.
const EXTRA_BYTES: usize = 64 << 10;

/// The caller's knowledge of what the database holds.
pub trait Content {
    type Error: From<PageError>;
    /// Identifies the elements of a leaf in the large bucket.
    type Summary: Hash + PartialEq;

    /// Receives each element of the other top-level buckets, in no order.
    fn visit(&mut self, bucket: &[u8], element: Element<'_>);
    /// What a leaf with these bounds must hold. It is called for each leaf, in key order.
    fn expect(&mut self, bounds: Bounds<'_>) -> Result<Self::Summary, Self::Error>;
    /// Verifies the keys, their order and the values of a leaf.
    fn verify(&self, elements: &[Element<'_>]) -> Result<Self::Summary, Self::Error>;
    /// As [`ReadTx::read_image`].
    fn read(&self, at: u64, out: &mut [u8]) -> Result<(), Self::Error>;
}

/// The bucket to which a node belongs.
#[derive(Clone, PartialEq)]
enum Owner {
    Root,
    Large,
    Small(Arc<[u8]>),
    Nested,
}

/// A node that the survey has yet to read.
struct Unread {
    id: PageId,
    owner: Owner,
    depth: usize,
    min: Vec<u8>,
    max: Option<Vec<u8>>,
}

/// A part of the image that ends between two nodes. Its free pages are zeroed.
#[derive(Default)]
pub struct ImageSlice {
    pub start: u64,
    pub bytes: Vec<u8>,
    /// The places of the nodes in `bytes`.
    pub nodes: Vec<Range<usize>>,
    /// The wrapping sum of their signatures.
    pub signature: u64,
}

impl ImageSlice {
    pub fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

pub struct Layout {
    version: Arc<Version>,
    large_bucket: &'static [u8],
    /// The next one is last.
    unread: Vec<Unread>,
    /// All leaves of a B+tree have the same depth, so the survey reads only the first one of the large bucket.
    leaf_depth: Option<usize>,
    /// The first pages of all nodes, and of the large bucket's leaves.
    starts: PageSet,
    large_leaves: PageSet,
    last_start: PageId,
    stored_free: Option<PageSet>,
    signature: u64,
}

fn signature(id: PageId, content: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (id, content).hash(&mut hasher);
    hasher.finish()
}

impl Layout {
    /// # Errors
    /// The first fault of the meta pages or the stored freelist.
    pub fn new(tx: &ReadTx, large_bucket: &'static [u8]) -> Result<Layout, String> {
        let (version, mut report) = (&tx.version, CheckReport::default());
        check_metas(version, &mut report.faults);
        let stored_free = stored_free_pages(version, &mut report);
        if let Some(fault) = report.faults.first() {
            return Err(fault.to_string());
        }
        let mut layout = Layout {
            version: version.clone(),
            large_bucket,
            unread: Vec::new(),
            leaf_depth: None,
            starts: PageSet::new(version.meta.mark),
            large_leaves: PageSet::new(version.meta.mark),
            last_start: 0,
            stored_free,
            signature: 0,
        };
        layout.push(version.meta.root, Owner::Root, 0, Bounds::default());
        let list = version.meta.freelist;
        if list != NO_FREELIST {
            let added = version.raw(list).and_then(|(_, bytes)| layout.add(list, bytes));
            added.map_err(|error| error.to_string())?;
        }
        Ok(layout)
    }

    /// Reads a few more nodes. Returns true once the survey is complete, which the other methods require.
    ///
    /// # Errors
    /// The database is damaged.
    pub fn survey<C: Content>(&mut self, content: &mut C) -> Result<bool, C::Error> {
        let version = self.version.clone();
        let next = self.unread.iter().rev().take(MAX_REQUESTS);
        for _ in 0..version.prefetch_slice(next.map(|unread| unread.id)) {
            let Some(Unread {
                id,
                owner,
                depth,
                min,
                max,
            }) = self.unread.pop()
            else {
                break;
            };
            if depth >= MAX_DEPTH {
                return Err(version.cycle_fault(id, MAX_DEPTH as u64).into());
            }
            let bounds = Bounds {
                min: &min,
                max: max.as_deref(),
            };
            let mapped = version.node(id)?;
            if owner == Owner::Large && mapped.is_leaf {
                self.add_large_leaf(id, content.expect(bounds)?)?;
                continue;
            }
            // The signature must be that of the bytes which are checked, and the kernel may read a mapped page again.
            let bytes = mapped.bytes().to_vec();
            let node = version.node_of(id, &Header::decode(&bytes), &bytes)?;
            self.add(id, &bytes[..])?;
            version.check_node(&node, bounds)?;
            if node.is_leaf {
                self.survey_leaf(&node, &owner, 0, content)?;
            } else if owner == Owner::Large && self.is_above_leaves(&node, depth)? {
                for index in 0..node.count {
                    self.add_large_leaf(node.child(index), content.expect(bounds.of_child(&node, index))?)?;
                }
            } else {
                for index in (0..node.count).rev() {
                    self.push(node.child(index), owner.clone(), depth + 1, bounds.of_child(&node, index));
                }
            }
        }
        Ok(self.unread.is_empty())
    }

    fn is_above_leaves(&mut self, branch: &NodeRef<'_>, depth: usize) -> Result<bool, PageError> {
        if self.leaf_depth.is_none() && self.version.node(branch.child(0))?.is_leaf {
            self.leaf_depth = Some(depth + 1);
        }
        Ok(self.leaf_depth == Some(depth + 1))
    }

    /// `nesting` is the number of inline buckets that hold the leaf.
    fn survey_leaf<C: Content>(
        &mut self,
        leaf: &NodeRef<'_>,
        owner: &Owner,
        nesting: usize,
        content: &mut C,
    ) -> Result<(), C::Error> {
        if nesting >= MAX_DEPTH {
            return Err(self.version.cycle_fault(leaf.id, MAX_DEPTH as u64).into());
        }
        for index in 0..leaf.count {
            let element = leaf.leaf(index).ok_or_else(|| self.version.element_fault(leaf, index))?;
            if let Owner::Small(name) = owner {
                content.visit(name, (element.key, if element.is_bucket() { &[] } else { element.value }));
            }
            if !element.is_bucket() {
                continue;
            }
            let inner = match owner {
                Owner::Root if element.key == self.large_bucket => Owner::Large,
                Owner::Root => Owner::Small(element.key.into()),
                _ => Owner::Nested,
            };
            match self.version.bucket_root(leaf.id, element.value)?.0 {
                Root::Page(id) => self.push(id, inner, 0, Bounds::default()),
                Root::Inline(node) if inner == Owner::Large => {
                    let found = content.verify(&self.version.elements(&node)?)?;
                    if found != content.expect(Bounds::default())? {
                        return Err(self.fault(leaf.id, "an inline bucket lacks keys").into());
                    }
                }
                Root::Inline(node) => {
                    self.version.check_node(&node, Bounds::default())?;
                    self.survey_leaf(&node, &inner, nesting + 1, content)?;
                }
            }
        }
        Ok(())
    }

    fn fault(&self, id: PageId, problem: &str) -> PageError {
        self.version.fault(id, PageFault::Other(problem.to_owned()))
    }

    fn push(&mut self, id: PageId, owner: Owner, depth: usize, bounds: Bounds<'_>) {
        let (min, max) = (bounds.min.to_vec(), bounds.max.map(<[u8]>::to_vec));
        self.unread.push(Unread {
            id,
            owner,
            depth,
            min,
            max,
        });
    }

    fn add(&mut self, id: PageId, content: impl Hash) -> Result<(), PageError> {
        let mark = self.version.meta.mark;
        if !(2..mark).contains(&id) {
            return Err(self.version.fault(id, PageFault::OutOfBounds { mark }));
        }
        if self.starts.insert(id) {
            return Err(self.version.fault(id, PageFault::MultipleReferences));
        }
        self.last_start = self.last_start.max(id);
        self.signature = self.signature.wrapping_add(signature(id, content));
        Ok(())
    }

    fn add_large_leaf(&mut self, id: PageId, summary: impl Hash) -> Result<(), PageError> {
        self.add(id, summary)?;
        self.large_leaves.insert(id);
        Ok(())
    }

    /// The sum of the signatures of the slices before `offset`, if those hold all nodes.
    pub fn signature_before(&self, offset: u64) -> Option<u64> {
        (offset > self.last_start * self.version.handle.page_size as u64).then_some(self.signature)
    }

    /// Byte ranges of free pages, in order. They include all runs of at least `min_bytes`.
    ///
    /// # Errors
    /// The node before a run is corrupt.
    pub fn long_free_runs(&self, min_bytes: u64) -> Result<Vec<Range<u64>>, PageError> {
        let page_size = self.version.handle.page_size as u64;
        let mut runs = Vec::new();
        for (start, len) in self.starts.gaps(2, self.version.meta.mark) {
            if len * page_size < min_bytes {
                continue;
            }
            let overflow = if start == 2 {
                0
            } else {
                u64::from(self.version.raw(start - 1)?.0.overflow)
            };
            if overflow < len {
                runs.push((start + overflow) * page_size..(start + len) * page_size);
            }
        }
        Ok(runs)
    }

    /// Reads and checks the slice at `start`, which is 0 or the end of another.
    ///
    /// # Errors
    /// The database is damaged, or the read has failed.
    pub fn read_slice<C: Content>(&self, start: u64, content: &C) -> Result<ImageSlice, C::Error> {
        let (version, page_size) = (&self.version, self.version.handle.page_size);
        let first = start / page_size as u64;
        let end = version.meta.mark.min(first + (SLICE_BYTES / page_size) as u64);
        let place = |id: PageId| (id - first) as usize * page_size;
        let mut slice = ImageSlice {
            start,
            bytes: vec![0; place(end)],
            ..ImageSlice::default()
        };
        if first == 0 || self.starts.runs(first, end).next().is_some() {
            self.read_pages(first, &mut slice.bytes, content)?;
        }
        let mut id = first.max(2);
        while id < end {
            let is_used = self.starts.contains(id);
            if self.stored_free.as_ref().is_some_and(|free| free.contains(id) == is_used) {
                return Err(self
                    .fault(id, if is_used { "reachable freed" } else { "unreachable unfreed" })
                    .into());
            }
            if !is_used {
                slice.bytes[place(id)..place(id + 1)].fill(0);
                id += 1;
                continue;
            }
            let header = Header::decode(&slice.bytes[place(id)..]);
            let after = self.end_of_node(id, &header)?;
            if after > end {
                slice.bytes.reserve_exact(place(after) - place(end));
                slice.bytes.resize(place(after), 0);
                self.read_pages(end, &mut slice.bytes[place(end)..], content)?;
            }
            let bytes = &slice.bytes[place(id)..place(after)];
            let found = if self.large_leaves.contains(id) {
                signature(id, content.verify(&version.elements(&version.node_of(id, &header, bytes)?)?)?)
            } else {
                signature(id, bytes)
            };
            slice.signature = slice.signature.wrapping_add(found);
            slice.nodes.push(place(id)..place(after));
            id = after;
        }
        Ok(slice)
    }

    fn read_pages<C: Content>(&self, mut first: PageId, out: &mut [u8], content: &C) -> Result<(), C::Error> {
        let page_size = self.version.handle.page_size;
        for chunk in out.chunks_mut(SLICE_BYTES) {
            let end = first + (chunk.len() / page_size) as u64;
            // A read that misses the cache would start the kernel's readahead, which can be many megabytes. The extra
            // pages usually complete the last node, which saves a request.
            self.version
                .prefetch(first..self.version.meta.mark.min(end + (EXTRA_BYTES / page_size) as u64));
            content.read(first * page_size as u64, chunk)?;
            first = end;
        }
        Ok(())
    }

    /// Checks a node's header, and returns the page after the node.
    fn end_of_node(&self, id: PageId, header: &Header) -> Result<PageId, PageError> {
        let (version, mark, overflow) = (&self.version, self.version.meta.mark, header.overflow);
        let after = id + 1 + u64::from(overflow);
        if header.id != id {
            return Err(version.fault(
                id,
                PageFault::WrongId {
                    expected: id,
                    found: header.id,
                },
            ));
        }
        if after > mark {
            return Err(version.fault(id, PageFault::Overflow { overflow, mark }));
        }
        if let Some((other, _)) = self.starts.runs(id + 1, after).next() {
            return Err(version.fault(other, PageFault::MultipleReferences));
        }
        if overflow as usize * version.handle.page_size > SLICE_BYTES && id != version.meta.freelist {
            // This compares the length with the elements, before a corrupt length allocates gigabytes.
            version.node(id)?;
        }
        Ok(after)
    }
}

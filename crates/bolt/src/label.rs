//! A few bytes that the caller attaches to a commit, in the padding of its meta page.
//!
//! bbolt never reads that padding, and each of its commits fills it with zeros. So a label shows which program made the
//! last commit, which no other file could prove. No checksum covers it.
//!
//! A [`Label`] describes one commit of one file. A [`Tag`] describes the data, so later commits and copies inherit it.

use std::io;
use std::ops::Range;

use crate::meta::META_BYTES;
use crate::{Announcement, Db};

/// All zeros for a commit without a label.
pub type Label = [u8; 16];

/// In the same sector as the meta page's fields, so that both are written together.
pub(crate) const PLACE: Range<usize> = META_BYTES..META_BYTES + size_of::<Label>();

/// All zeros for a database without a tag.
pub type Tag = [u8; 24];

pub(crate) const TAG_PLACE: Range<usize> = PLACE.end..PLACE.end + size_of::<Tag>();

impl Db {
    /// The tag of the last commit.
    pub fn tag(&self) -> Tag {
        self.current().meta.tag
    }

    /// Gives all later commits this tag.
    pub fn set_tag(&self, tag: Tag) {
        self.writer.lock().tag = tag;
    }

    /// Calls `announce` for each later commit, before any of its pages is written, and gives the commit the label
    /// that it returns.
    pub fn label_commits(&self, announce: impl FnMut(Announcement) -> Label + Send + 'static) {
        self.writer.lock().announce = Some(Box::new(announce));
    }

    /// The label of the last commit. No commit may be in progress.
    ///
    /// # Errors
    /// From the disk.
    pub fn label(&self) -> io::Result<Label> {
        let version = self.current();
        let offset = version.meta.page() * version.handle.page_size as u64 + PLACE.start as u64;
        let mut label = Label::default();
        version.handle.file.read_exact_at(&mut label, offset)?;
        Ok(label)
    }
}

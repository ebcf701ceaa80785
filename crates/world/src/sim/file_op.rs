//! The entries of a simulated file's undo log.

/// The bytes of a recorded change. All-zero data, as in preallocated WAL segments, is stored as only a length.
#[derive(Clone)]
pub(super) enum Content {
    Zeros(u64),
    Bytes(Box<[u8]>),
}

impl Content {
    pub(super) fn of(bytes: impl AsRef<[u8]> + Into<Box<[u8]>>) -> Content {
        if bytes.as_ref().iter().all(|b| *b == 0) {
            Content::Zeros(bytes.as_ref().len() as u64)
        } else {
            Content::Bytes(bytes.into())
        }
    }

    pub(super) fn len(&self) -> u64 {
        match self {
            Content::Zeros(len) => *len,
            Content::Bytes(bytes) => bytes.len() as u64,
        }
    }
}

/// An unsynced change of a file, with the data to undo and redo it.
#[derive(Clone)]
pub(super) enum FileOp {
    Write {
        offset: u64,
        len: u64,
        /// The new content of all touched sectors, up to the end of the file. A disk writes whole sectors from the page
        /// cache, so these include earlier writes.
        new: Content,
        /// The previous content. It is shorter than `new` if the file was shorter.
        old: Content,
    },
    /// A write extended the file. This precedes that write.
    Grow { from: u64, to: u64 },
    SetLen {
        from: u64,
        to: u64,
        /// The truncated bytes.
        truncated: Content,
    },
}

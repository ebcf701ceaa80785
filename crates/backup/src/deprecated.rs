//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SnapshotError`")]
    pub use crate::SnapshotError as Fault;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SegmentV1`")]
    pub type Piece = crate::SegmentV1;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `segment_v1`")]
    pub use crate::segment_v1 as piece;
}

pub mod segment_v1 {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SegmentV1`")]
    pub type Piece = crate::segment_v1::SegmentV1;
}

pub mod snapshot {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SnapshotError`")]
    pub use crate::snapshot::SnapshotError as Fault;
}

impl crate::Chain {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `path`")]
    pub fn way(&self, from: u64) -> Vec<crate::LogName> {
        self.path(from)
    }
}

impl crate::SegmentV1 {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `end_time`")]
    pub fn ends(&self) -> Option<u64> {
        self.end_time()
    }
}

impl crate::Target {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `dirs`")]
    pub fn folders(&self) -> std::io::Result<Vec<String>> {
        self.dirs()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `open_with_long_retries`")]
    pub fn open_patiently(text: &str) -> Result<crate::Target, String> {
        Self::open_with_long_retries(text)
    }
}

impl crate::object::Relation {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `as_str`")]
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

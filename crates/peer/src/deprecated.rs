//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `INCARNATION_HEADER`")]
    pub const LIFE: http::header::HeaderName = crate::INCARNATION_HEADER;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `PeerEndpoints`")]
    pub use crate::PeerEndpoints as Pages;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `StreamVerdict`")]
    pub use crate::StreamVerdict as Reception;
}

impl crate::Transport {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `incarnation`")]
    pub fn life(&self) -> u64 {
        self.incarnation()
    }
}

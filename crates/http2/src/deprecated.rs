//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `Regenerator`")]
    pub use crate::Regenerator as Again;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `DEFAULT_RESPONSE_BUDGET`")]
    pub const SHELF_BYTES: usize = crate::DEFAULT_RESPONSE_BUDGET;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ParkedMessage`")]
    pub type Waiting = crate::ParkedMessage;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `is_response_budget_low`")]
    pub fn is_crowded() -> bool {
        crate::is_response_budget_low()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `unread_response_bytes`")]
    pub fn shelved_bytes() -> usize {
        crate::unread_response_bytes()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `take_unread_response_peak`")]
    pub fn take_shelved_peak() -> usize {
        crate::take_unread_response_peak()
    }
}

impl crate::Encoded {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `partial`")]
    pub fn begins(self, missing: usize, len: usize, regenerator: crate::Regenerator) -> crate::Encoded {
        self.partial(missing, len, regenerator)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `from_chunks`")]
    pub fn from_pieces(chunks: Vec<bytes::Bytes>) -> crate::Encoded {
        Self::from_chunks(chunks)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `is_materialized`")]
    pub fn is_made(&self) -> bool {
        self.is_materialized()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `regenerable`")]
    pub fn renewable(self, len: usize, regenerator: crate::Regenerator) -> crate::Encoded {
        self.regenerable(len, regenerator)
    }
}

impl crate::client::Client {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `wait_for_preface`")]
    pub async fn greeted(&self) -> Result<(), crate::Status> {
        self.wait_for_preface().await
    }
}

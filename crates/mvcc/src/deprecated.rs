//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `CHUNK_BYTES`")]
    pub const PIECE_BYTES: usize = crate::CHUNK_BYTES;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RangeResult`")]
    pub type RangeAnswer = crate::RangeResult;
}

pub mod index {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `PutOutcome`")]
    pub type Entered = crate::index::PutOutcome;
}

pub mod watch {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RawWatchResponse`")]
    pub type WatchAnswer = crate::watch::RawWatchResponse;
}

impl crate::RangeResult {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `encode_chunks`")]
    pub fn encode_in_pieces(&self, header: Option<api::pb::etcdserverpb::ResponseHeader>) -> Vec<bytes::Bytes> {
        self.encode_chunks(header)
    }
}

impl crate::Store {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `range_if_short`")]
    pub fn range_at_once(
        &self,
        request: &api::pb::etcdserverpb::RangeRequest,
    ) -> Result<Option<crate::RangeResult>, crate::MvccError> {
        self.range_if_short(request)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `txn_if_short`")]
    pub fn txn_at_once(
        &self,
        request: &api::pb::etcdserverpb::TxnRequest,
    ) -> Result<Option<api::pb::etcdserverpb::TxnResponse>, crate::MvccError> {
        self.txn_if_short(request)
    }
}

impl crate::watch::WatchHub {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `has_high_fanout`")]
    pub fn is_wide(&self) -> bool {
        self.has_high_fanout()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `dispatch`")]
    pub fn pump(&self) {
        self.dispatch()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `wake_streams`")]
    pub fn stir(&self) {
        self.wake_streams()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `evict_idle_cache`")]
    pub fn tidy(&self) {
        self.evict_idle_cache()
    }
}

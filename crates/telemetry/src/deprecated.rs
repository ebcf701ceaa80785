//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod metrics {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `CachedSeries`")]
    pub use crate::metrics::CachedSeries as Kept;
}

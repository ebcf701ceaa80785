//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod log {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `Logger`")]
    pub type Tell = crate::log::Logger;
}

pub mod recover {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SurvivingData`")]
    pub type Remains = crate::recover::SurvivingData;
}

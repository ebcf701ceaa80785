//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ListenerKind`")]
    pub use crate::ListenerKind as Doors;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `StatusSource`")]
    pub use crate::StatusSource as Pages;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `response`")]
    pub use crate::response as answer;
}

pub mod workers {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ListenerConfig`")]
    pub use crate::workers::ListenerConfig as Door;
}

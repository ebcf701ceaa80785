//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod nested {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `with_enough_stack`")]
    pub fn with_room<R>(f: impl FnOnce() -> R) -> R {
        crate::nested::with_enough_stack(f)
    }
}

impl crate::Body {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `index`")]
    pub fn place(self) -> usize {
        self.index()
    }
}

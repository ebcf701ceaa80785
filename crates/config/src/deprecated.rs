//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `print_stderr`")]
    pub fn complain(text: &str) {
        crate::print_stderr(text)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `print_stdout`")]
    pub fn say(text: &str) {
        crate::print_stdout(text)
    }
}

impl crate::FileError {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `log_location`")]
    pub fn tell(&self, path: &str) {
        self.log_location(path)
    }
}

impl crate::feature_gates::FeatureGates {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `explicit_value`")]
    pub fn asked_for(&self, name: &str) -> Option<bool> {
        self.explicit_value(name)
    }
}

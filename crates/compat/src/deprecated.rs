//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod cobra {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `Printout`")]
    pub type Said = crate::cobra::Printout;
}

pub mod initial_cluster {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `LogFn`")]
    pub type Tell = crate::initial_cluster::LogFn;
}

pub mod output {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `exit_with_signal`")]
    pub fn end_by(signal: i32) {
        crate::output::exit_with_signal(signal)
    }
}

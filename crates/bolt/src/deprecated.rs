//! Released names of methods that have been renamed.

impl crate::WriteTx<'_> {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `commit_with_observer`")]
    pub fn commit_telling(
        self,
        on_stage: &mut dyn FnMut(crate::Stage),
    ) -> Result<crate::CommitStats, crate::CommitError> {
        self.commit_with_observer(on_stage)
    }
}

//! Released names of methods that have been renamed.

impl crate::Committer {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `commit_with_observer`")]
    pub fn commit_telling(
        &mut self,
        on_stage: &mut dyn FnMut(bolt::Stage),
    ) -> Result<crate::Committed, crate::BackendError> {
        self.commit_with_observer(on_stage)
    }
}

//! Released names of methods that have been renamed.

impl crate::Revoked {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `contains`")]
    pub fn hold(&self, certificate: &crate::Certificate) -> bool {
        self.contains(certificate)
    }
}

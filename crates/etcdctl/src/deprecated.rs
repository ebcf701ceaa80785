//! Released names of methods that have been renamed.

impl crate::Context {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `without_default_timeout`")]
    pub fn patient(&self, client: client::Client) -> client::Client {
        self.without_default_timeout(client)
    }
}

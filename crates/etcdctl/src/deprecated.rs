//! Released names of methods that have been renamed.

impl crate::Context {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `without_default_timeout`")]
    pub fn patient(&self, client: client::Client) -> client::Client {
        self.without_default_timeout(client)
    }
}

impl crate::settings::Session {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `timed_client`")]
    pub fn quick(&self) -> client::Client {
        self.timed_client()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `client_for`")]
    pub fn at(&self, endpoint: &str) -> Result<client::Client, crate::exit::Exit> {
        self.client_for(endpoint)
    }
}

impl crate::print::Printer {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `response`")]
    pub fn answer<A: crate::print::Printable>(
        &self,
        response: &A,
        simple: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), crate::exit::Exit> {
        self.response(response, simple)
    }
}

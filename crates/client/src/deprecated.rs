//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ConnectionInfo`")]
    pub type Ends = crate::ConnectionInfo;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `FailedAttempt`")]
    pub use crate::FailedAttempt as FailedTry;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RetryPolicy`")]
    pub use crate::RetryPolicy as Repeat;
}

pub mod srv {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `Response`")]
    pub type Answer = crate::srv::Response;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `parse_response`")]
    pub fn answer(message: &[u8], id: u16, name: &str) -> Result<crate::srv::Response, crate::srv::Malformed> {
        crate::srv::parse_response(message, id, name)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `encode_query`")]
    pub fn question(id: u16, name: &str) -> Option<Vec<u8>> {
        crate::srv::encode_query(id, name)
    }
}

#[cfg(feature = "tls")]
pub mod tls {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `InsecureServerVerifier`")]
    pub use crate::tls::InsecureServerVerifier as AnyServer;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `CertVerifier`")]
    pub use crate::tls::CertVerifier as Trusted;
}

impl crate::Client {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `without_timeout`")]
    pub fn unhurried(&self) -> crate::Client {
        self.without_timeout()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `with_timeout`")]
    pub fn within(&self, request_timeout: Option<std::time::Duration>) -> crate::Client {
        self.with_timeout(request_timeout)
    }
}

#[cfg(feature = "tls")]
impl crate::TlsConnector {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `start_tls`")]
    pub async fn shake_hands(
        &self,
        endpoint: &crate::Endpoint,
        io: Box<dyn crate::Io>,
    ) -> std::io::Result<Box<dyn crate::Io>> {
        self.start_tls(endpoint, io).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `with_alpn`")]
    pub fn speaking(
        protocol: &str,
        config: tokio_rustls::rustls::ClientConfig,
        server_name: Option<tokio_rustls::rustls::pki_types::ServerName<'static>>,
    ) -> crate::TlsConnector {
        Self::with_alpn(protocol, config, server_name)
    }
}

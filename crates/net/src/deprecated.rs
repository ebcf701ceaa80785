//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod accept {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `Incoming`")]
    pub type Arrival = crate::accept::Incoming;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `Established`")]
    pub type Guest = crate::accept::Established;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ConnectionSlot`")]
    pub type Place = crate::accept::ConnectionSlot;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ConnectionLimiter`")]
    pub type Places = crate::accept::ConnectionLimiter;
}

pub mod fetch {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `FullResponse`")]
    pub type Answer = crate::fetch::FullResponse;
}

pub mod tls {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `check_source_address`")]
    pub fn check_holder(identity: &crate::tls::ClientIdentity, from: std::net::IpAddr) -> Result<(), String> {
        crate::tls::check_source_address(identity, from)
    }
}

impl crate::accept::ConnectionLimiter {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `with_reserve`")]
    pub fn and(&self, extra: u64) -> crate::accept::ConnectionLimiter {
        self.with_reserve(extra)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `evict_oldest`")]
    pub fn send_one_away(&self) {
        self.evict_oldest()
    }
}

impl crate::accept::ConnectionSlot {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `run_evictable`")]
    pub async fn while_silent<T>(&mut self, work: impl std::future::Future<Output = T>) -> Option<T> {
        self.run_evictable(work).await
    }
}

impl crate::accept::Incoming {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `handshake`")]
    pub async fn greet(
        self,
        admission: &crate::accept::Admission,
        stop: &mut tokio::sync::watch::Receiver<bool>,
    ) -> Option<crate::accept::Established> {
        self.handshake(admission, stop).await
    }
}

impl crate::accept::Stream {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `peek`")]
    pub async fn hear(&mut self) -> std::io::Result<bool> {
        self.peek().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `detect_protocol`")]
    pub async fn hear_out(&mut self) -> std::io::Result<bool> {
        self.detect_protocol().await
    }
}

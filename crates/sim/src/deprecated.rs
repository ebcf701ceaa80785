//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod checkers {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `KeyResponse`")]
    pub use crate::checkers::KeyResponse as Answer;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `responses`")]
    pub use crate::checkers::responses as answers;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `watch_stream`")]
    pub use crate::checkers::watch_stream as follow;
}

pub mod checkers_history {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `KeyResponse`")]
    pub use crate::checkers::history::KeyResponse as Answer;
}

pub mod checkers_linearizable {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `MAX_STEPS_PER_KEY`")]
    pub const STEPS_A_KEY: u64 = crate::checkers::linearizable::MAX_STEPS_PER_KEY;
}

pub mod checkers_responses {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `find_duplicate_put`")]
    pub fn twice(
        timeline: &crate::checkers::timeline::Timeline,
    ) -> Option<(crate::checkers::Revision, crate::checkers::Revision)> {
        crate::checkers::responses::find_duplicate_put(timeline)
    }
}

pub mod checkers_search {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SearchResult`")]
    pub use crate::checkers::search::SearchResult as Found;
}

pub mod checkers_watch_stream {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `WatchChecker`")]
    pub type Follower = crate::checkers::watch_stream::WatchChecker;
}

pub mod cluster {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `SimRng`")]
    pub use crate::cluster::SimRng as Chance;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `InjectedBug`")]
    pub use crate::cluster::InjectedBug as Planted;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `RequestGenerator`")]
    pub type User = crate::cluster::RequestGenerator;
}

pub mod recovery {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `exemption`")]
    pub fn why_not(path: world::recovery::RecoveryPath) -> Option<&'static str> {
        crate::recovery::exemption(path)
    }
}

impl crate::checkers::Operation {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `response`")]
    pub fn answer(&self) -> Option<crate::checkers::KeyResponse> {
        self.response()
    }
}

impl crate::checkers::leases::Leases {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `record_revoked`")]
    pub fn ends(&mut self, id: i64, at: crate::checkers::Nanos) -> Result<(), crate::checkers::leases::TooEarly> {
        self.record_revoked(id, at)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `record_exists`")]
    pub fn exists(&mut self, id: i64, at: crate::checkers::Nanos) {
        self.record_exists(id, at)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `record_ttl`")]
    pub fn lives(&mut self, id: i64, called_at: crate::checkers::Nanos, seconds: i64) {
        self.record_ttl(id, called_at, seconds)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `record_restore`")]
    pub fn restored(&mut self) {
        self.record_restore()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `record_revoke_request`")]
    pub fn unwanted(&mut self, id: i64) {
        self.record_revoke_request(id)
    }
}

impl crate::checkers::timeline::Timeline {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `first_revision`")]
    pub fn begins(&self) -> crate::checkers::Revision {
        self.first_revision()
    }
}

impl crate::checkers::watch_stream::WatchChecker {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `observe`")]
    pub fn hear(
        &mut self,
        timeline: &crate::checkers::timeline::Timeline,
        response: &api::pb::etcdserverpb::WatchResponse,
    ) -> Result<(), Box<crate::checkers::watch_stream::Fault>> {
        self.observe(timeline, response)
    }
}

impl crate::cluster::InjectedBug {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `from_name`")]
    pub fn named(name: &str) -> Option<crate::cluster::InjectedBug> {
        Self::from_name(name)
    }
}

impl crate::cluster::Options {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `recovery_timeout`")]
    pub fn recovery(&self) -> crate::cluster::Micros {
        self.recovery_timeout()
    }
}

impl crate::cluster::Policies {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `random`")]
    pub fn drawn(members: usize, rng: &mut crate::cluster::SimRng) -> crate::cluster::Policies {
        Self::random(members, rng)
    }
}

impl crate::cluster::RequestGenerator {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `observe`")]
    pub fn told(
        &mut self,
        request: &api::pb::etcdserverpb::request_op::Request,
        response: &api::pb::etcdserverpb::response_op::Response,
    ) {
        self.observe(request, response)
    }
}

impl crate::cluster::SimRng {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `next_u64`")]
    pub fn number(&mut self) -> u64 {
        self.next_u64()
    }
}

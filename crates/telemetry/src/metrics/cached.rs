//! Cached handles to labelled series, so that hot paths skip the lookup by label values.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::Body;
use arc_swap::ArcSwap;

use super::value::{Counter, Family, Histogram};

/// A series of a [`Family`] that is looked up on first use. Until then, it is not exported.
#[derive(Debug)]
pub struct CachedSeries<T>(OnceLock<Arc<T>>);

impl<T> Default for CachedSeries<T> {
    fn default() -> CachedSeries<T> {
        CachedSeries(OnceLock::new())
    }
}

impl<T> CachedSeries<T> {
    pub fn of(&self, family: &Family<T>, labels: &[&str]) -> &T {
        self.0.get_or_init(|| family.with(labels))
    }
}

fn success(success: bool) -> &'static str {
    if success { "true" } else { "false" }
}

/// The `type` label of `etcd_server_request_duration_seconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestType {
    Range,
    ReadonlyTxn,
    Proposed(Body),
}

impl From<Body> for RequestType {
    fn from(body: Body) -> RequestType {
        RequestType::Proposed(body)
    }
}

/// The frequently used series of `etcd_server_request_duration_seconds`.
#[derive(Debug, Default)]
pub(crate) struct Requests([[CachedSeries<Histogram>; 2]; 7]);

impl Requests {
    pub(crate) fn observe(&self, family: &Family<Histogram>, kind: RequestType, succeeded: bool, took: Duration) {
        let result = success(succeeded);
        let (index, name) = match kind {
            RequestType::Range => (0, "Range"),
            RequestType::ReadonlyTxn => (1, "ReadonlyTxn"),
            RequestType::Proposed(Body::Put) => (2, "Put"),
            RequestType::Proposed(Body::DeleteRange) => (3, "DeleteRange"),
            RequestType::Proposed(Body::Txn) => (4, "Txn"),
            RequestType::Proposed(Body::LeaseGrant) => (5, "LeaseGrant"),
            RequestType::Proposed(Body::LeaseRevoke) => (6, "LeaseRevoke"),
            // Rare enough to look up each time. The `Debug` names of `Body` are etcd's label values.
            RequestType::Proposed(body) => return family.with(&[&format!("{body:?}"), result]).observe_duration(took),
        };
        self.0[index][usize::from(succeeded)]
            .of(family, &[name, result])
            .observe_duration(took);
    }
}

/// The two series of a family whose only label is `success`.
#[derive(Debug, Default)]
pub(crate) struct BySuccess([CachedSeries<Histogram>; 2]);

impl BySuccess {
    pub(crate) fn of(&self, family: &Family<Histogram>, succeeded: bool) -> &Histogram {
        self.0[usize::from(succeeded)].of(family, &[success(succeeded)])
    }
}

/// The series of `etcd_server_client_requests_total`, by the API version that clients report.
#[derive(Debug, Default)]
pub(crate) struct Clients(ArcSwap<Vec<Client>>);

#[derive(Clone, Debug)]
struct Client {
    version: String,
    unary: Arc<Counter>,
    stream: Arc<Counter>,
}

impl Clients {
    /// Clients can report any string, so the cardinality is capped. Further versions count as `unknown`.
    const MAX_VERSIONS: usize = 100;
    const UNKNOWN: &'static str = "unknown";

    pub(crate) fn count(&self, family: &Family<Counter>, version: Option<&str>, stream: bool) {
        let known = self.0.load();
        let version = version.unwrap_or(Self::UNKNOWN);
        if let Some(client) = known.iter().find(|client| client.version == version) {
            return client.count(stream);
        }
        let version = if known.len() < Self::MAX_VERSIONS { version } else { Self::UNKNOWN };
        let client = Client {
            version: version.to_owned(),
            unary: family.with(&["unary", version]),
            stream: family.with(&["stream", version]),
        };
        client.count(stream);
        self.0.rcu(|known| {
            let mut updated = Vec::clone(known);
            if !updated.iter().any(|other| other.version == client.version) {
                updated.push(client.clone());
            }
            updated
        });
    }
}

impl Client {
    fn count(&self, stream: bool) {
        if stream { self.stream.inc() } else { self.unary.inc() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn each_type_has_a_histogram_of_its_own() {
        let metrics = Metrics::new(false);
        let kinds = [RequestType::Range, RequestType::ReadonlyTxn];
        let bodies = [
            Body::Put,
            Body::DeleteRange,
            Body::Txn,
            Body::LeaseGrant,
            Body::LeaseRevoke,
            Body::Alarm,
            Body::AuthUserAdd,
        ];
        for kind in kinds.into_iter().chain(bodies.map(RequestType::Proposed)) {
            metrics.request_took(kind, true, Duration::from_millis(1));
        }
        let mut names = Vec::new();
        metrics
            .server_request_duration_seconds
            .each(|labels, _| names.push(labels[0].clone()));
        names.sort();
        let expected = [
            "Alarm",
            "AuthUserAdd",
            "DeleteRange",
            "LeaseGrant",
            "LeaseRevoke",
            "Put",
            "Range",
            "ReadonlyTxn",
            "Txn",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn client_versions_are_capped() {
        let metrics = Metrics::new(false);
        let family = &metrics.server_client_requests_total;
        let clients = Clients::default();
        clients.count(family, None, true);
        for n in 0..300 {
            clients.count(family, Some(&format!("3.{n}")), false);
            clients.count(family, Some("3.5"), false);
        }
        assert_eq!(family.with(&["unary", "3.5"]).get(), 301);
        assert_eq!(family.with(&["stream", "unknown"]).get(), 1);
        let mut versions = 0;
        family.each(|_, _| versions += 1);
        assert_eq!(versions, 200, "a hundred versions, each with both types");
        assert_eq!(family.with(&["unary", "unknown"]).get(), 300 - 99);
    }
}

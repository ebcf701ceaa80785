//! Collects the evidence for the rules of the `doctor` crate.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use api::pb::etcdserverpb::{RangeRequest, StatusRequest};
use api::pb::quorate::{
    MetricsRequest, ReportRequest, ReportResponse, SpaceRequest, SpaceResponse, TrafficRequest, TrafficRow,
};
use api::{ClusterId, Code, MemberId};
use client::Client;
use doctor::{Evidence, FailureKind, Probe, RequestError, Scrape, Status};
use futures_util::future::join_all;

use super::members::{Candidate, Connection, Members, or_by_http};
use super::responders::{self, Responders};
use super::{peer_ports, verify};
use crate::exit::Exit;

/// The time between the two scrapes, whose difference shows the current activity.
pub(crate) const WINDOW: Duration = Duration::from_secs(2);
const SAMPLE: Duration = Duration::from_secs(1);
/// The pause between pairs of pings. It does not divide a second, so the pings narrow down when the `Date` header
/// changes.
const PING_INTERVAL: Duration = Duration::from_millis(130);
/// How many rows of each Space response are kept. The rest are added to `other`.
const MAX_PREFIXES: usize = 100;
/// How many rows of a traffic sample are kept: the first by requests, and the first by bytes.
const MAX_BUSIEST: usize = 5;

#[derive(serde::Deserialize)]
struct DebugVars {
    cmdline: Vec<String>,
}

fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// A zero `window` takes one scrape.
pub(crate) async fn examine(members: &Members, window: Duration) -> Evidence {
    // If a member stops meanwhile, the evidence from before and after is inconsistent, so collect it again.
    let is_interrupted = Cell::new(false);
    let evidence = examine_once(members, window, &is_interrupted).await;
    if is_interrupted.get() {
        examine_once(members, window, &is_interrupted).await
    } else {
        evidence
    }
}

/// As [`examine`], and again with longer timeouts if a member or the login is only slow.
///
/// # Errors
/// A member has rejected the password.
pub(crate) async fn examine_patiently(members: &mut Members, window: Duration) -> Result<Evidence, Exit> {
    let mut evidence = examine(members, window).await;
    // Without a quorum, no timeout is long enough for a login.
    let has_quorum = evidence
        .probes
        .iter()
        .flat_map(|probe| &probe.reads)
        .any(|read| read.error.is_empty());
    let is_slow = evidence.probes.iter().any(is_overloaded) || has_quorum && members.has_login_timed_out();
    if is_slow && members.become_patient() {
        evidence = examine(members, window).await;
    }
    members.check_login()?;
    Ok(evidence)
}

async fn examine_once(members: &Members, window: Duration, is_interrupted: &Cell<bool>) -> Evidence {
    let list = members.discover().await;
    let (time_ms, started) = (unix_ms(SystemTime::now()), Instant::now());
    let probe = async |candidate: &Candidate| {
        let probe = match &candidate.connection {
            Ok(connection) => {
                let examination = Examination {
                    members,
                    connection,
                    started,
                    is_interrupted,
                    errors: RefCell::default(),
                };
                let responders = async {
                    match candidate.advertised_by {
                        None => responders::sample(members, connection).await,
                        Some(_) => Responders::default(),
                    }
                };
                let (probe, responders, identity) =
                    tokio::join!(examination.run(window), responders, responders::identity(&connection.client));
                Probe {
                    responders: responders.clusters,
                    identities: responders.identities.into_iter().chain(identity).collect(),
                    is_proxy: connection.is_proxy.get(),
                    ..probe
                }
            }
            Err(reason) => Probe {
                errors: [("Status".to_owned(), RequestError::other(reason))].into(),
                ..Probe::default()
            },
        };
        Probe {
            endpoint: candidate.name.clone(),
            advertised_by: candidate.advertised_by.clone(),
            ..probe
        }
    };
    let endpoints = members.endpoints();
    let (probes, reads, peer_ports) = tokio::join!(
        join_all(endpoints.iter().map(probe)),
        verify::read_twice(&endpoints),
        // The probes take that long anyway, so an unreachable peer port delays nothing.
        peer_ports::try_all(members, &list, window)
    );
    let complete = async |((mut probe, reads), endpoint): ((Probe, verify::Reads), &Candidate)| {
        probe.reads = reads.list;
        if let Ok(connection) = &endpoint.connection {
            verify::read_by_http(connection, &mut probe, reads.last_failure).await;
        }
        if members.has_login_timed_out() {
            probe.errors.insert("Authenticate".to_owned(), RequestError::timeout());
        }
        probe.attribute();
        probe
    };
    let mut evidence = Evidence {
        time_ms,
        cluster_id: list.cluster_id,
        members: list.members,
        probes: join_all(probes.into_iter().zip(reads).zip(&endpoints).map(complete)).await,
        peer_ports,
        ..Evidence::default()
    };
    verify::add_hashes(members, &endpoints, &mut evidence).await;
    evidence
}

/// Whether it responds to trivial requests, but too slowly for the metrics, which would show why.
fn is_overloaded(probe: &Probe) -> bool {
    !probe.response_times_us.is_empty() && probe.has_failed("/metrics", FailureKind::Timeout)
}

/// Adds who causes the traffic. Sampling costs each request a lock, so it is only for findings that need it.
pub(crate) async fn add_traffic(members: &Members, evidence: &mut Evidence) {
    let endpoints = members.endpoints();
    let sample = async |probe: &mut Probe| {
        let is_member = probe.status.is_some() && probe.report.is_some() && !probe.is_intermediary();
        let endpoint = endpoints.iter().find(|endpoint| endpoint.name == probe.endpoint && is_member)?;
        let client = endpoint
            .connection
            .as_ref()
            .ok()?
            .client
            .with_timeout(Some(members.timeout() + SAMPLE));
        (probe.busiest_keys, probe.busiest_clients) =
            tokio::join!(busiest(&client, "key"), busiest(&client, "address"));
        probe.sample_ms = SAMPLE.as_millis() as u64;
        Some(())
    };
    join_all(evidence.probes.iter_mut().map(sample)).await;
}

async fn busiest(client: &Client, by: &str) -> Vec<TrafficRow> {
    let request = TrafficRequest {
        by: by.to_owned(),
        duration_ms: SAMPLE.as_millis() as u64,
        ..TrafficRequest::default()
    };
    let mut rows = client.traffic(&request).await.map(|sample| sample.rows).unwrap_or_default();
    rows.sort_by_key(|row| Reverse(row.reads + row.writes + row.lease_grants));
    if let Some(rest) = rows.get_mut(MAX_BUSIEST..) {
        rest.sort_by_key(|row| Reverse(row.request_bytes + row.response_bytes + row.watch_bytes));
    }
    rows.truncate(2 * MAX_BUSIEST);
    rows
}

struct Examination<'c> {
    members: &'c Members,
    connection: &'c Connection,
    started: Instant,
    /// Set if an endpoint responded at first, and then stopped responding.
    is_interrupted: &'c Cell<bool>,
    errors: RefCell<BTreeMap<String, RequestError>>,
}

impl Examination<'_> {
    async fn run(self, window: Duration) -> Probe {
        let mut probe = Probe::default();
        let start =
            async { tokio::join!(self.status(), self.scrape(), self.space(), self.connection.certificate_validity()) };
        let ((status, scrape, space, validity), ()) = tokio::join!(start, self.ping(&mut probe, self.started + window));
        probe.status = status;
        (probe.certificate_start_seconds, probe.certificate_expiry_seconds) =
            validity.map(|it| (it.start, it.end)).unzip();
        probe.scrapes.extend(scrape);
        probe.space.extend(space);
        if probe.member_id().is_some() {
            // A slow first scrape must not leave the two less than a link heartbeat apart.
            let scraped = probe
                .scrapes
                .first()
                .map_or(Duration::ZERO, |scrape| Duration::from_millis(scrape.at_ms));
            tokio::time::sleep_until((self.started + window.max(scraped + window * 9 / 10)).into()).await;
            let end = async {
                if !window.is_zero() {
                    let space = async { if self.is_grpc_silent() { None } else { self.space().await } };
                    let (scrape, space) = tokio::join!(self.scrape(), space);
                    probe.scrapes.extend(scrape);
                    probe.space.extend(space);
                }
                // After the scrape, which must not count this read.
                self.exists("compact_rev_key", &self.connection.is_kubernetes).await
            };
            let report = async {
                let report = self.report().await;
                // A report has the flags too.
                let flags = if report.is_some() { BTreeMap::new() } else { self.flags().await };
                (report, flags)
            };
            (probe.is_kubernetes, (probe.report, probe.flags)) = tokio::join!(end, report);
            // A Quorate member reports its quotas in its metrics, which needs no read.
            if probe.report.is_none() {
                probe.has_prefix_quotas = self.exists(api::quotas::KEY, &self.connection.has_prefix_quotas).await;
            }
        } else if self.is_grpc_silent() {
            // A member without a quorum holds gRPC connections before their handshake, but not the doctor's HTTP ones.
            let of_http = self.errors.borrow().get("/metrics").cloned();
            match of_http.filter(|error| error.kind == FailureKind::Tls) {
                Some(error) => drop(self.errors.borrow_mut().insert("Status".to_owned(), error)),
                None => probe.accepts_connections = self.connection.accepts_connections().await,
            }
        }
        probe.errors = self.errors.into_inner();
        probe
    }

    fn is_grpc_silent(&self) -> bool {
        self.errors
            .borrow()
            .get("Status")
            .is_some_and(|error| error.kind == FailureKind::Timeout)
    }

    fn record_error<T>(&self, request: &str, result: Result<T, RequestError>) -> Option<T> {
        result
            .map_err(|reason| self.errors.borrow_mut().insert(request.to_owned(), reason))
            .ok()
    }

    fn record_call_error<T>(&self, method: &str, result: Result<T, api::Status>) -> Option<T> {
        let is_unavailable = |error: &api::Status| matches!(error.code, Code::Unavailable | Code::DeadlineExceeded);
        if method == "Report"
            && result.as_ref().is_err_and(is_unavailable)
            && !self.errors.borrow().contains_key("Status")
        {
            self.is_interrupted.set(true);
        }
        self.record_error(method, result.map_err(|error| self.members.explain(&error)))
    }

    async fn status(&self) -> Option<Status> {
        let status = self.record_call_error("Status", self.connection.client.status(&StatusRequest {}).await)?;
        Some(Status {
            id: MemberId(status.header?.member_id).to_string(),
            cluster_id: ClusterId(status.header?.cluster_id).to_string(),
            leader: if status.leader == 0 {
                String::new()
            } else {
                MemberId(status.leader).to_string()
            },
            term: status.raft_term,
            version: status.version,
            errors: status.errors,
            database_bytes: status.db_size,
            in_use_bytes: status.db_size_in_use,
            quota_bytes: status.db_size_quota,
        })
    }

    async fn scrape(&self) -> Option<Scrape> {
        // A port may serve only gRPC, and a load balancer keeps a gRPC connection at one member.
        let call = async {
            let response = self.connection.client.metrics(&MetricsRequest {}).await.ok()?;
            Some(response.text.into())
        };
        let body = self.record_error("/metrics", or_by_http(call, self.connection.get_body("/metrics")).await)?;
        let scrape = Scrape::parse(&String::from_utf8_lossy(&body), self.started.elapsed().as_millis() as u64);
        self.record_error("/metrics", scrape.ok_or_else(|| RequestError::other("not the metrics of a member")))
    }

    async fn space(&self) -> Option<SpaceResponse> {
        let mut space =
            self.record_call_error("Space", self.connection.client.space(&SpaceRequest::default()).await)?;
        let other = space.other.get_or_insert_default();
        for row in space.rows.drain(space.rows.len().min(MAX_PREFIXES)..) {
            other.keys += row.keys;
            other.live_bytes += row.live_bytes;
            other.history_bytes += row.history_bytes;
        }
        Some(space)
    }

    async fn report(&self) -> Option<ReportResponse> {
        let report = match self.is_grpc_silent() {
            true => self.record_error("Report", Err(RequestError::timeout())),
            false => self.record_call_error("Report", self.connection.client.report(&ReportRequest {}).await),
        };
        match report {
            None => self.record_error("/diagnostics", self.connection.json("/diagnostics").await),
            report => report,
        }
    }

    async fn flags(&self) -> BTreeMap<String, String> {
        let variables: Option<DebugVars> = self.record_error("/debug/vars", self.connection.json("/debug/vars").await);
        variables
            .map(|variables| doctor::flags_of_command_line(&variables.cmdline))
            .unwrap_or_default()
    }

    /// Whether `key` exists. Cached per connection, so that the console does not show its own reads as traffic.
    async fn exists(&self, key: &'static str, cached: &Cell<Option<bool>>) -> bool {
        if cached.get().is_none() && !self.errors.borrow().contains_key("Status") {
            let request = RangeRequest {
                key: key.into(),
                serializable: true,
                count_only: true,
                ..RangeRequest::default()
            };
            cached.set(
                self.record_call_error("Range", self.connection.client.range(&request).await)
                    .map(|found| found.count > 0),
            );
        }
        cached.get().unwrap_or(false)
    }

    /// Until `end`, times requests that need nothing but a CPU, and reads the member's clock from their responses.
    async fn ping(&self, probe: &mut Probe, end: Instant) {
        let pings = async {
            loop {
                let (sent, timer) = (unix_ms(SystemTime::now()), Instant::now());
                let Ok(response) = self.connection.get("/").await else {
                    return self.is_interrupted.update(|already| already || !probe.response_times_us.is_empty());
                };
                let latency = timer.elapsed();
                probe.response_times_us.push(latency.as_micros() as u64);
                let date = response.headers().get(http::header::DATE).and_then(|date| date.to_str().ok());
                if let Some(date) = date.and_then(|date| httpdate::parse_http_date(date).ok()).map(unix_ms) {
                    let (low, high) = probe.clock_offset_ms.unwrap_or((i64::MIN, i64::MAX));
                    probe.clock_offset_ms =
                        Some((low.max(date - sent - latency.as_millis() as i64), high.min(date + 1000 - sent)));
                }
                // The second ping of a pair finds the process already scheduled, so it measures the network latency.
                if probe.response_times_us.len().is_multiple_of(2) {
                    tokio::time::sleep(PING_INTERVAL).await;
                }
            }
        };
        let _ = tokio::time::timeout_at(end.into(), pings).await;
    }
}

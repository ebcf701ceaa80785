//! `/health`, `/livez`, `/readyz` and the endpoints of their individual checks.

use std::collections::BTreeSet;

use http::{Request, Response, StatusCode};
use telemetry::log::{self, field};

use super::{Body, Http, response};

const NOSPACE: i32 = 1;
const CORRUPT: i32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    /// Not in etcd.
    Fitness,
    LinearizableRead,
    NonLearner,
    SerializableRead,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::Fitness => "fitness",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
            Check::SerializableRead => "serializable_read",
        }
    }

    async fn run(self, http: &Http) -> Result<(), String> {
        match self {
            Check::DataCorruption if http.member.alarms().iter().any(|a| a.kind == CORRUPT) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Check::NonLearner if http.member.is_learner() => Err("not supported for learner".to_owned()),
            Check::DataCorruption | Check::NonLearner => Ok(()),
            Check::Fitness => http.member.unfitness().map_or(Ok(()), Err),
            Check::LinearizableRead => http.member.read(false).await,
            Check::SerializableRead => http.member.read(true).await,
        }
    }
}

/// The checks of an endpoint. etcd runs them in random order.
fn checks(endpoint: &str) -> Option<&'static [Check]> {
    match endpoint {
        "livez" => Some(&[Check::SerializableRead]),
        "readyz" => Some(&[
            Check::DataCorruption,
            Check::Fitness,
            Check::LinearizableRead,
            Check::NonLearner,
            Check::SerializableRead,
        ]),
        _ => None,
    }
}

fn excluded(request: &Request<()>) -> BTreeSet<String> {
    response::query(request, "exclude")
        .into_iter()
        .filter(|name| !name.is_empty())
        .collect()
}

/// `/health`: checks the alarms, the leader and a read, in that order, and reports the first failure.
pub(super) async fn health(http: &Http, request: &Request<()>) -> Response<Body> {
    if let Some(rejection) = response::reject_unless_get(request) {
        log::warn("/health error", &[field("status-code", 405i64)]);
        return rejection;
    }
    let serializable = response::query(request, "serializable").first().is_some_and(|v| v == "true");
    let reason = failure_reason(http, &excluded(request), serializable).await;
    match reason {
        None => http.metrics.server_health_success.inc(),
        Some(_) => http.metrics.server_health_failures.inc(),
    }
    health_verdict(reason.as_deref())
}

/// The response of `/health`: 200 if `reason` is `None`, otherwise 503.
pub fn health_verdict(reason: Option<&str>) -> Response<Body> {
    let mut json = format!("{{\"health\":\"{}\",\"reason\":", reason.is_none()).into_bytes();
    compat::protojson::encode_text(reason.unwrap_or_default(), compat::protojson::Escape::Html, &mut json);
    json.push(b'}');
    // `json` is valid UTF-8, so nothing is replaced.
    let json = String::from_utf8_lossy(&json).into_owned();
    if reason.is_none() {
        return response::text(json);
    }
    log::warn("/health error", &[field("output", &json), field("status-code", 503i64)]);
    response::error(StatusCode::SERVICE_UNAVAILABLE, &json)
}

async fn failure_reason(http: &Http, excluded: &BTreeSet<String>, serializable: bool) -> Option<String> {
    for alarm in http.member.alarms() {
        let name = match alarm.kind {
            0 => "NONE".to_owned(),
            NOSPACE => "NOSPACE".to_owned(),
            CORRUPT => "CORRUPT".to_owned(),
            other => other.to_string(),
        };
        if excluded.contains(&name) {
            continue;
        }
        log::warn(
            "serving /health false due to an alarm",
            &[field("alarm", format!("memberID:{} alarm:{name} ", alarm.member.0))],
        );
        let reason = match alarm.kind {
            NOSPACE => "ALARM NOSPACE",
            CORRUPT => "ALARM CORRUPT",
            _ => "ALARM UNKNOWN",
        };
        return Some(reason.to_owned());
    }
    if !serializable && !http.member.has_leader() {
        log::warn("serving /health false; no leader", &[]);
        return Some("RAFT NO LEADER".to_owned());
    }
    if let Err(error) = http.member.read(serializable).await {
        log::warn("serving /health false; Range fails", &[log::error_field(&error)]);
        return Some(format!("RANGE ERROR:{error}"));
    }
    None
}

/// Serves `/livez`, `/readyz` and individual checks such as `/readyz/data_corruption`. Returns `None` for other paths.
pub(super) async fn check(http: &Http, path: &str, request: &Request<()>) -> Option<Response<Body>> {
    let path = path.strip_prefix('/')?;
    let (endpoint, single) = match path.split_once('/') {
        Some((endpoint, single)) => (endpoint, Some(single)),
        None => (path, None),
    };
    let all = checks(endpoint)?;
    let single = match single {
        Some(name) => Some(*all.iter().find(|c| c.name() == name)?),
        None => None,
    };
    if let Some(rejection) = response::reject_unless_get(request) {
        log::warn(
            "Health request error",
            &[field("path", format!("/{path}")), field("status-code", 405i64)],
        );
        return Some(rejection);
    }
    let chosen: Vec<Check> = match single {
        Some(check) => vec![check],
        None => without(all, excluded(request)),
    };
    let mut lines = String::new();
    let mut healthy = true;
    for check in chosen {
        let result = check.run(http).await;
        record_result(http, endpoint, check, result.is_ok());
        match result {
            // A healthy member's output stays that of etcd.
            Ok(()) if check == Check::Fitness && single.is_none() => {}
            Ok(()) => lines.push_str(&format!("[+]{} ok\n", check.name())),
            Err(error) => {
                healthy = false;
                lines.push_str(&format!("[-]{} failed: {error}\n", check.name()));
            }
        }
    }
    if !healthy {
        log::error(
            "Health check error",
            &[
                field("path", format!("/{path}")),
                field("reason", &lines),
                field("status-code", 503i64),
            ],
        );
        return Some(response::error(StatusCode::SERVICE_UNAVAILABLE, &lines));
    }
    let verbose = !response::query(request, "verbose").is_empty();
    let mut response = response::text(if verbose { format!("{lines}ok\n") } else { "ok\n".to_owned() });
    response.headers_mut().insert(response::NO_SNIFF.0, response::NO_SNIFF.1);
    Some(response)
}

fn without(all: &[Check], mut excluded: BTreeSet<String>) -> Vec<Check> {
    let remaining = all.iter().copied().filter(|check| !excluded.remove(check.name())).collect();
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        log::warn(
            "some health checks cannot be excluded",
            &[field("missing-health-checks", names.join(","))],
        );
    }
    remaining
}

fn record_result(http: &Http, endpoint: &str, check: Check, healthy: bool) {
    let status = if healthy { "success" } else { "error" };
    http.metrics
        .server_healthcheck
        .with(&[endpoint, check.name()])
        .set(i64::from(healthy));
    http.metrics.server_healthchecks_total.with(&[endpoint, check.name(), status]).inc();
}

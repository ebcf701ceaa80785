//! The JSON that the page reads; `page/api.js` has its types. Keys are escaped as in a Go string literal.

use std::cell::RefCell;
use std::time::Instant;

use api::pb::etcdserverpb::RangeRequest;
use api::pb::mvccpb::KeyValue;
use api::pb::quorate::SpaceRequest;
use api::{Code, Status};
use bytes::Bytes;
use client::Client;
use compat::strconv::{escape, parse_escaped, printable};
use http::StatusCode;
use serde_json::{Value, json};

use crate::history::History;
use crate::{Detail, Lookup, Source, Subject};

const PAGE_KEYS: i64 = 50;

type Failure = (StatusCode, String);

/// What one member is asked for.
enum Read {
    Space,
    Keys,
    Past(Subject),
}

fn failed(error: Status) -> Failure {
    let status = match error.code {
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::PermissionDenied => StatusCode::UNAUTHORIZED,
        _ => StatusCode::BAD_GATEWAY,
    };
    (status, printable(&error.message))
}

pub(crate) async fn get(
    source: &impl Source,
    reports: &RefCell<History>,
    path: &str,
    query: &str,
) -> Result<Value, Failure> {
    let text = |name: &str| {
        form_urlencoded::parse(query.as_bytes())
            .find(|(key, _)| key == name)
            .map(|(_, value)| value)
            .unwrap_or_default()
    };
    let key = |name: &str| Bytes::from(parse_escaped(&text(name)));
    let unavailable = |reason: String| (StatusCode::BAD_GATEWAY, printable(&reason));
    let lookup = |subject| Lookup {
        subject,
        key: key("key"),
        detail: match &*text("show") {
            "values" => Detail::Values,
            "secrets" => Detail::Secrets,
            _ => Detail::Size,
        },
        through: text("through").parse().ok(),
        uses_backup: !text("backup").is_empty(),
    };
    let read = match path {
        "api/cluster" => return Ok(cluster(source, reports, !text("quick").is_empty()).await),
        "api/clients" => return source.clients(text("by") == "user", key("prefix")).await.map_err(unavailable),
        "api/space" => Read::Space,
        "api/keys" => Read::Keys,
        "api/value" => Read::Past(Subject::Value),
        "api/history" => Read::Past(Subject::Changes),
        "api/deletions" => Read::Past(Subject::Deletions),
        _ => return Err((StatusCode::NOT_FOUND, "404 page not found\n".to_owned())),
    };
    let (client, is_current) = source.client().await.map_err(unavailable)?;
    let mut json = match read {
        Read::Space => json!(client.space(&SpaceRequest { prefix: key("prefix") }).await.map_err(failed)?),
        Read::Keys => keys(&client, key("prefix"), key("from")).await.map_err(failed)?,
        Read::Past(subject) => source.look_up(client, lookup(subject)).await.map_err(unavailable)?,
    };
    json["isCurrent"] = is_current.into();
    Ok(json)
}

async fn cluster(source: &impl Source, history: &RefCell<History>, is_quick: bool) -> Value {
    let began = Instant::now();
    let evidence = source.examine(is_quick).await;
    // A member's report with key names comes before its redacted one.
    let mut probes: Vec<_> = evidence
        .probes
        .iter()
        .filter_map(|probe| Some((probe.report.as_ref()?, probe.errors.contains_key("Report"))))
        .filter(|(report, _)| evidence.cluster_id.is_empty() || report.cluster_id == evidence.cluster_id)
        .collect();
    probes.sort_by_key(|(report, is_redacted)| (&report.id, *is_redacted));
    probes.dedup_by_key(|(report, _)| &report.id);
    let fresh = probes.iter().map(|(report, _)| (*report).clone()).collect();
    json!({
        "id": printable(&evidence.cluster_id),
        "endpoint": evidence.probes.first().map(|probe| printable(&probe.endpoint)),
        "certificates": doctor::certificates(&evidence),
        "details": doctor::member_details(&evidence),
        "diagnosis": doctor::diagnose(&evidence),
        "reports": history.borrow_mut().complete(fresh, began, Instant::now()),
        "isRedacted": probes.iter().any(|(_, is_redacted)| *is_redacted),
        "isQuick": is_quick,
    })
}

/// Revisions are text: after a restore with a bump, they can exceed JavaScript's integers.
fn describe(kv: &KeyValue) -> Value {
    let lease = if kv.lease == 0 { String::new() } else { format!("{:x}", kv.lease) };
    json!({ "key": escape(&kv.key), "revision": kv.mod_revision.to_string(), "lease": lease })
}

async fn keys(client: &Client, prefix: Bytes, from: Bytes) -> Result<Value, Status> {
    let request = RangeRequest {
        range_end: client::prefix_end(&prefix),
        key: from.max(prefix).max(Bytes::from_static(b"\0")),
        limit: PAGE_KEYS + 1,
        keys_only: true,
        // It then needs no quorum.
        serializable: true,
        ..RangeRequest::default()
    };
    let found = client.range(&request).await?;
    let (page, rest) = found.kvs.split_at(found.kvs.len().min(PAGE_KEYS as usize));
    Ok(
        json!({ "keys": page.iter().map(describe).collect::<Vec<_>>(), "remaining": found.count, "next": rest.first().map(|kv| escape(&kv.key)) }),
    )
}

#[cfg(test)]
mod tests {
    use api::pb::quorate::ReportResponse;
    use doctor::{Evidence, Probe};

    use super::*;

    /// Member 1 of the examined cluster, and member 2 of another one.
    struct TwoClusters;

    impl Source for TwoClusters {
        async fn examine(&self, _: bool) -> Evidence {
            let probe = |id: &str, cluster_id: &str| Probe {
                report: Some(ReportResponse {
                    id: id.to_owned(),
                    cluster_id: cluster_id.to_owned(),
                    ..ReportResponse::default()
                }),
                ..Probe::default()
            };
            Evidence {
                cluster_id: "own".to_owned(),
                probes: vec![probe("1", "own"), probe("2", "other")],
                ..Evidence::default()
            }
        }

        async fn client(&self) -> Result<(Client, bool), String> {
            Err("no member runs".to_owned())
        }

        async fn look_up(&self, _: Client, _: Lookup) -> Result<Value, String> {
            Err("no member runs".to_owned())
        }

        async fn clients(&self, _: bool, _: Bytes) -> Result<Value, String> {
            Err("no member runs".to_owned())
        }
    }

    #[tokio::test]
    async fn the_console_shows_no_report_of_another_cluster() {
        let shown = cluster(&TwoClusters, &RefCell::default(), true).await;
        let ids = Vec::from_iter(shown["reports"].as_array().unwrap().iter().map(|report| &report["id"]));
        assert_eq!(ids, ["1"]);
    }
}

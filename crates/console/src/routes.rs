//! The JSON that the page reads; `page/api.js` has its types. Keys are escaped as in a Go string literal.

use std::cell::RefCell;
use std::time::Instant;

use api::pb::etcdserverpb::{RangeRequest, RangeResponse};
use api::pb::mvccpb::KeyValue;
use api::pb::quorate::SpaceRequest;
use api::{Code, Error, Status};
use bytes::Bytes;
use client::Client;
use compat::strconv::{escape, parse_escaped, printable};
use http::StatusCode;
use kubernetes::{Object, is_secret};
use serde_json::{Value, json};

use crate::Source;
use crate::history::History;

const PAGE_KEYS: i64 = 50;
const PAGE_VERSIONS: usize = 20;
const MAX_VALUE_BYTES: usize = 256 << 10;

type Failure = (StatusCode, String);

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
    let revision = text("revision").parse().unwrap_or(0);
    let client = async || {
        source
            .client()
            .await
            .map_err(|reason| (StatusCode::BAD_GATEWAY, printable(&reason)))
    };
    match path {
        "api/cluster" => Ok(cluster(source, reports, !text("quick").is_empty()).await),
        "api/space" => Ok(json!(
            client()
                .await?
                .space(&SpaceRequest { prefix: key("prefix") })
                .await
                .map_err(failed)?
        )),
        "api/keys" => keys(&client().await?, key("prefix"), key("from")).await.map_err(failed),
        "api/history" => history(&client().await?, key("key"), revision).await.map_err(failed),
        "api/value" => value(&client().await?, key("key"), revision, !text("confirmed").is_empty()).await,
        _ => Err((StatusCode::NOT_FOUND, "404 page not found\n".to_owned())),
    }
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

/// Serializable, so that it needs no quorum.
async fn read(client: &Client, request: RangeRequest) -> Result<RangeResponse, Status> {
    client
        .range(&RangeRequest {
            serializable: true,
            ..request
        })
        .await
}

/// Revisions are text: after a restore with a bump, they can exceed JavaScript's integers.
fn describe(kv: &KeyValue) -> Value {
    let lease = if kv.lease == 0 { String::new() } else { format!("{:x}", kv.lease) };
    json!({ "key": escape(&kv.key), "revision": kv.mod_revision.to_string(), "version": kv.version, "lease": lease })
}

async fn keys(client: &Client, prefix: Bytes, from: Bytes) -> Result<Value, Status> {
    let request = RangeRequest {
        range_end: client::prefix_end(&prefix),
        key: from.max(prefix).max(Bytes::from_static(b"\0")),
        limit: PAGE_KEYS + 1,
        keys_only: true,
        ..RangeRequest::default()
    };
    let found = read(client, request).await?;
    let (page, rest) = found.kvs.split_at(found.kvs.len().min(PAGE_KEYS as usize));
    Ok(
        json!({ "keys": page.iter().map(describe).collect::<Vec<_>>(), "remaining": found.count, "next": rest.first().map(|kv| escape(&kv.key)) }),
    )
}

/// The versions of a key from a revision back, and why the list ends.
async fn history(client: &Client, key: Bytes, mut revision: i64) -> Result<Value, Status> {
    let mut versions = Vec::new();
    let end = loop {
        let request = RangeRequest {
            key: key.clone(),
            revision,
            keys_only: true,
            ..RangeRequest::default()
        };
        let found = match read(client, request).await {
            Err(error) if error.is(Error::Compacted) => break "compacted",
            found => found?,
        };
        let Some(kv) = found.kvs.first() else { break "absent" };
        // A compaction keeps the version that was current then, but not under its own revision.
        let readable_at = if revision == 0 {
            found.header.unwrap_or_default().revision
        } else {
            revision
        };
        let mut version = describe(kv);
        version["readableAt"] = readable_at.to_string().into();
        versions.push(version);
        revision = kv.mod_revision - 1;
        if kv.version == 1 {
            break "created";
        } else if versions.len() == PAGE_VERSIONS {
            break "more";
        }
    };
    Ok(json!({ "versions": versions, "end": end, "next": revision.to_string() }))
}

async fn value(client: &Client, key: Bytes, revision: i64, is_confirmed: bool) -> Result<Value, Failure> {
    let at = |revision| RangeRequest {
        key: key.clone(),
        revision,
        ..RangeRequest::default()
    };
    let mut found = match read(client, at(revision)).await {
        // A version that is still current outlives the compaction of the revision at which it was listed.
        Err(error) if error.is(api::Error::Compacted) => {
            let current = read(client, at(0)).await.map_err(failed)?;
            let is_same = current.kvs.iter().any(|kv| kv.mod_revision <= revision);
            is_same.then_some(current).ok_or_else(|| failed(error))?
        }
        other => other.map_err(failed)?,
    };
    let kv = found
        .kvs
        .pop()
        .ok_or_else(|| (StatusCode::NOT_FOUND, "This version does not exist.".to_owned()))?;
    let object = Object::read(&kv.value);
    let is_withheld = !is_confirmed && is_secret(&kv.key, object.as_ref());
    let shown = &kv.value[..if is_withheld { 0 } else { kv.value.len().min(MAX_VALUE_BYTES) }];
    // A page cannot show other control characters.
    let is_invisible = |character: char| character.is_control() && !matches!(character, '\t' | '\n' | '\r');
    let is_text = std::str::from_utf8(&kv.value).is_ok_and(|text| !text.contains(is_invisible));
    let text = if is_text {
        String::from_utf8_lossy(shown).into_owned()
    } else {
        escape(shown)
    };
    Ok(json!({
        "text": text,
        "bytes": kv.value.len(),
        "isText": is_text,
        "isTruncated": shown.len() < kv.value.len(),
        "isWithheld": is_withheld,
        "object": object.as_ref().map(identity),
    }))
}

fn identity(object: &Object) -> Value {
    let [version, kind, name, namespace] = ["/apiVersion", "/kind", "/metadata/name", "/metadata/namespace"]
        .map(|pointer| printable(object.text(pointer)));
    json!({ "apiVersion": version, "kind": kind, "name": name, "namespace": namespace })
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

        async fn client(&self) -> Result<Client, String> {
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

//! Prefix quotas on real members. `crates/member/src/prefix_quota/tests.rs` has the rules.

use api::pb::etcdserverpb as pb;
use api::pb::etcdserverpb::request_op::Request as Op;
use api::pb::quorate::{QuotasRequest, QuotasResponse};
use api::pb::{v3electionpb, v3lockpb};
use futures_util::future::join_all;
use http2::Code;
use serde_json::{Value, json};

use crate::requests::{DELETE, GRANT, REVOKE, TXN, delete, metric, put, send, txn_with_false_compare};
use crate::{auth, tls};
use testkit::cluster::{Cluster, PUT};
use testkit::member::MemberSpec;
use testkit::requests::{connect, http_post};
use testkit::wait::wait_for_log;

const KEY: &str = "/quorate/quotas";
const QUOTAS: &str = "/quorate.v1.Diagnostics/Quotas";

fn settings(quotas: Value) -> pb::PutRequest {
    put(KEY, json!({"version": 1, "quotas": quotas}).to_string())
}

#[tokio::test]
async fn every_write_path_is_limited_and_deletes_free_quota() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.unwrap();
    send(&client, "", PUT, &put("/a/1", "")).await.unwrap();
    let quotas = json!([{"prefix": "/a/", "keys": 1}, {"prefix": "/w/", "bytes": 1, "warn": true}]);
    send(&client, "", PUT, &settings(quotas)).await.unwrap();

    let nested = txn_with_false_compare(Vec::new(), vec![Op::RequestPut(put("/a/2", ""))]);
    let lock = v3lockpb::LockRequest {
        name: "/a".into(),
        lease: 0,
    };
    let campaign = v3electionpb::CampaignRequest {
        name: "/a".into(),
        ..Default::default()
    };
    for result in [
        send(&client, "", PUT, &put("/a/2", "")).await,
        send(
            &client,
            "",
            TXN,
            &txn_with_false_compare(Vec::new(), vec![Op::RequestTxn(nested.into())]),
        )
        .await,
        send(&client, "", "/v3lockpb.Lock/Lock", &lock).await,
        send(&client, "", "/v3electionpb.Election/Campaign", &campaign).await,
    ] {
        let error = result.unwrap_err();
        assert!(
            error.code == Code::RESOURCE_EXHAUSTED && error.message.contains("\"/a/\" is limited to 1 key"),
            "{error:?}"
        );
    }
    // The key is /a/2.
    let response = http_post(&member.endpoint, "/v3/kv/put", r#"{"key":"L2EvMg=="}"#).unwrap();
    assert!(response.starts_with("HTTP/1.1 429"), "{response}");
    for key in ["/a/1", "/b/1", "/w/1"] {
        send(&client, "", PUT, &put(key, "accepted")).await.unwrap();
    }
    for (series, value) in [
        (r#"quorate_prefix_quota_exceeded_total{action="rejected",prefix="/a/"}"#, 5),
        (r#"quorate_prefix_quota_exceeded_total{action="accepted",prefix="/w/"}"#, 1),
        (r#"quorate_prefix_quota_used_bytes{prefix="/a/"}"#, 12),
        (r#"quorate_prefix_quota_limit_keys{prefix="/a/"}"#, 1),
    ] {
        assert_eq!(metric(&member.endpoint, series), Some(value), "{series}");
    }
    assert_eq!(
        auth::call_json(&client, "Maintenance/Alarm", &json!({}), None).await["alarms"],
        Value::Null
    );
    send(&client, "", DELETE, &delete("/a/1", "")).await.unwrap();
    send(&client, "", PUT, &put("/a/2", "")).await.unwrap();

    let invalid = send(&client, "", PUT, &settings(json!([{"prefix": "/a/", "bytes": "100MB"}]))).await;
    assert_eq!(invalid.unwrap_err().code, Code::INVALID_ARGUMENT);
    send(&client, "", PUT, &put(KEY, r#"{"version":2}"#)).await.unwrap();
    send(&client, "", PUT, &put("/a/3", "")).await.unwrap();
    wait_for_log(&member, "the prefix quotas are unreadable", 1).await;
    assert_eq!(metric(&member.endpoint, "quorate_prefix_quotas_unreadable"), Some(1));
    assert_eq!(metric(&member.endpoint, r#"quorate_prefix_quota_limit_keys{prefix="/a/"}"#), None);
}

#[tokio::test]
async fn only_root_changes_the_quotas() {
    let dir = tempfile::tempdir().unwrap();
    let ca = tls::test_ca();
    let member = tls::start(&tls::mtls_spec(dir.path(), &ca).with(&["--bcrypt-cost=4"]), &ca).await;
    let alice = tls::grpc(&member.endpoint, ca.client(Some("alice"))).await.unwrap();
    auth::enable_auth(&alice).await;
    let root = auth::login(&alice).await;
    // From / to 0.
    let everything = json!({"name": "writer", "perm": {"permType": "READWRITE", "key": "Lw==", "range_end": "MA=="}});
    auth::call_json(&alice, "Auth/RoleGrantPermission", &everything, Some(&root)).await;
    send(&alice, "", DELETE, &delete("/", "0")).await.expect("there are no quotas yet");

    send(&alice, &root, GRANT, &pb::LeaseGrantRequest { id: 7, ttl: 600 })
        .await
        .unwrap();
    let leased = pb::PutRequest {
        lease: 7,
        ..settings(json!([{"prefix": "secret", "bytes": 1}]))
    };
    send(&alice, &root, PUT, &leased).await.unwrap();
    let nested =
        Op::RequestTxn(txn_with_false_compare(Vec::new(), vec![Op::RequestDeleteRange(delete(KEY, ""))]).into());
    for result in [
        send(&alice, "", PUT, &put(KEY, "")).await,
        send(&alice, "", DELETE, &delete("/", "0")).await,
        send(&alice, "", TXN, &txn_with_false_compare(Vec::new(), vec![nested])).await,
        send(&alice, "", REVOKE, &pb::LeaseRevokeRequest { id: 7 }).await,
        send(&alice, "", QUOTAS, &QuotasRequest::default()).await,
        // She learns nothing about a quota on keys that she may not write.
        send(&alice, "", PUT, &put("secret", "")).await,
    ] {
        assert_eq!(result.unwrap_err().code, Code(api::Code::PermissionDenied as _));
    }
    assert_eq!(
        send(&alice, &root, PUT, &put("secret", "")).await.unwrap_err().code,
        Code::RESOURCE_EXHAUSTED
    );
    send(&alice, &root, DELETE, &delete(KEY, "")).await.unwrap();
    send(&alice, &root, PUT, &put("secret", "")).await.unwrap();
}

#[tokio::test]
async fn a_flood_fills_a_quota_that_outlives_restarts_and_snapshots() {
    const LIMIT: u64 = 2_000_000;
    let dir = tempfile::tempdir().unwrap();
    let flags = [("snapshot-count", "10"), ("snapshot-catchup-entries", "5")];
    let mut cluster = Cluster::start_with(dir.path(), None, &flags);
    cluster.put(0, "first", "").await;
    cluster.kill(2);
    let _: pb::PutResponse = cluster.call(0, PUT, &settings(json!([{"prefix": "/a/", "bytes": LIMIT}]))).await;
    let usage = async |cluster: &Cluster, index| {
        let found: QuotasResponse = cluster.call(index, QUOTAS, &QuotasRequest { linearizable: true }).await;
        found.quotas[0].bytes
    };
    assert_eq!(usage(&cluster, 1).await, 0);

    // Three times the quota, all at once.
    let clients = [cluster.client(0).await.unwrap(), cluster.client(1).await.unwrap()];
    let create = async |n: usize| send(&clients[n % 2], "", PUT, &put(format!("/a/{n:03}"), [0; 19_994])).await;
    let accepted = join_all((0..300).map(create)).await.iter().flatten().count() as u64;
    let used = usage(&cluster, 0).await;
    assert!(
        used == accepted * 20_000 && (LIMIT..LIMIT * 3 / 2).contains(&used),
        "{accepted} writes, {used} bytes"
    );

    cluster.restart(2);
    cluster.kill(1);
    cluster.restart(1);
    for index in [2, 1] {
        assert_eq!(usage(&cluster, index).await, used);
        let error = cluster
            .try_call::<pb::PutResponse>(index, PUT, &put("/a/more", ""))
            .await
            .unwrap_err();
        assert!(error.contains("is limited to 2.0 MB (2000000 bytes)"), "{error}");
    }
    assert!(cluster.log(2).contains("applied snapshot"));
}

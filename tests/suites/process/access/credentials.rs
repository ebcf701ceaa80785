//! The limits of a credential: when a certificate names no user, and what one user's token does not open.

use http2::{Encoded, Metadata};

use super::{BOB, Callers, DENIED, INVALID_TOKEN, KEY, NO_USER, start, start_proxy};
use crate::auth::enable_auth;
use crate::requests::put;
use crate::tls;
use testkit::cluster::PUT;
use testkit::member::MemberSpec;
use testkit::wait::{ensure, until};

#[tokio::test]
async fn a_certificate_names_a_user_only_with_the_flag_and_without_a_gateway() {
    let ca = tls::test_ca();
    for has_flag in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let flag = format!("--client-cert-auth={has_flag}");
        let member = tls::start(&tls::mtls_spec(dir.path(), &ca).with(&["--bcrypt-cost=4", &flag]), &ca).await;
        let alice = tls::grpc(&member.endpoint, ca.client(Some("alice"))).await.unwrap();
        enable_auth(&alice).await;
        let mut from_gateway = Metadata::new();
        from_gateway.push("grpcgateway-accept", "*/*");
        for (metadata, is_alice) in [(Metadata::new(), has_flag), (from_gateway, false)] {
            let result = alice.unary(PUT, &metadata, None, Encoded::message(&put("a1", ""))).await;
            let error = result.err().map(|error| error.status.message);
            assert_eq!(error.as_deref(), (!is_alice).then_some(NO_USER), "{flag}");
        }
    }
}

#[tokio::test]
async fn a_new_user_does_not_inherit_the_tokens_of_a_deleted_one() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, Callers { bob, root, .. }) = start(MemberSpec::new(dir.path())).await;
    root.succeed("Auth/UserDelete", r#"{"name":"bob"}"#).await;
    root.succeed("Auth/UserAdd", BOB).await;
    assert_eq!(bob.call("Maintenance/Status", "{}").await.unwrap_err(), INVALID_TOKEN);
}

#[tokio::test]
async fn a_delete_returns_values_only_to_a_reader() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, Callers { bob, root, .. }) = start(MemberSpec::new(dir.path())).await;
    root.succeed("Auth/RoleAdd", r#"{"name":"blind"}"#).await;
    root.succeed(
        "Auth/RoleGrantPermission",
        r#"{"name":"blind","perm":{"permType":"WRITE","key":"YTE="}}"#,
    )
    .await;
    root.succeed("Auth/UserGrantRole", r#"{"user":"bob","role":"blind"}"#).await;
    bob.succeed("KV/DeleteRange", KEY).await;
    assert_eq!(
        bob.call("KV/DeleteRange", r#"{"key":"YTE=","prev_kv":true}"#).await.unwrap_err(),
        DENIED
    );
}

#[tokio::test]
async fn listing_leases_needs_a_user_even_if_they_have_no_keys() {
    let dir = tempfile::tempdir().unwrap();
    let (_member, Callers { anonymous, bob, .. }) = start(MemberSpec::new(dir.path())).await;
    bob.succeed("Lease/LeaseGrant", r#"{"TTL":600}"#).await;
    bob.succeed("Lease/LeaseLeases", "{}").await;
    assert_eq!(anonymous.call("Lease/LeaseLeases", "{}").await.unwrap_err(), NO_USER);
}

#[tokio::test]
async fn a_leasing_proxy_serves_a_cached_key_only_to_its_reader() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let proxy = start_proxy(dir.path(), &member, &["--experimental-leasing-prefix=owners/"]);
    let client = testkit::requests::connect(&member.endpoint).await.unwrap();
    // The proxy has no user, so it needs authentication to be off. A cached response keeps its old revision.
    let direct = super::Caller {
        client,
        token: "first.1".to_owned(),
    };
    let mut reader = direct.at(&proxy.endpoint).await;
    let is_cached = async || {
        let before = reader.succeed("KV/Range", KEY).await;
        direct.succeed("KV/Put", KEY).await;
        ensure(reader.succeed("KV/Range", KEY).await == before, "the key is not cached").map(|()| before)
    };
    let cached = until(is_cached, || proxy.log_text()).await;
    reader.token = "second.1".to_owned();
    assert_ne!(reader.succeed("KV/Range", KEY).await, cached);
}

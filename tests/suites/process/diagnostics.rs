//! `quorate.v1.Diagnostics` and `/diagnostics` on real members.

use std::io::{Read as _, Write as _};

use api::pb::etcdserverpb as pb;
use api::pb::quorate::*;
use http2::{Encoded, Metadata};
use prost::Message;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::json;

use crate::{auth, tls};
use testkit::cluster::{Cluster, MEMBER_LIST, PUT};
use testkit::member::MemberSpec;
use testkit::ports::free_port;
use testkit::requests::{connect, http};
use testkit::wait::{WAIT_TIMEOUT, ensure, until};

const REPORT: &str = "/quorate.v1.Diagnostics/Report";
const SPACE: &str = "/quorate.v1.Diagnostics/Space";
const TRAFFIC: &str = "/quorate.v1.Diagnostics/Traffic";

fn put(key: &str, bytes: usize, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![1; bytes].into(),
        lease,
        ..Default::default()
    }
}

#[tokio::test]
async fn only_root_sees_key_names_and_users() {
    let dir = tempfile::tempdir().unwrap();
    let member = MemberSpec::new(dir.path()).start();
    let client = connect(&member.endpoint).await.unwrap();
    auth::enable_auth(&client).await;
    let token = auth::login(&client).await;
    let call = async |path, token: &str, request: Vec<u8>| {
        let mut metadata = Metadata::new();
        if !token.is_empty() {
            metadata.push("token", token.to_owned());
        }
        client
            .unary(path, &metadata, None, Encoded::from(request))
            .await
            .map_err(|error| error.status.message)
    };
    for path in [REPORT, SPACE, TRAFFIC] {
        assert_eq!(call(path, "", Vec::new()).await.unwrap_err(), api::Error::UserEmpty.message());
    }
    let by_user = TrafficRequest {
        by: "user".to_owned(),
        duration_ms: 100,
        ..Default::default()
    };
    // The key is /private/key.
    let request = json!({"key": "L3ByaXZhdGUva2V5"});
    let sampled = async || {
        let writes = async {
            loop {
                auth::call_json(&client, "KV/Put", &request, Some(&token)).await;
            }
        };
        let sample = tokio::select! {
            sample = call(TRAFFIC, &token, by_user.encode_to_vec()) => sample.unwrap(),
            never = writes => never,
        };
        TrafficResponse::decode(sample)
            .unwrap()
            .rows
            .pop()
            .ok_or("no write fell into the sample")
    };
    assert_eq!(until(sampled, || member.log_text()).await.name, "root");

    let report = ReportResponse::decode(call(REPORT, &token, Vec::new()).await.unwrap()).unwrap();
    assert!(format!("{report:?}").contains("/private/"));
    let stages: Vec<&str> = report
        .intervals
        .iter()
        .flat_map(|interval| &interval.stages)
        .map(|time| &*time.stage)
        .collect();
    assert!(
        ["queue", "fsync", "quorum", "apply", "send"]
            .iter()
            .all(|stage| stages.contains(stage)),
        "{stages:?}"
    );
    let summary = http(&member.endpoint, &format!("GET /diagnostics HTTP/1.1\r\nAuthorization: {token}")).unwrap();
    assert!(summary.contains(r#""stage":"fsync""#) && !summary.contains("private"), "{summary}");
}

#[tokio::test]
async fn a_member_that_starts_without_a_quorum_reports_at_its_metrics_url() {
    let dir = tempfile::tempdir().unwrap();
    let (mut spec, metrics) = (MemberSpec::new(dir.path()), format!("127.0.0.1:{}", free_port()));
    let ca = tls::test_ca();
    spec.extra = vec![
        format!(
            "--initial-cluster=default=http://127.0.0.1:{},absent=http://127.0.0.1:{}",
            spec.peer_port,
            free_port()
        ),
        format!("--listen-metrics-urls=http://{metrics}"),
        format!("--cert-file={}", ca.path("server.pem")),
        format!("--key-file={}", ca.path("server.key")),
    ];
    spec.bootstrap_as_etcd();
    let member = spec.spawn();
    let has = async |path: &str, text: &str| {
        let matches = async || {
            ensure(
                http(&metrics, &format!("GET {path} HTTP/1.1")).is_some_and(|matches| matches.contains(text)),
                text,
            )
        };
        until(matches, || member.log_text()).await;
    };
    has("/diagnostics", "refused").await;
    has("/diagnostics", r#""leader":"""#).await;
    has("/metrics", r#"quorate_certificate_expiry_time_seconds{flag="cert-file"} "#).await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_changed_peer_url_shows_while_the_old_streams_are_open() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), None);
    let list: pb::MemberListResponse =
        cluster.call(0, MEMBER_LIST, &pb::MemberListRequest { linearizable: true }).await;
    let id = list.members.iter().find(|member| member.name == "m2").unwrap().id;
    let has_link = async |is_wanted: fn(&Link) -> bool| {
        let report: ReportResponse = cluster.call(0, REPORT, &ReportRequest {}).await;
        ensure(
            report.links.iter().any(|link| link.to == format!("{id:x}") && is_wanted(link)),
            "no such link",
        )
    };
    until(
        async || has_link(|link| link.round_trip_us > 0 && link.error.is_empty()).await,
        || cluster.log(0),
    )
    .await;
    let update = pb::MemberUpdateRequest {
        id,
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())],
    };
    let _: pb::MemberUpdateResponse = cluster.call(0, "/etcdserverpb.Cluster/MemberUpdate", &update).await;
    until(async || has_link(|link| link.error.contains("refused")).await, || cluster.log(0)).await;
}

#[tokio::test]
async fn sizes_are_exact_after_a_lease_expiry_a_compaction_a_snapshot_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::start_with(dir.path(), None, &[("snapshot-count", "10"), ("snapshot-catchup-entries", "5")]);
    let _: pb::PutResponse = cluster.call(0, PUT, &put("/a/0", 96, 0)).await;
    cluster.kill(2);
    for n in 0..50 {
        let _: pb::PutResponse = cluster.call(0, PUT, &put(&format!("/a/{}", n % 5), 96, 0)).await;
    }
    let compact = pb::CompactionRequest {
        revision: cluster.status(0).await.header.unwrap().revision - 1,
        physical: true,
    };
    let _: pb::CompactionResponse = cluster.call(0, "/etcdserverpb.KV/Compact", &compact).await;
    let lease: pb::LeaseGrantResponse = cluster
        .call(0, "/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { ttl: 5, id: 0 })
        .await;
    let _: pb::PutResponse = cluster.call(0, PUT, &put("/b/0", 16, lease.id)).await;
    cluster.restart(2);
    let row = |name: &str, keys, live_bytes, history_bytes| SpaceRow {
        name: name.to_owned(),
        keys,
        live_bytes,
        history_bytes,
        quota_permille: None,
    };
    let expected = [row("/a/", 5, 500, 100), row("/b/", 0, 0, 24)];
    for index in [0, 2, 1] {
        if index == 1 {
            cluster.kill(1);
            cluster.restart(1);
        }
        let matches = async || {
            let space: SpaceResponse = cluster.call(index, SPACE, &SpaceRequest::default()).await;
            if space.rows == expected {
                Ok(())
            } else {
                Err(format!("{space:?}"))
            }
        };
        until(matches, || cluster.log(index)).await;
    }
    assert!(cluster.log(2).contains("applied snapshot"));
}

#[tokio::test]
async fn a_member_tells_the_others_why_it_cannot_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(2, "key", "value").await;
    let id = cluster.status(2).await.header.unwrap().member_id;
    cluster.kill(2);
    let _taken = std::net::TcpListener::bind(("127.0.0.1", cluster.specs[2].client_port)).unwrap();
    // The exit does not wait long for the report's delivery, so a busy host may need another attempt.
    let has_arrived = async || {
        cluster.specs[2].spawn().wait_for_exit(WAIT_TIMEOUT);
        let report: ReportResponse = cluster.call(0, REPORT, &ReportRequest {}).await;
        let is_reported = |event: &Event| {
            event.kind == "peer-failed"
                && event.detail.starts_with(&format!("{id:x} "))
                && event.detail.contains("address already in use")
        };
        report
            .events
            .iter()
            .any(is_reported)
            .then_some(())
            .ok_or(format!("{:?}", report.events))
    };
    until(has_arrived, String::new).await;
    let public = http(&format!("127.0.0.1:{}", cluster.specs[0].client_port), "GET /diagnostics HTTP/1.1").unwrap();
    assert!(public.contains("see its log") && !public.contains("already in use"), "{public}");
}

#[tokio::test]
async fn a_member_without_a_quorum_responds_only_to_the_doctor() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "key", "value").await;
    (0..3).for_each(|index| cluster.kill(index));
    cluster.restart(0);
    let endpoint = format!("127.0.0.1:{}", cluster.specs[0].client_port);
    let explains = async || {
        let report = http(&endpoint, "GET /diagnostics?starting=true HTTP/1.1").unwrap_or_default();
        (report.contains(r#""isStarting":true"#) && report.contains("connection refused"))
            .then_some(())
            .ok_or(report)
    };
    until(explains, || cluster.log(0)).await;

    let requests: [&[u8]; 2] = [
        b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ];
    let mut waiting = requests.map(|request| {
        let mut connection = std::net::TcpStream::connect(&endpoint).unwrap();
        connection.write_all(request).unwrap();
        connection
    });
    for connection in &mut waiting {
        connection.set_read_timeout(Some(std::time::Duration::from_millis(300))).unwrap();
        assert_eq!(connection.read(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
    cluster.restart(1);
    for connection in &mut waiting {
        connection.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        assert_eq!(connection.read(&mut [0]).unwrap(), 1);
    }
}

/// After a handshake, a client would send its writes, and they would be applied long after it has given up.
#[tokio::test]
async fn a_member_without_a_quorum_completes_no_tls_handshake() {
    let dir = tempfile::tempdir().unwrap();
    let ca = testkit::certificates::TestCa::new();
    ca.issue_with_usages("member", &["localhost", "127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
    let mut cluster = Cluster::start(dir.path(), Some(ca));
    cluster.put(0, "key", "value").await;
    (0..3).for_each(|index| cluster.kill(index));
    cluster.restart(0);
    let config = cluster.tls.as_ref().unwrap().client(Some("member"));
    let handshake = async |protocols: &[&str]| {
        let mut config = config.clone();
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let socket = tokio::net::TcpStream::connect(("127.0.0.1", cluster.specs[0].client_port)).await?;
        let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
        connector.connect("127.0.0.1".try_into().unwrap(), socket).await.map(drop)
    };
    until(async || handshake(&["http/1.1", api::STARTING_MARK]).await, || cluster.log(0)).await;
    let ordinary = tokio::time::timeout(std::time::Duration::from_secs(1), handshake(&["http/1.1"])).await;
    assert!(ordinary.is_err(), "{ordinary:?}");
}

#[tokio::test]
async fn waiting_clients_do_not_keep_the_doctor_from_a_starting_member() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "key", "value").await;
    (0..3).for_each(|index| cluster.kill(index));
    cluster.specs[0].shell = Some("ulimit -n 300".into());
    cluster.restart(0);
    let endpoint = format!("127.0.0.1:{}", cluster.specs[0].client_port);
    let request = format!("GET /metrics?{} HTTP/1.0", api::STARTING_MARK);
    let responds = || http(&endpoint, &request).is_some_and(|text| text.contains("200 OK"));
    until(async || ensure(responds(), "no response"), || cluster.log(0)).await;
    let _waiting = Vec::from_iter((0..200).map(|_| std::net::TcpStream::connect(&endpoint).unwrap()));
    assert!(responds(), "{}", cluster.log(0));
}

#[tokio::test]
async fn a_member_without_a_quorum_passes_liveness_probes_with_further_parameters() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), None);
    cluster.put(0, "key", "value").await;
    (0..3).for_each(|index| cluster.kill(index));
    cluster.restart(0);
    let endpoint = format!("127.0.0.1:{}", cluster.specs[0].client_port);
    let passes =
        |path: &str| http(&endpoint, &format!("GET {path} HTTP/1.0")).is_some_and(|text| text.contains("200 OK"));
    // Until the member runs, another listener responds to probes.
    let metrics = format!("/metrics?{}", api::STARTING_MARK);
    until(async || ensure(passes(&metrics), "no response"), || cluster.log(0)).await;
    assert!(passes("/health?exclude=NOSPACE&serializable=true"));
    assert!(passes("/health?serializable=true&exclude=NOSPACE"));
}

#[tokio::test]
async fn a_report_has_the_errors_of_handlers_and_of_the_transport() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(dir.path(), None, &[("max-request-bytes", "1000")]);
    cluster.put(0, "key", "value").await;
    for bytes in [2000, 2 << 20] {
        let put = api::pb::etcdserverpb::PutRequest {
            key: "/large".into(),
            value: vec![0; bytes].into(),
            ..Default::default()
        };
        assert!(cluster.try_call::<()>(0, testkit::cluster::PUT, &put).await.is_err());
    }
    let report: ReportResponse = cluster.call(0, REPORT, &ReportRequest {}).await;
    let failures = report
        .failures
        .iter()
        .map(|it| format!("{} {} {} {}", it.method, it.key, it.address, it.error));
    let failures = Vec::from_iter(failures).join("\n");
    assert!(
        failures.contains("Put /large 127.0.0.1 etcdserver: request is too large")
            && failures.contains("Put  127.0.0.1 grpc: received message larger than max"),
        "{failures}"
    );
    let public = http(&format!("127.0.0.1:{}", cluster.specs[0].client_port), "GET /diagnostics HTTP/1.1").unwrap();
    assert!(public.contains("request is too large") && !public.contains("/large"), "{public}");
}

#[tokio::test]
#[ignore = "long"]
async fn roots_password_shows_the_doctor_a_lost_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = testkit::cluster::Cluster::start_with(dir.path(), None, &[("bcrypt-cost", "4")]);
    cluster.put(0, "key", "value").await;
    let endpoint = cluster.members[0].as_ref().unwrap().endpoint.clone();
    let etcdctl = |words: &str| {
        let mut command = std::process::Command::new(testkit::member::etcd_binary().with_file_name("etcdctl"));
        let output = command.args(["--endpoints", &endpoint]).args(words.split(' ')).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    etcdctl("user add root:secret");
    assert!(etcdctl("auth enable").contains("Authentication Enabled"));
    (1..3).for_each(|index| cluster.kill(index));
    let names_the_absent = async || {
        let report = etcdctl("--user=root:secret doctor");
        if report.contains("Absent: m") { Ok(()) } else { Err(report) }
    };
    until(names_the_absent, || cluster.log(0)).await;
    let wrong = http(&endpoint, "GET /diagnostics HTTP/1.1\r\nAuthorization: Basic cm9vdDp3cm9uZw==").unwrap();
    assert!(wrong.contains("403 Forbidden"), "{wrong}");
}

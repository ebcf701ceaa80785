//! Cluster bootstrap by discovery, through another etcd or through DNS SRV records.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;

use crate::namespaces;
use testkit::certificates::TestCa;
use testkit::dns;
use testkit::member::{Member, MemberSpec};
use testkit::requests::{call, connect, connect_over};
use testkit::wait::{WAIT_TIMEOUT, until};

/// A member that advertises its peer URL under `host`, and discovers its peers as `flags` specify.
fn spec(dir: &Path, name: &str, host: &str, flags: &[String]) -> MemberSpec {
    let mut spec = MemberSpec::new(dir);
    spec.data = dir.join(name);
    spec.log = dir.join(format!("{name}.log"));
    let client = format!("http://127.0.0.1:{}", spec.client_port);
    let mut arguments = vec![
        format!("--name={name}"),
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls=http://127.0.0.1:{}", spec.peer_port),
        format!("--initial-advertise-peer-urls=http://{host}:{}", spec.peer_port),
    ];
    arguments.extend_from_slice(flags);
    spec.arguments = Some(arguments);
    spec
}

/// Waits until all three members have published their attributes, and returns the names and peer URLs that `member`
/// lists. Until then, members discovered through DNS are named by a number.
async fn wait_for_members(member: &Member) -> Vec<(String, Vec<String>)> {
    let check = async || {
        let client = connect(&member.endpoint).await.map_err(|error| error.to_string())?;
        let request = pb::MemberListRequest { linearizable: true };
        let list = call::<pb::MemberListResponse>(&client, "/etcdserverpb.Cluster/MemberList", &request).await;
        let members = list.map_err(|status| status.message.into_owned())?.members;
        let is_complete = members.len() == 3 && members.iter().all(|member| !member.client_ur_ls.is_empty());
        let mut found: Vec<(String, Vec<String>)> =
            members.into_iter().map(|member| (member.name, member.peer_ur_ls)).collect();
        found.sort();
        if is_complete {
            Ok(found)
        } else {
            Err(format!("no cluster of three: {found:?}"))
        }
    };
    until(check, || member.log_text()).await
}

#[tokio::test]
async fn members_discover_each_other_through_another_etcd() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    ca.issue("server", &["127.0.0.1"], ServerAuth, 1);
    let mut service_spec = MemberSpec::new(dir.path());
    service_spec.client_scheme = "https";
    let file = |flag: &str, name: &str| format!("--{flag}={}", ca.path(name));
    service_spec.extra = vec![file("cert-file", "server.pem"), file("key-file", "server.key")];
    let service = service_spec.spawn();

    let flags = [
        format!("--discovery-endpoints=https://{}", service.endpoint),
        "--discovery-token=some/token".to_owned(),
        file("discovery-cacert", "ca.pem"),
    ];
    let size = pb::PutRequest {
        key: "/_etcd/registry/some/token/_config/size".into(),
        value: "3".into(),
        ..Default::default()
    };
    let write = async || {
        let socket = tokio::net::TcpStream::connect(&service.endpoint).await?;
        let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("a name");
        let mut tls = ca.client(None);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let connecting = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls)).connect(name, socket);
        let client = connect_over(&service.endpoint, connecting.await?);
        let written = call::<pb::PutResponse>(&client, "/etcdserverpb.KV/Put", &size).await;
        written.map_err(|status| std::io::Error::other(status.message))
    };
    until(write, || service.log_text()).await;

    let specs: Vec<MemberSpec> = (0..3).map(|i| spec(dir.path(), &format!("m{i}"), "127.0.0.1", &flags)).collect();
    let running: Vec<Member> = specs.iter().map(MemberSpec::spawn).collect();
    let found = wait_for_members(&running[0]).await;
    for (number, (name, urls)) in found.iter().enumerate() {
        assert_eq!(
            (name, urls),
            (
                &format!("m{number}"),
                &vec![format!("http://127.0.0.1:{}", specs[number].peer_port)]
            )
        );
    }
    assert_eq!(wait_for_members(&running[2]).await, found);

    let mut late = spec(dir.path(), "m3", "127.0.0.1", &flags).spawn();
    assert_eq!(late.wait_for_exit(WAIT_TIMEOUT).code(), Some(1));
    let log = late.log_text();
    assert!(
        log.contains("failed to join discovery cluster (discovery: cluster is full)"),
        "{log}"
    );
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_members_discover_each_other_through_srv_records() {
    let hosts = "127.0.0.1 m0.quorate.test m1.quorate.test m2.quorate.test\n";
    if !namespaces::enter(hosts, "") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--discovery-srv=quorate.test".to_owned(), "--discovery-srv-name=blue".to_owned()];
    let specs: Vec<MemberSpec> = (0..3)
        .map(|i| spec(dir.path(), &format!("m{i}"), &format!("m{i}.quorate.test"), &flags))
        .collect();
    let records: Vec<dns::Srv> = (0..3).map(|i| (0, 0, specs[i].peer_port, format!("m{i}.quorate.test"))).collect();
    dns::serve("127.0.0.1:53", move |name, _| match name {
        "_etcd-server-blue._tcp.quorate.test" => (dns::NOERROR, records.clone()),
        _ => (dns::NXDOMAIN, Vec::new()),
    });
    let running: Vec<Member> = specs.iter().map(MemberSpec::spawn).collect();
    let found = wait_for_members(&running[1]).await;
    for (number, (name, urls)) in found.iter().enumerate() {
        let url = format!("http://m{number}.quorate.test:{}", specs[number].peer_port);
        assert_eq!((name, urls), (&format!("m{number}"), &vec![url]));
    }

    // A member that is not in the SRV records fails to start.
    let mut unlisted = spec(dir.path(), "m3", "m0.quorate.test", &flags).spawn();
    assert_eq!(unlisted.wait_for_exit(WAIT_TIMEOUT).code(), Some(1));
    let log = unlisted.log_text();
    assert!(log.contains("cannot find local etcd member \\\"m3\\\" in SRV records"), "{log}");
}

/// As in a container, the resolver tries each name under the search domain first, where a wildcard matches it.
#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_srv_discovery_ignores_a_wildcard_search_domain() {
    let resolver = "search corp.test\noptions ndots:5\n";
    if !namespaces::enter("", resolver) {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--discovery-srv=quorate.test".to_owned()];
    let specs: Vec<MemberSpec> = (0..3).map(|i| spec(dir.path(), &format!("m{i}"), "127.0.0.1", &flags)).collect();
    let records: Vec<dns::Srv> = (0..3).map(|i| (0, 0, specs[i].peer_port, format!("m{i}.quorate.test"))).collect();
    let address = |text: &str| (dns::NOERROR, vec![(0, 0, 0, text.to_owned())]);
    dns::serve("127.0.0.1:53", move |name, _| match name {
        "_etcd-server._tcp.quorate.test" => (dns::NOERROR, records.clone()),
        "m0.quorate.test" | "m1.quorate.test" | "m2.quorate.test" => address("127.0.0.1"),
        _ if name.ends_with(".corp.test") => address("127.0.0.66"),
        _ => (dns::NXDOMAIN, Vec::new()),
    });
    let running: Vec<Member> = specs.iter().map(MemberSpec::spawn).collect();
    let found = wait_for_members(&running[1]).await;
    for (number, (name, urls)) in found.iter().enumerate() {
        let url = format!("http://m{number}.quorate.test.:{}", specs[number].peer_port);
        assert_eq!((name, urls), (&format!("m{number}"), &vec![url]));
    }
}

/// SRV records give such names, but `/etc/hosts` lists them without the dot.
#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_a_name_with_a_trailing_dot_is_found_in_the_hosts_file() {
    if !namespaces::enter("127.0.0.7 m0.quorate.test\n", "") {
        return;
    }
    dns::serve("127.0.0.1:53", |_, _| (dns::NXDOMAIN, Vec::new()));
    let found = dial::resolve("m0.quorate.test.", 2380).await.expect("an address");
    assert_eq!(found, [([127, 0, 0, 7], 2380).into()]);
}

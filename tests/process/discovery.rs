//! Cluster bootstrap by discovery, through another etcd or through DNS SRV records.

use std::path::Path;

use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;

use crate::authority::Authority;
use crate::dns;
use crate::harness::{Member, Plan, call, connect, connect_over};
use crate::private;
use crate::wait::{LIMIT, until};

/// A member that advertises its peer URL under `host`, and discovers its peers as `flags` specify.
fn plan(folder: &Path, name: &str, host: &str, flags: &[String]) -> Plan {
    let mut plan = Plan::new(folder);
    plan.data = folder.join(name);
    plan.log = folder.join(format!("{name}.log"));
    let client = format!("http://127.0.0.1:{}", plan.client_port);
    let mut arguments = vec![
        format!("--name={name}"),
        format!("--data-dir={}", plan.data.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls=http://127.0.0.1:{}", plan.peer_port),
        format!("--initial-advertise-peer-urls=http://{host}:{}", plan.peer_port),
    ];
    arguments.extend_from_slice(flags);
    plan.arguments = Some(arguments);
    plan
}

/// Waits until all three members have published their attributes, and returns the names and peer URLs that `member`
/// lists. Until then, members discovered through DNS are named by a number.
async fn members(member: &Member) -> Vec<(String, Vec<String>)> {
    let look = async || {
        let client = connect(&member.endpoint).await.map_err(|error| error.to_string())?;
        let request = pb::MemberListRequest { linearizable: true };
        let list = call::<pb::MemberListResponse>(&client, "/etcdserverpb.Cluster/MemberList", &request).await;
        let members = list.map_err(|status| status.message.into_owned())?.members;
        let whole = members.len() == 3 && members.iter().all(|member| !member.client_ur_ls.is_empty());
        let mut found: Vec<(String, Vec<String>)> =
            members.into_iter().map(|member| (member.name, member.peer_ur_ls)).collect();
        found.sort();
        if whole {
            Ok(found)
        } else {
            Err(format!("no cluster of three: {found:?}"))
        }
    };
    until(look, || member.log_text()).await
}

#[tokio::test]
async fn members_meet_in_another_etcd() {
    let folder = tempfile::tempdir().expect("a folder");
    let authority = Authority::new();
    authority.issue("server", &["127.0.0.1"], ServerAuth, 1);
    let mut meeting_place = Plan::new(folder.path());
    meeting_place.client_scheme = "https";
    let file = |flag: &str, name: &str| format!("--{flag}={}", authority.path(name));
    meeting_place.extra = vec![file("cert-file", "server.pem"), file("key-file", "server.key")];
    let place = meeting_place.spawn();

    let flags = [
        format!("--discovery-endpoints=https://{}", place.endpoint),
        "--discovery-token=some/token".to_owned(),
        file("discovery-cacert", "ca.pem"),
    ];
    let size = pb::PutRequest {
        key: "/_etcd/registry/some/token/_config/size".into(),
        value: "3".into(),
        ..Default::default()
    };
    let write = async || {
        let socket = tokio::net::TcpStream::connect(&place.endpoint).await?;
        let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("a name");
        let mut tls = authority.client(None);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let connecting = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls)).connect(name, socket);
        let client = connect_over(&place.endpoint, connecting.await?);
        let written = call::<pb::PutResponse>(&client, "/etcdserverpb.KV/Put", &size).await;
        written.map_err(|status| std::io::Error::other(status.message))
    };
    until(write, || place.log_text()).await;

    let plans: Vec<Plan> = (0..3).map(|i| plan(folder.path(), &format!("m{i}"), "127.0.0.1", &flags)).collect();
    let running: Vec<Member> = plans.iter().map(Plan::spawn).collect();
    let found = members(&running[0]).await;
    for (number, (name, urls)) in found.iter().enumerate() {
        assert_eq!(
            (name, urls),
            (
                &format!("m{number}"),
                &vec![format!("http://127.0.0.1:{}", plans[number].peer_port)]
            )
        );
    }
    assert_eq!(members(&running[2]).await, found);

    let mut late = plan(folder.path(), "m3", "127.0.0.1", &flags).spawn();
    assert_eq!(late.ended(LIMIT).code(), Some(1));
    let log = late.log_text();
    assert!(
        log.contains("failed to join discovery cluster (discovery: cluster is full)"),
        "{log}"
    );
}

#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_members_find_each_other_by_dns() {
    let hosts = "127.0.0.1 m0.quorate.test m1.quorate.test m2.quorate.test\n";
    if !private::enter(hosts, "") {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let flags = ["--discovery-srv=quorate.test".to_owned(), "--discovery-srv-name=blue".to_owned()];
    let plans: Vec<Plan> = (0..3)
        .map(|i| plan(folder.path(), &format!("m{i}"), &format!("m{i}.quorate.test"), &flags))
        .collect();
    let records: Vec<dns::Srv> = (0..3).map(|i| (0, 0, plans[i].peer_port, format!("m{i}.quorate.test"))).collect();
    dns::serve("127.0.0.1:53", move |name, _| match name {
        "_etcd-server-blue._tcp.quorate.test" => (dns::FOUND, records.clone()),
        _ => (dns::NO_SUCH_NAME, Vec::new()),
    });
    let running: Vec<Member> = plans.iter().map(Plan::spawn).collect();
    let found = members(&running[1]).await;
    for (number, (name, urls)) in found.iter().enumerate() {
        let url = format!("http://m{number}.quorate.test:{}", plans[number].peer_port);
        assert_eq!((name, urls), (&format!("m{number}"), &vec![url]));
    }

    // A member that is not in the SRV records fails to start.
    let mut stranger = plan(folder.path(), "m3", "m0.quorate.test", &flags).spawn();
    assert_eq!(stranger.ended(LIMIT).code(), Some(1));
    let log = stranger.log_text();
    assert!(log.contains("cannot find local etcd member \\\"m3\\\" in SRV records"), "{log}");
}

/// As in a container, the resolver tries each name under the search domain first, where a wildcard matches it.
#[tokio::test]
#[ignore = "needs permission to mount"]
async fn needs_mount_members_find_each_other_where_a_search_list_misleads() {
    let resolver = "search corp.test\noptions ndots:5\n";
    if !private::enter("", resolver) {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let flags = ["--discovery-srv=quorate.test".to_owned()];
    let plans: Vec<Plan> = (0..3).map(|i| plan(folder.path(), &format!("m{i}"), "127.0.0.1", &flags)).collect();
    let records: Vec<dns::Srv> = (0..3).map(|i| (0, 0, plans[i].peer_port, format!("m{i}.quorate.test"))).collect();
    let address = |text: &str| (dns::FOUND, vec![(0, 0, 0, text.to_owned())]);
    dns::serve("127.0.0.1:53", move |name, _| match name {
        "_etcd-server._tcp.quorate.test" => (dns::FOUND, records.clone()),
        "m0.quorate.test" | "m1.quorate.test" | "m2.quorate.test" => address("127.0.0.1"),
        _ if name.ends_with(".corp.test") => address("127.0.0.66"),
        _ => (dns::NO_SUCH_NAME, Vec::new()),
    });
    let running: Vec<Member> = plans.iter().map(Plan::spawn).collect();
    let found = members(&running[1]).await;
    for (number, (name, urls)) in found.iter().enumerate() {
        let url = format!("http://m{number}.quorate.test.:{}", plans[number].peer_port);
        assert_eq!((name, urls), (&format!("m{number}"), &vec![url]));
    }
}

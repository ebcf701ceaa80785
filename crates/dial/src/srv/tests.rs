//! The resolver against a small DNS server.

use super::*;
use testkit::dns::{self, NOERROR, NXDOMAIN};

fn record(priority: u16, weight: u16, port: u16, target: &str) -> dns::Srv {
    (priority, weight, port, target.to_owned())
}

#[test]
fn discovers_client_urls() {
    let address = dns::serve("127.0.0.1:0", |name, tcp| match (name, tcp) {
        ("_etcd-client._tcp.example.com", _) => (
            NOERROR,
            vec![record(2, 0, 3, "c"), record(1, 0, 1, "a.example.com"), record(1, 5, 2, "b")],
        ),
        // A truncated response makes the resolver retry over TCP.
        ("_etcd-client-ssl-x._tcp.example.com", false) => (NOERROR | 0x0200, Vec::new()),
        ("_etcd-client-ssl-x._tcp.example.com", true) => (NOERROR, vec![record(0, 0, 4, "d")]),
        // SERVFAIL.
        ("_etcd-client._tcp.broken.com", _) => (0x8182, Vec::new()),
        _ => (NXDOMAIN, Vec::new()),
    });
    let resolver = Resolver {
        servers: vec![address],
        ..Resolver::default()
    };
    let urls = |domain: &str, name: &str| {
        let found = client_urls(&resolver, domain, name)?;
        Ok::<_, String>(found.into_iter().map(|found| found.url).collect::<Vec<_>>())
    };
    assert_eq!(
        urls("example.com", "").unwrap(),
        ["http://b.:2", "http://a.example.com.:1", "http://c.:3"]
    );
    assert_eq!(urls("example.com", "x").unwrap(), ["https://d.:4"]);
    assert_eq!(
        urls("broken.com", "").unwrap_err(),
        format!(
            "dns lookup errors: lookup _etcd-client-ssl._tcp.broken.com on {address}: no such host and \
             lookup _etcd-client._tcp.broken.com on {address}: server misbehaving"
        )
    );
}

#[test]
fn tries_the_search_list_and_the_next_server() {
    let address = dns::serve("127.0.0.1:0", |name, _| match name {
        "_etcd-server._tcp.cluster.corp.example" => (NOERROR, vec![record(0, 0, 1, "a")]),
        _ => (NXDOMAIN, Vec::new()),
    });
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let resolver = Resolver {
        servers: vec![silent.local_addr().unwrap(), address],
        search: vec!["other".to_owned(), "corp.example".to_owned()],
        timeout: Duration::from_millis(300),
        ..Resolver::default()
    };
    assert_eq!(resolver.look_up("etcd-server", "cluster").unwrap()[0].target, "a");
    // A trailing dot disables the search list.
    let error = resolver.look_up("etcd-server", "cluster.").unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("lookup _etcd-server._tcp.cluster. on {address}: no such host")
    );
}

#[test]
fn reads_resolv_conf() {
    let resolver = Resolver::parse(
        "# comment\nnameserver 10.0.0.1\nnameserver nonsense\nnameserver ::1\nsearch a.example. b\n\
         options ndots:5 timeout:0 attempts:99 rotate\n",
    );
    let expected = Resolver {
        servers: vec!["10.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()],
        search: vec!["a.example".to_owned(), "b".to_owned()],
        dots: 5,
        timeout: Duration::from_secs(1),
        attempts: 5,
    };
    assert_eq!(resolver, expected);
    assert_eq!(Resolver::parse("").servers.len(), 2);
}

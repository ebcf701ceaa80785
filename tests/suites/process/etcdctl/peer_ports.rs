//! The probe of the peer ports by `etcdctl doctor`.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use serde_json::Value;
use testkit::certificates::TestCa;
use testkit::member::{Member, MemberSpec};

use super::doctor::severity;
use super::{etcdctl, run};

/// A member with an `https` peer port. Its client port has no TLS, on which no finding about the peer port depends.
struct PeerPort {
    /// Has issued the certificates `member` and `client`.
    ca: TestCa,
    member: Member,
    _dir: tempfile::TempDir,
}

impl PeerPort {
    fn start(flags: impl Fn(&TestCa) -> Vec<String>) -> PeerPort {
        let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
        ca.issue_with_usages("member", &["127.0.0.1"], vec![ServerAuth, ClientAuth], 1);
        ca.issue("client", &[], ClientAuth, 2);
        let mut spec = MemberSpec::new(dir.path());
        let url = format!("https://127.0.0.1:{}", spec.peer_port);
        spec.extra = flags(&ca);
        spec.extra.extend([
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--initial-cluster=default={url}"),
        ]);
        PeerPort {
            ca,
            member: spec.start(),
            _dir: dir,
        }
    }

    /// Runs the doctor with the certificate `name` of `ca`.
    fn examine(&self, ca: &TestCa, name: &str) -> Value {
        let output = etcdctl()
            .args(["doctor", "-w", "json", "--command-timeout=20s"])
            .arg(format!("--endpoints=http://{}", self.member.endpoint))
            .arg(format!("--cacert={}", ca.path("ca.pem")))
            .arg(format!("--cert={}", ca.path(&format!("{name}.pem"))))
            .arg(format!("--key={}", ca.path(&format!("{name}.key"))))
            .output()
            .unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }
}

fn peer_mtls(ca: &TestCa) -> Vec<String> {
    let flags = ca.mtls_flags("member").into_iter().filter(|(name, _)| name.starts_with("peer-"));
    flags.map(|(name, value)| format!("--{name}={value}")).collect()
}

#[test]
fn a_peer_port_that_accepts_a_client_is_reported() {
    const ID: &str = "peer-port-accepts-clients";
    let port = PeerPort::start(peer_mtls);
    let diagnosis = port.examine(&port.ca, "client");
    assert_eq!(severity(&diagnosis, ID), Some("healthy"), "{diagnosis}");
    assert_eq!(run(&port.member, &["user", "add", "root", "--no-password"]).0, Some(0));
    let diagnosis = port.examine(&port.ca, "client");
    assert_eq!(severity(&diagnosis, ID), Some("warning"), "{diagnosis}");
    let diagnosis = port.examine(&port.ca, "member");
    assert_eq!(severity(&diagnosis, ID), None, "{diagnosis}");
    assert!(diagnosis["unchecked"].to_string().contains("a member's own"), "{diagnosis}");
}

#[test]
fn a_peer_port_that_needs_no_certificate_is_reported() {
    // The doctor does not trust this port's certificate.
    let port = PeerPort::start(|_| vec!["--peer-auto-tls".to_owned()]);
    let diagnosis = port.examine(&port.ca, "client");
    assert_eq!(severity(&diagnosis, "peer-port-open"), Some("warning"), "{diagnosis}");
}

fn assert_peer_port_is_closed(diagnosis: &Value) {
    assert!(!diagnosis["findings"].to_string().contains(r#""id":"peer-"#), "{diagnosis}");
    assert!(!diagnosis["unchecked"].to_string().contains("peer port"), "{diagnosis}");
}

#[test]
fn a_peer_port_with_its_own_ca_sees_no_rejection() {
    let port = PeerPort::start(peer_mtls);
    // Every `TestCa` has the same name, so this one is self-signed.
    let (other, key) = (TestCa::new(), rcgen::generate_simple_self_signed([]).unwrap());
    std::fs::write(other.path("client.pem"), key.cert.pem()).unwrap();
    std::fs::write(other.path("client.key"), key.signing_key.serialize_pem()).unwrap();
    assert_peer_port_is_closed(&port.examine(&other, "client"));
    let log = port.member.log_text();
    assert!(!log.contains("rejected connection"), "{log}");
}

#[test]
fn the_doctor_does_not_report_its_own_rejections() {
    let port = PeerPort::start(|ca| [peer_mtls(ca), vec!["--peer-cert-allowed-cn=member".to_owned()]].concat());
    // Enough for rejections that recur.
    for _ in 0..5 {
        assert_peer_port_is_closed(&port.examine(&port.ca, "client"));
    }
    assert!(port.member.log_text().contains("rejected connection"));
}

//! In-memory TLS handshakes between two members.

use super::*;
use base64::Engine;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, ServerConnection};
use std::net::IpAddr;
use testkit::certificates::TestCa;

fn authority() -> TestCa {
    let authority = TestCa::new();
    authority.issue("server", &["localhost", "127.0.0.1"], ServerAuth, 1);
    authority.issue("client", &["peer.example"], ClientAuth, 2);
    authority
}

/// The peer TLS flags of a member whose certificates this CA issued.
fn settings(authority: &TestCa) -> TlsSettings {
    TlsSettings {
        cert_file: authority.path("server.pem"),
        key_file: authority.path("server.key"),
        client_cert_file: authority.path("client.pem"),
        client_key_file: authority.path("client.key"),
        trusted_ca_file: authority.path("ca.pem"),
        ..TlsSettings::default()
    }
}

/// Runs a handshake, and returns the results of the server and the client.
fn handshake(
    server: &ServerTls,
    client: &ClientTls,
    host: &str,
) -> (Result<ServerConnection, String>, Result<ClientConnection, String>) {
    let mut server = ServerConnection::new(server.config()).unwrap();
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let mut client = ClientConnection::new(client.config(), name).unwrap();
    let (mut server_error, mut client_error) = (None, None);
    let text = |error: rustls::Error| failure_reason(&std::io::Error::other(error));
    for _ in 0..10 {
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut &wire[..]).unwrap();
        let failed = server.process_new_packets().err().map(text);
        server_error = server_error.or(failed);
        wire.clear();
        server.write_tls(&mut wire).unwrap();
        client.read_tls(&mut &wire[..]).unwrap();
        let failed = client.process_new_packets().err().map(text);
        client_error = client_error.or(failed);
    }
    (server_error.map_or(Ok(server), Err), client_error.map_or(Ok(client), Err))
}

#[test]
fn peers_authenticate_each_other() {
    let authority = authority();
    let server = ServerTls::for_peers(settings(&authority)).unwrap();
    let client = ClientTls::new(settings(&authority), Trust::Authorities).unwrap();
    for host in ["localhost", "127.0.0.1"] {
        let (accepted, dialled) = handshake(&server, &client, host);
        let (accepted, dialled) = (accepted.unwrap(), dialled.unwrap());
        assert_eq!((accepted.alpn_protocol(), dialled.alpn_protocol()), (None, None));
        let identity = server.admit(accepted.peer_certificates()).unwrap().unwrap();
        assert_eq!(identity.common_name, "client");
    }
    let (_, dialled) = handshake(&server, &client, "127.0.0.2");
    assert_eq!(
        dialled.unwrap_err(),
        "tls: failed to verify certificate: x509: certificate is valid for 127.0.0.1, not 127.0.0.2"
    );
    let (_, dialled) = handshake(&server, &client, "elsewhere.example");
    assert_eq!(
        dialled.unwrap_err(),
        "tls: failed to verify certificate: x509: certificate is valid for localhost, not elsewhere.example"
    );

    let without_certificate = ClientTls::new(
        TlsSettings {
            trusted_ca_file: authority.path("ca.pem"),
            ..TlsSettings::default()
        },
        Trust::Authorities,
    )
    .unwrap();
    let (accepted, _) = handshake(&server, &without_certificate, "localhost");
    assert_eq!(accepted.unwrap_err(), "tls: client didn't provide a certificate");
}

/// `openssl req -x509` creates CA certificates, and single-member setups both present and trust the same one.
#[test]
fn self_signed_ca_certificate_works_as_a_leaf() {
    let authority = authority();
    let self_signed = |name: &str| {
        let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        std::fs::write(authority.path(&format!("{name}.pem")), params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(authority.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        TlsSettings {
            cert_file: authority.path(&format!("{name}.pem")),
            key_file: authority.path(&format!("{name}.key")),
            trusted_ca_file: authority.path(&format!("{name}.pem")),
            ..TlsSettings::default()
        }
    };
    let (one, other) = (self_signed("one"), self_signed("other"));
    let server = ServerTls::for_peers(one.clone()).unwrap();
    let client = ClientTls::new(one.clone(), Trust::Authorities).unwrap();
    let (accepted, dialled) = handshake(&server, &client, "localhost");
    assert!(accepted.is_ok() && dialled.is_ok(), "{accepted:?} {dialled:?}");
    let (_, dialled) = handshake(&server, &client, "elsewhere.example");
    assert!(dialled.is_err(), "its names are still checked");
    let untrusted = TlsSettings {
        trusted_ca_file: one.trusted_ca_file,
        ..other
    };
    let (accepted, _) = handshake(&server, &ClientTls::new(untrusted, Trust::Authorities).unwrap(), "localhost");
    assert!(accepted.is_err(), "another self-signed certificate is not trusted");
}

#[test]
fn allowed_names_apply_in_both_directions() {
    let authority = authority();
    let open = settings(&authority);
    let by_cn = |cns: &[&str]| TlsSettings {
        allowed_common_names: cns.iter().map(|cn| (*cn).to_owned()).collect(),
        ..settings(&authority)
    };
    let by_host = |host: &str| TlsSettings {
        allowed_hostnames: vec![host.to_owned()],
        ..settings(&authority)
    };
    let outcome = |server: TlsSettings, client: TlsSettings| {
        let server = ServerTls::for_peers(server).unwrap();
        let client = ClientTls::new(client, Trust::Authorities).unwrap();
        let (accepted, dialled) = handshake(&server, &client, "localhost");
        (accepted.err(), dialled.err())
    };
    assert_eq!(outcome(by_cn(&["nobody", "client"]), open.clone()), (None, None));
    assert_eq!(outcome(by_host("peer.example"), open.clone()), (None, None));
    for strict in [by_cn(&["server"]), by_host("localhost")] {
        let (accepted, dialled) = outcome(strict, open.clone());
        assert_eq!(accepted.unwrap(), "client certificate authentication failed");
        assert_eq!(dialled.unwrap(), "remote error: tls: bad certificate");
    }
    for matching in [by_cn(&["server"]), by_host("localhost")] {
        assert_eq!(outcome(open.clone(), matching), (None, None));
    }
    for strict in [by_cn(&["client"]), by_host("peer.example")] {
        let (accepted, dialled) = outcome(open.clone(), strict);
        assert_eq!(dialled.unwrap(), "client certificate authentication failed");
        assert_eq!(accepted.unwrap(), "remote error: tls: bad certificate");
    }
    let both = TlsSettings {
        allowed_hostnames: vec!["h".to_owned()],
        ..by_cn(&["c"])
    };
    assert_eq!(
        ServerTls::for_peers(both).err().unwrap().to_string(),
        "AllowedCN and AllowedHostname are mutually exclusive (cns=[c], hostnames=[h])"
    );
}

#[test]
fn changed_files_are_reloaded() {
    let (first, second) = (authority(), authority());
    let server = ServerTls::for_peers(settings(&first)).unwrap();
    let client = ClientTls::new(settings(&first), Trust::Authorities).unwrap();
    let works = |server: &ServerTls, client: &ClientTls| {
        let (accepted, dialled) = handshake(server, client, "localhost");
        accepted.is_ok() && dialled.is_ok()
    };
    assert!(works(&server, &client));
    // The second CA's certificates are rejected until the CA file is replaced too.
    for name in ["server.pem", "server.key", "client.pem", "client.key"] {
        std::fs::copy(second.path(name), first.path(name)).unwrap();
    }
    assert!(!works(&server, &client));
    std::fs::write(first.path("ca.pem"), "nothing of use").unwrap();
    assert!(!works(&server, &client), "an invalid CA file must not disable verification");
    std::fs::copy(second.path("ca.pem"), first.path("ca.pem")).unwrap();
    assert!(works(&server, &client));
}

#[test]
fn a_staged_ca_file_applies_only_with_the_members_new_certificate() {
    let (first, second) = (authority(), authority());
    let server = ServerTls::for_peers(settings(&first)).unwrap();
    let client = ClientTls::new(settings(&first), Trust::Authorities).unwrap();
    for names in [&["ca.pem"][..], &["server.pem", "server.key", "client.pem", "client.key"]] {
        for name in names {
            std::fs::copy(second.path(name), first.path(name)).unwrap();
        }
        let (accepted, dialled) = handshake(&server, &client, "localhost");
        assert!(accepted.is_ok() && dialled.is_ok(), "after {names:?}");
    }
}

#[test]
fn auto_tls_certificates_need_verification_disabled() {
    let directory = tempfile::tempdir().unwrap();
    let (cert_file, key_file) = auto::auto_certificate(directory.path(), &["10.1.2.3".to_owned()], 1).unwrap();
    let settings = TlsSettings {
        cert_file,
        key_file,
        ..TlsSettings::default()
    };
    let server = ServerTls::for_peers(settings.clone()).unwrap();
    let client = ClientTls::new(settings.clone(), Trust::Anybody).unwrap();
    let (accepted, dialled) = handshake(&server, &client, "localhost");
    assert!(accepted.is_ok() && dialled.is_ok(), "any host, any signature");
    let verifying = ClientTls::new(settings, Trust::Authorities).unwrap();
    assert!(handshake(&server, &verifying, "10.1.2.3").1.is_err());
}

#[tokio::test]
async fn sans_must_match_the_source_address() {
    let identity = |names: &[&str], addresses: &[&str]| ClientIdentity {
        dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        ..ClientIdentity::default()
    };
    let local: IpAddr = "127.0.0.1".parse().unwrap();
    assert_eq!(names::verify_source_address(&identity(&[], &[]), local).await, Ok(()));
    assert_eq!(
        names::verify_source_address(&identity(&[], &["10.0.0.1", "127.0.0.1"]), local).await,
        Ok(())
    );
    assert_eq!(
        names::verify_source_address(&identity(&[], &["127.0.0.1"]), "::ffff:127.0.0.1".parse().unwrap()).await,
        Ok(())
    );
    assert_eq!(
        names::verify_source_address(&identity(&["localhost"], &["10.0.0.1"]), local).await,
        Ok(())
    );
    assert_eq!(
        names::verify_source_address(&identity(&[], &["10.0.0.1", "10.0.0.2"]), local)
            .await
            .unwrap_err(),
        "x509: certificate is valid for 10.0.0.1, 10.0.0.2, not 127.0.0.1"
    );
    assert!(
        names::verify_source_address(&identity(&["*.ocalhost"], &[]), local).await.is_err(),
        "a wildcard matches only at a dot"
    );
    let refused = names::verify_source_address(&identity(&["nosuch.invalid"], &[]), local)
        .await
        .unwrap_err();
    assert!(
        refused.starts_with("tls: \"127.0.0.1\" does not match any of DNSNames [\"nosuch.invalid\"]"),
        "{refused}"
    );
}

/// Uses the pairs from `crates/x509/tests/chains` that Go accepts: certificates and keys as various tools write them.
#[test]
fn key_pairs_that_go_accepts_complete_a_handshake() {
    let recorded = include_str!("../../../x509/tests/chains/verdicts.json");
    let recorded: serde_json::Value = serde_json::from_str(recorded).unwrap();
    let pairs = recorded["pairs"].as_array().unwrap().iter().filter(|pair| pair["refusal"] == "");
    let dir = tempfile::tempdir().unwrap();
    let files: Vec<TlsSettings> = pairs
        .map(|pair| {
            let write = |part: &str| {
                let path = dir.path().join(format!("{} {part}", pair["name"]));
                let bytes = base64::engine::general_purpose::STANDARD.decode(pair[part].as_str().unwrap());
                std::fs::write(&path, bytes.unwrap()).unwrap();
                path.to_string_lossy().into_owned()
            };
            TlsSettings {
                cert_file: write("certificate"),
                key_file: write("key"),
                ..TlsSettings::default()
            }
        })
        .collect();
    let plain = files.iter().find(|files| files.cert_file.contains("plain")).unwrap();
    for presented in &files {
        // A file that also holds the key is not a valid CA file.
        if presented.cert_file.contains("both") {
            continue;
        }
        let trusting = |files: &TlsSettings, trusted: &TlsSettings| TlsSettings {
            trusted_ca_file: trusted.cert_file.clone(),
            ..files.clone()
        };
        let server = ServerTls::for_peers(trusting(plain, presented)).unwrap();
        for version in ["TLS1.2", "TLS1.3"] {
            let settings = TlsSettings {
                max_version: version.to_owned(),
                ..trusting(presented, plain)
            };
            let client = ClientTls::new(settings, Trust::Authorities).unwrap();
            let (accepted, dialled) = handshake(&server, &client, "etcd.example");
            assert!(
                accepted.is_ok() && dialled.is_ok(),
                "{}: {accepted:?} {dialled:?}",
                presented.cert_file
            );
        }
    }
}

#[test]
fn a_version_below_the_minimum_is_rejected() {
    let authority = authority();
    let server = ServerTls::for_peers(TlsSettings {
        min_version: "TLS1.3".to_owned(),
        ..settings(&authority)
    })
    .unwrap();
    for (version, is_accepted) in [("TLS1.3", true), ("TLS1.2", false)] {
        let settings = TlsSettings {
            max_version: version.to_owned(),
            ..settings(&authority)
        };
        let client = ClientTls::new(settings, Trust::Authorities).unwrap();
        assert_eq!(handshake(&server, &client, "localhost").0.is_ok(), is_accepted, "{version}");
    }
}

#[test]
fn each_outgoing_connection_verifies_the_server_again() {
    let authority = authority();
    // Without mTLS, the server offers to resume sessions.
    let server = ServerTls::for_peers(TlsSettings {
        trusted_ca_file: String::new(),
        ..settings(&authority)
    })
    .unwrap();
    let client = ClientTls::new(settings(&authority), Trust::Authorities).unwrap();
    for _ in 0..2 {
        let (_, dialled) = handshake(&server, &client, "localhost");
        assert_eq!(dialled.unwrap().handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}

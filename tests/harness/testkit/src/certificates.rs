//! A test CA that writes certificates, keys and CRLs to files, and builds matching member flags and client
//! configurations.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SerialNumber,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

/// A self-signed CA in a temporary directory. Its certificate is `ca.pem`.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    directory: tempfile::TempDir,
}

impl Default for TestCa {
    fn default() -> TestCa {
        TestCa::new()
    }
}

impl TestCa {
    pub fn new() -> TestCa {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority");
        let key = KeyPair::generate().unwrap();
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        TestCa {
            issuer: Issuer::new(params, key),
            directory,
        }
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_string_lossy().into_owned()
    }

    /// Writes `NAME.pem` and `NAME.key`.
    pub fn issue(&self, name: &str, hosts: &[&str], usage: ExtendedKeyUsagePurpose, serial: u64) {
        self.issue_with_usages(name, hosts, vec![usage], serial);
    }

    /// Like [`Self::issue`], with several key usages: a member is both server and client to its peers.
    ///
    /// The name `nameless` gets no common name, as the gRPC proxy requires of its client certificate.
    pub fn issue_with_usages(&self, name: &str, hosts: &[&str], usages: Vec<ExtendedKeyUsagePurpose>, serial: u64) {
        self.issue_until(name, hosts.iter().map(|host| (*host).to_owned()).collect(), usages, serial, None);
    }

    /// Like [`Self::issue_with_usages`]. Without an expiry, the certificate is valid for millennia.
    pub fn issue_until(
        &self,
        name: &str,
        hosts: Vec<String>,
        usages: Vec<ExtendedKeyUsagePurpose>,
        serial: u64,
        expiry: Option<std::time::SystemTime>,
    ) {
        let mut params = CertificateParams::new(hosts).unwrap();
        params.not_after = expiry.map_or(params.not_after, Into::into);
        params.distinguished_name = DistinguishedName::new();
        if name != "nameless" {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.extended_key_usages = usages;
        params.serial_number = Some(SerialNumber::from(serial));
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// The flags for mTLS on a member's client and peer listeners, with the certificate `name` and this CA.
    pub fn mtls_flags(&self, name: &str) -> Vec<(&'static str, String)> {
        let (ca_file, certificate, key) = (
            self.path("ca.pem"),
            self.path(&format!("{name}.pem")),
            self.path(&format!("{name}.key")),
        );
        vec![
            ("client-cert-auth", "true".to_owned()),
            ("trusted-ca-file", ca_file.clone()),
            ("cert-file", certificate.clone()),
            ("key-file", key.clone()),
            ("peer-client-cert-auth", "true".to_owned()),
            ("peer-trusted-ca-file", ca_file),
            ("peer-cert-file", certificate),
            ("peer-key-file", key),
        ]
    }

    /// A client configuration that trusts this CA and presents the named certificate, if any.
    pub fn client(&self, certificate: Option<&str>) -> ClientConfig {
        self.client_with_root(&self.path("ca.pem"), certificate)
    }

    /// A client configuration that trusts the certificate in the file `root` and presents the named certificate, if
    /// any.
    pub fn client_with_root(&self, root: &str, certificate: Option<&str>) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(root).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match certificate {
            None => builder.with_no_client_auth(),
            Some(name) => {
                let chain = vec![CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap()];
                builder
                    .with_client_auth_cert(
                        chain,
                        PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).unwrap(),
                    )
                    .unwrap()
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config
    }

    /// Writes a CRL to the file `list`, with `serial` as its only entry.
    pub fn revoke(&self, list: &str, serial: u64) {
        let now = std::time::SystemTime::now();
        let revoked = rcgen::RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + std::time::Duration::from_secs(3600)).into(),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        // A member may be reading the list for an earlier connection.
        let temporary = self.path("list.tmp");
        std::fs::write(&temporary, params.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        std::fs::rename(temporary, self.path(list)).unwrap();
    }
}

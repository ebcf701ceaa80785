//! `--auto-tls`: a self-signed certificate, stored in the data directory and reused after a restart.

use compat::errno;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P521_SHA512,
};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use telemetry::log::{self, error_field, field};

/// etcd counts 365 days per year of validity.
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// Why a self-signed certificate could not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AutoTlsError {
    /// The validity is zero years.
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    Validity,
    /// A file or directory operation failed.
    #[error("{0}")]
    File(String),
    /// Key generation or signing failed.
    #[error("{0}")]
    Sign(String),
}

/// Returns the paths of the certificate and key in `directory`, and generates both unless both exist. Each of `hosts`
/// becomes an IP or DNS SAN.
///
/// # Errors
/// See [`AutoTlsError`]. The caller must not start its listeners.
pub fn auto_certificate(directory: &Path, hosts: &[String], years: u64) -> Result<(String, String), AutoTlsError> {
    if years == 0 {
        log::warn("cannot generate cert", &[error_field(&AutoTlsError::Validity)]);
        return Err(AutoTlsError::Validity);
    }
    let file_error = |operation: &str, path: &Path, error: &std::io::Error| {
        AutoTlsError::File(errno::at_path(operation, path, error))
    };
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(|error| file_error("mkdir", directory, &error))?;
    let directory = directory.canonicalize().map_err(|error| file_error("open", directory, &error))?;
    let files = (directory.join("cert.pem"), directory.join("key.pem"));
    let text = |path: &PathBuf| path.to_string_lossy().into_owned();
    if files.0.exists() && files.1.exists() {
        return Ok((text(&files.0), text(&files.1)));
    }
    let (cert, key) = sign(hosts, years)?;
    for (path, content, mode) in [(&files.0, cert, 0o666), (&files.1, key, 0o600)] {
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(path)
            .map_err(|error| file_error("open", path, &error))?;
        file.write_all(content.as_bytes())
            .map_err(|error| file_error("write", path, &error))?;
    }
    Ok((text(&files.0), text(&files.1)))
}

/// Returns a self-signed certificate for `hosts` and its key, both in PEM. The curve is P-521, as in etcd.
fn sign(hosts: &[String], years: u64) -> Result<(String, String), AutoTlsError> {
    let failed = |error: rcgen::Error| AutoTlsError::Sign(error.to_string());
    let now = SystemTime::now();
    // Capped at 1000 years, so that the expiry date can be encoded.
    let until = now + YEAR * u32::try_from(years.min(1000)).unwrap_or(1000);
    log::warn(
        "automatically generate certificates",
        &[field("certificate-validity-bound-not-after", until)],
    );
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.is_ca = IsCa::ExplicitNoCa;
    params.not_before = now.into();
    params.not_after = until.into();
    params.key_usages = vec![KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).map_err(failed)?;
    let certificate = params.self_signed(&key).map_err(failed)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

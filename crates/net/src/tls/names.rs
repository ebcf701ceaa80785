//! Checks a certificate's names against the allowed names in the flags, and against the connection's source address.

use super::{ClientIdentity, TlsError, TlsSettings};
use compat::strconv::quote;
use dial::Rule;
use futures_util::future::{BoxFuture, select_ok};
use rustls::{CertificateError, Error};
use std::net::IpAddr;
use telemetry::log::{self, error_field};
use x509::{Certificate, Refusal};

/// Restricts which certificates of a trusted CA are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AllowedNames {
    Any,
    CommonNames(Vec<String>),
    /// Valid for one of these hosts.
    Hosts(Vec<String>),
}

impl AllowedNames {
    /// # Errors
    /// `TlsError::TwoRules` if both lists are set.
    pub(super) fn of(settings: &TlsSettings) -> Result<AllowedNames, TlsError> {
        let (cns, hosts) = (&settings.allowed_common_names, &settings.allowed_hostnames);
        match (cns.is_empty(), hosts.is_empty()) {
            (true, true) => Ok(AllowedNames::Any),
            (false, true) => Ok(AllowedNames::CommonNames(cns.clone())),
            (true, false) => Ok(AllowedNames::Hosts(hosts.clone())),
            (false, false) => Err(TlsError::TwoRules {
                cns: cns.join(" "),
                hostnames: hosts.join(" "),
            }),
        }
    }
}

impl Rule for AllowedNames {
    /// Checks the leaf of a verified chain.
    ///
    /// # Errors
    /// `NotValidForName`, which the other side receives as the alert that Go sends: bad certificate.
    fn check(&self, certificate: &Certificate) -> Result<(), Error> {
        let is_allowed = match self {
            AllowedNames::Any => true,
            AllowedNames::CommonNames(names) => names.iter().any(|name| name == certificate.common_name()),
            AllowedNames::Hosts(names) => names.iter().any(|name| certificate.check_host(name).is_ok()),
        };
        if is_allowed {
            Ok(())
        } else {
            Err(Error::InvalidCertificate(CertificateError::NotValidForName))
        }
    }

    fn hear(&self, reason: &Refusal) {
        log::warn("rejected a client certificate that no trusted CA verifies", &[error_field(reason)]);
    }
}

/// Checks that a peer certificate's SANs, if it has any, match the source address `from`. The lookups run concurrently,
/// so that a slow one delays no match.
///
/// # Errors
/// No SAN matches. The message is Go's.
pub(crate) async fn verify_source_address(identity: &ClientIdentity, from: IpAddr) -> Result<(), String> {
    let from = from.to_canonical();
    if identity.addresses.is_empty() && identity.dns_names.is_empty()
        || identity.addresses.iter().any(|ip| ip.to_canonical() == from)
    {
        return Ok(());
    }
    if identity.dns_names.is_empty() {
        return Err(x509::not_valid_for(&identity.addresses, from).to_string());
    }
    let (wildcards, names): (Vec<&String>, Vec<&String>) =
        identity.dns_names.iter().partition(|name| name.starts_with("*."));
    let is_named = |found: &String| {
        let found = found.strip_suffix('.').unwrap_or(found);
        wildcards.iter().any(|name| found.ends_with(&name[1..])) || names.iter().any(|name| *name == found)
    };
    let reverse = async {
        let found = dial::names_of(from)
            .await
            .map_err(|error| Some(format!("lookup {from}: {error}")))?;
        found.iter().any(is_named).then_some(()).ok_or(None)
    };
    let mut lookups: Vec<BoxFuture<'_, Result<(), Option<String>>>> = vec![Box::pin(reverse)];
    for name in &names {
        lookups.push(Box::pin(async move {
            let found = dial::resolve(name, 0)
                .await
                .map_err(|error| Some(format!("lookup {name}: {error}")))?;
            found
                .iter()
                .any(|address| address.ip().to_canonical() == from)
                .then_some(())
                .ok_or(None)
        }));
    }
    let Err(failure) = select_ok(lookups).await else { return Ok(()) };
    let quoted: Vec<String> = identity.dns_names.iter().map(|name| quote(name)).collect();
    let failure = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
    Err(format!(
        "tls: {} does not match any of DNSNames [{}]{failure}",
        quote(&from.to_string()),
        quoted.join(" ")
    ))
}

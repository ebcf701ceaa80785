//! The members' certificate files, for the doctor's output, the console and the rule about rotations.

use compat::strconv::printable;
use serde::Serialize;

use crate::Evidence;
use crate::cluster::{Cluster, Member};
use crate::metrics::label;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct CertificateSummary {
    pub member: String,
    pub flag: String,
    /// In Unix time.
    pub expiry_seconds: i64,
    /// For a CA file, the CAs in it. `None` for etcd and earlier releases.
    pub issuer: Option<String>,
}

/// The CAs in a CA file, or the CA of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Issuers<'e> {
    pub names: &'e str,
    pub id: &'e str,
    /// 0 for a self-signed certificate.
    pub count: u64,
}

impl<'e> Issuers<'e> {
    pub(crate) fn of(member: &Member<'e>, flag: &str) -> Option<Issuers<'e>> {
        let mut series = member.scrapes().last()?.each("quorate_certificate_issuers");
        let (labels, count) = series.find(|(labels, _)| label(labels, "flag") == Some(flag))?;
        Some(Issuers {
            names: if count == 0.0 { "self-signed" } else { label(labels, "names")? },
            id: label(labels, "id")?,
            count: count as u64,
        })
    }
}

pub fn certificates(evidence: &Evidence) -> Vec<CertificateSummary> {
    let mut all = Vec::new();
    for member in Cluster::new(evidence).all() {
        let reported = member.report().into_iter().flat_map(|report| &report.certificates);
        let mut files: Vec<(&str, i64)> = reported.map(|file| (&*file.flag, file.expiry_seconds)).collect();
        if files.is_empty() {
            files.extend(
                member
                    .probes
                    .iter()
                    .find_map(|probe| Some(("cert-file", probe.certificate_expiry_seconds?))),
            );
        }
        all.extend(files.into_iter().map(|(flag, expiry_seconds)| CertificateSummary {
            member: member.name.clone(),
            flag: printable(flag),
            expiry_seconds,
            issuer: Issuers::of(member, flag).map(|issuers| printable(issuers.names)),
        }));
    }
    all
}

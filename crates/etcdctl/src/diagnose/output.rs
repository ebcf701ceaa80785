//! The doctor's output: its diagnosis, and then the members' certificates.

use std::collections::BTreeMap;

use compat::gojson;
use doctor::{CertificateSummary, Diagnosis};

#[derive(serde::Serialize)]
pub(crate) struct Output<'d> {
    #[serde(flatten)]
    pub diagnosis: &'d Diagnosis,
    pub certificates: Vec<CertificateSummary>,
}

impl Output<'_> {
    pub(crate) fn json(&self) -> String {
        gojson::encode(self) + "\n"
    }

    /// Members with equal files share a line.
    pub(crate) fn text(&self) -> String {
        let mut lines: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for it in &self.certificates {
            let expiry = ::backup::Moment {
                seconds: it.expiry_seconds,
            }
            .rfc3339();
            let issuer = it.issuer.as_deref().unwrap_or("unknown issuer");
            let line = format!("  {:21} until {expiry:.10}  {issuer}", it.flag);
            lines.entry(line).or_default().push(&it.member);
        }
        let heading = if lines.is_empty() { "" } else { "\nCertificates and their CAs:\n" };
        let lines: String = lines
            .iter()
            .map(|(line, members)| format!("{line} ({})\n", members.join(", ")))
            .collect();
        format!("{}{heading}{lines}", self.diagnosis)
    }
}

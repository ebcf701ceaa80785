//! Certificates, flags and versions.

use std::collections::BTreeMap;

use super::connections::{Port, fault};
use super::{finding, names};
use crate::cluster::{Cluster, Member};
use crate::evidence::SHARED_FLAGS;
use crate::metrics::QUOTA_BYTES;
use crate::render::time;
use crate::{Finding, Severity};

const DAY_SECONDS: f64 = 86_400.0;
/// cert-manager renews a 90-day certificate with 30 days left.
const WARNING_SECONDS: f64 = 21.0 * DAY_SECONDS;
const CRITICAL_SECONDS: f64 = 3.0 * DAY_SECONDS;
const MIN_REJECTIONS: f64 = 2.0;
/// Longer than an operator takes to correct a command's flags.
const LASTING_REJECTION_SECONDS: f64 = 180.0;

fn certificates(cluster: &Cluster<'_>, expired: bool) -> Vec<Finding> {
    let describe = |member: &Member<'_>| {
        let files = member.report().into_iter().flat_map(|report| &report.certificates);
        let served = member
            .probes
            .iter()
            .filter_map(|probe| probe.certificate_expiry_seconds)
            .map(|expiry| (expiry, "cert-file"));
        let (expiry, flag) = files.map(|file| (file.expiry_seconds, &*file.flag)).chain(served).min()?;
        let left = -cluster.age(expiry as f64);
        let (id, when) = match left {
            ..=0.0 if expired => ("certificate-expired", format!("expired {} ago", time(-left))),
            0.0..WARNING_SECONDS if !expired && left > 0.0 => {
                ("certificate-expiring", format!("expires in {}", time(left)))
            }
            _ => return None,
        };
        let severity = if left < CRITICAL_SECONDS {
            Severity::Critical
        } else {
            Severity::Warning
        };
        let advice =
            "Replace the file. With kubeadm, run `kubeadm certs check-expiration`, then `kubeadm certs renew`.";
        Some(finding(
            id,
            severity,
            Some(member),
            &format!("The certificate of its --{flag} {when}."),
            advice,
        ))
    };
    cluster.responding().filter_map(describe).collect()
}

pub(super) fn expired_certificates(cluster: &Cluster<'_>) -> Vec<Finding> {
    certificates(cluster, true)
}

pub(super) fn expiring_certificates(cluster: &Cluster<'_>) -> Vec<Finding> {
    certificates(cluster, false)
}

const REJECTION_REASONS: [(&str, &str); 3] = [
    ("expired", "a certificate has expired or is not yet valid"),
    ("unknown-authority", "a certificate is from a CA that is not trusted"),
    ("missing", "they presented no certificate"),
];

pub(super) fn rejected_certificates(cluster: &Cluster<'_>) -> Vec<Finding> {
    let describe = |member: &Member<'_>, (listener, id): (&str, &'static str)| {
        let series = |name: &str| format!("quorate_rejected_certificates_{name} listener={listener}");
        let when = match (member.last(&series("streak_seconds"))?, member.change(&series("total"))) {
            (streak, _) if streak >= LASTING_REJECTION_SECONDS => format!("for {}", time(streak)),
            (_, Some(count)) if count >= MIN_REJECTIONS => format!("{count} times just now"),
            _ => return None,
        };
        let weight = |reason: &str| {
            let selector = format!("{} reason={reason}", series("total"));
            (member.change(&selector).unwrap_or(0.0), member.last(&selector).unwrap_or(0.0))
        };
        let (mut cause, mut most) = ("of a certificate", weight("other"));
        for (reason, text) in REJECTION_REASONS {
            if weight(reason) > most {
                (cause, most) = (text, weight(reason));
            }
        }
        // The side that checks a server's certificate knows more than the alert that it sends.
        let dialled = cluster.responding().filter(|_| listener == "peer").find_map(|other| {
            let error = other.dial_error(member).filter(|error| error.contains("certificate"))?;
            Some(format!(" {} reports: {error}.", other.name))
        });
        let rejected = member.rejected_handshake(listener);
        let last = rejected.filter(|it| !it.address.is_empty());
        let last = last.map(|it| format!(" The last was from {}: {}.", it.address, it.error));
        let evidence = format!(
            "TLS handshakes of {listener}s have failed {when}, because {cause}.{}{}",
            last.unwrap_or_default(),
            dialled.as_deref().unwrap_or_default()
        );
        let port = if listener == "peer" { Port::Peer } else { Port::Client };
        let advice = match fault(rejected.map(|it| &*it.error).into_iter().chain(dialled.as_deref())) {
            // Only the client knows what it disliked.
            _ if port == Port::Client
                && rejected.is_some_and(|it| it.error == "remote error: tls: bad certificate") =>
            {
                "That client rejects the member's certificate: check that --cert-file has the name to which the client \
                 connects, and that the client trusts its CA."
            }
            Some(fault) => fault.advice(port),
            None => {
                "Search its log for \"rejected connection\", which names the address and the reason. With kubeadm, run \
                 `kubeadm certs check-expiration` on that host."
            }
        };
        Some(finding(id, Severity::Warning, Some(member), &evidence, advice))
    };
    let kinds = [("peer", "peer-certificates-rejected"), ("client", "client-certificates-rejected")];
    kinds
        .into_iter()
        .flat_map(|kind| cluster.responding().filter_map(move |member| describe(member, kind)))
        .collect()
}

/// If members differ in a value: the first member with the rarest value, and a list of the members by value.
fn outlier<'c, 'e>(
    cluster: &'c Cluster<'e>,
    value: impl Fn(&Member<'e>) -> Option<String>,
) -> Option<(&'c Member<'e>, String)> {
    let mut groups = BTreeMap::<String, Vec<&Member<'e>>>::new();
    for member in cluster.responding() {
        if let Some(value) = value(member) {
            groups.entry(value).or_default().push(member);
        }
    }
    let rarest = groups.values().min_by_key(|members| members.len()).filter(|_| groups.len() > 1)?[0];
    let values: Vec<String> = groups
        .iter()
        .map(|(value, members)| format!("{value} on {}", names(members.iter().copied())))
        .collect();
    Some((rarest, values.join("; ")))
}

pub(super) fn unequal_flags(cluster: &Cluster<'_>) -> Vec<Finding> {
    // An empty value selects the default.
    let flags = SHARED_FLAGS.map(|(name, default)| {
        (
            name,
            outlier(cluster, |member| {
                member
                    .flag(name)
                    .map(|value| if value.is_empty() { default } else { value }.to_owned())
            }),
        )
    });
    let quota = outlier(cluster, |member| member.last(QUOTA_BYTES).map(|bytes| bytes.max(0.0).to_string()));
    let describe = |(name, outlier): (&str, Option<(&Member<'_>, String)>)| {
        let (member, values) = outlier?;
        let advice = "Give all members the same value. Restart one at a time, and run `etcdctl doctor` in between.";
        Some(finding(
            "unequal-flags",
            Severity::Warning,
            Some(member),
            &format!("--{name} is {values}."),
            advice,
        ))
    };
    flags
        .into_iter()
        .chain([("quota-backend-bytes", quota)])
        .filter_map(describe)
        .collect()
}

pub(super) fn unequal_versions(cluster: &Cluster<'_>) -> Vec<Finding> {
    let version = |member: &Member<'_>| {
        // Only the metrics have Quorate's own version.
        if member.is_quorate() && member.scrapes().is_empty() {
            return None;
        }
        Some(format!(
            "{} {}",
            if member.is_quorate() { "Quorate" } else { "etcd" },
            member.quorate_version().or(member.version().map(str::to_owned))?
        ))
    };
    let advice = "Finish or roll back the upgrade. The column VERSION shows its progress.";
    let describe = |(member, values)| {
        finding(
            "unequal-versions",
            Severity::Warning,
            Some(member),
            &format!("The version is {values}."),
            advice,
        )
    };
    Vec::from_iter(outlier(cluster, version).map(describe))
}

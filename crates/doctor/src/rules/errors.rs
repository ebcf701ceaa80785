//! Requests and connections that fail, and what their errors mean.

use std::collections::BTreeMap;

use api::pb::quorate::Failure;

use super::clients::origin;
use super::connections::{Port, fault};
use super::symptoms::is_known_to_fail;
use super::{Findings, warning};
use crate::cluster::{Cluster, Member};
use crate::metrics::label;
use crate::render::{size, time};
use crate::{Finding, Probe, Severity};

/// Fewer failures of a new kind, or a smaller share, can be one client that stops.
const MIN_FAILURES: f64 = 3.0;
const FAILING_SHARE: f64 = 0.02;
/// An error recurs if it has occurred this often on average since the member started.
const RECURRENCE_SECONDS: f64 = 600.0;
/// Longer than one mistyped command retries.
const MIN_STREAK_MS: u64 = 6000;
/// The examination, and the time to fetch the report.
const JUST_NOW_MS: u64 = 3000;

/// When an error counts as a failure although the metrics show few.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counts {
    /// No working client gets it repeatedly.
    IfRepeated,
    /// Working clients get it now and then, so it must recur every few seconds.
    IfFrequent,
    Never,
}

const FREQUENT_MS: u64 = 5000;

/// An error whose text shows its cause.
struct KnownError {
    phrase: &'static str,
    counts: Counts,
    cause: &'static str,
    advice: &'static str,
}

const ERRORS: [KnownError; 14] = [
    TOO_LARGE,
    KnownError {
        phrase: "larger than max",
        ..TOO_LARGE
    },
    KnownError {
        phrase: "too many operations",
        counts: Counts::IfRepeated,
        cause: "The transaction exceeds --max-txn-ops.",
        advice: "Split the transaction, or raise --max-txn-ops on all members.",
    },
    KnownError {
        phrase: "permission denied",
        counts: Counts::IfRepeated,
        cause: "The client's user, or its certificate's common name, is no user or lacks a role that permits it.",
        advice: "Compare `etcdctl user get USER --detail` with what that client does.",
    },
    KnownError {
        phrase: "user name is empty",
        counts: Counts::IfRepeated,
        cause: "Authentication is on, and the client sends no credentials.",
        advice: "Give that client a user and a password, or a certificate whose common name is a user.",
    },
    KnownError {
        phrase: "authentication failed",
        counts: Counts::IfRepeated,
        cause: "The client has a wrong user name or password.",
        advice: "Correct that client's credentials.",
    },
    KnownError {
        phrase: "invalid auth token",
        counts: Counts::Never,
        cause: "The client's token has expired, is from before a restart, or was signed with another key.",
        advice: "Make that client log in again after this error, and give all members the same --auth-token.",
    },
    KnownError {
        phrase: "auth store is old",
        counts: Counts::IfFrequent,
        cause: "Users or roles have changed since the client logged in.",
        advice: "Make that client log in again after this error.",
    },
    KnownError {
        phrase: "has been compacted",
        counts: Counts::IfFrequent,
        cause: "The client reads or watches from a revision that a compaction has discarded.",
        advice: "Make that client list again after this error. If it does, keep more history: see \
                 --auto-compaction-retention, and any client that compacts.",
    },
    KnownError {
        phrase: "future revision",
        counts: Counts::IfFrequent,
        cause: "The client knows a later revision than the cluster has, as after a restore or from another cluster.",
        advice: "Restart that client. In future, restore with --bump-revision and --mark-compacted.",
    },
    KnownError {
        phrase: "lease not found",
        counts: Counts::IfFrequent,
        cause: "The client uses a lease that has expired or was revoked.",
        advice: "Make that client grant a new lease after this error, and check that it renews well within the TTL.",
    },
    KnownError {
        phrase: "for learner",
        counts: Counts::IfRepeated,
        cause: "The client's endpoints include this learner.",
        advice: "Remove the learner from the clients' endpoints and load balancers until it is promoted.",
    },
    KnownError {
        phrase: "duplicate key",
        counts: Counts::IfRepeated,
        cause: "The client's transaction writes one key twice.",
        advice: "Correct that client.",
    },
    KnownError {
        phrase: "too_many_pings",
        counts: Counts::IfRepeated,
        cause: "The client sends keep-alive pings more often than --grpc-keepalive-min-time allows, or without an open call.",
        advice: "Raise that client's keep-alive time and stop its pings without calls, or lower --grpc-keepalive-min-time.",
    },
];
const TOO_LARGE: KnownError = KnownError {
    phrase: "request is too large",
    counts: Counts::IfRepeated,
    cause: "The request exceeds --max-request-bytes.",
    advice: "Make that client store less in one request, or raise --max-request-bytes on all members.",
};

/// What a gRPC code suggests. The other codes are ordinary answers, such as the revocation of an expired lease.
fn meaning(code: &str, method: &str) -> Option<&'static str> {
    let uses_keys = matches!(method, "Range" | "Put" | "DeleteRange" | "Txn");
    Some(match code {
        "Unavailable" | "DeadlineExceeded" | "Canceled" => "timed out or was refused",
        "InvalidArgument" if method == "Authenticate" => "a wrong user name or password",
        "InvalidArgument" => "over --max-request-bytes or --max-txn-ops, malformed, or without credentials",
        "ResourceExhausted" => "over a quota, a size limit or the write queue",
        "Unauthenticated" => "an expired or foreign token",
        "PermissionDenied" => "not permitted for the user's roles",
        "OutOfRange" if uses_keys => "a revision that is compacted or in the future",
        "NotFound" if uses_keys => "a lease that has expired",
        "FailedPrecondition" if uses_keys => "sent to a learner",
        "Unknown" | "Internal" | "DataLoss" => "an error of the member",
        _ => return None,
    })
}

/// The failed requests that a member's metrics show.
struct Counted<'e> {
    evidence: String,
    /// The method that failed most.
    method: &'e str,
    /// That method's error is the client's own fault.
    is_own: bool,
}

/// `None` unless many requests failed during the examination.
fn counted<'e>(cluster: &Cluster<'e>, member: &Member<'e>) -> Option<Counted<'e>> {
    let (first, last) = member.window()?;
    // The metrics also count the doctor's own two reads. A refused one is not recorded, so its failures are the reads
    // that were not served.
    let served = |probe: &Probe| probe.reads.iter().filter(|read| read.revision > 0).count();
    let own_failures: usize = member.probes.iter().map(|probe| 2_usize.saturating_sub(served(probe))).sum();
    let recurring = MIN_FAILURES.max(cluster.uptime(member).unwrap_or(0.0) / RECURRENCE_SECONDS);
    let mut total = 0.0;
    let mut failed = BTreeMap::<(&str, &str), f64>::new();
    let mut has_failed_before = false;
    for (labels, count) in last.each("grpc_server_handled_total") {
        let method = label(labels, "grpc_method")?;
        let code = label(labels, "grpc_code")?;
        let is_data = matches!(label(labels, "grpc_service")?, "etcdserverpb.KV" | "etcdserverpb.Lease");
        let is_endless = matches!(method, "Watch" | "LeaseKeepAlive");
        // Such a stream also ends with these codes when its client leaves.
        if is_endless && matches!(code, "Canceled" | "Unavailable" | "DeadlineExceeded" | "Unknown")
            || !is_data && !is_endless && method != "Authenticate"
        {
            continue;
        }
        let earlier = *first.series.get(&format!("grpc_server_handled_total{labels}")).unwrap_or(&0.0);
        let mut count = count - earlier;
        total += count;
        if method == "Range" {
            count -= own_failures as f64;
        } else if method == "Authenticate" && member.has_slow_login() {
            // The doctor's own login has timed out, once in each of its two examinations.
            count -= 2.0;
        }
        if count > 0.0 && meaning(code, method).is_some() {
            *failed.entry((code, method)).or_default() += count;
            // Clients log in again when their token has expired.
            has_failed_before |=
                earlier >= recurring && !matches!(code, "Canceled" | "Unauthenticated" | "OutOfRange" | "NotFound");
        }
    }
    let count: f64 = failed.values().sum();
    let ((code, method), _) = failed.into_iter().max_by(|(_, a), (_, b)| a.total_cmp(b))?;
    let evidence = format!(
        "{count} of {total} requests failed just now, mostly {method} with {code}: {}.",
        meaning(code, method)?
    );
    let is_failing = (count >= MIN_FAILURES || has_failed_before) && count >= FAILING_SHARE * total;
    let is_own = [
        "InvalidArgument",
        "Unauthenticated",
        "PermissionDenied",
        "OutOfRange",
        "NotFound",
        "FailedPrecondition",
    ];
    is_failing.then_some(Counted {
        evidence,
        method,
        is_own: is_own.contains(&code),
    })
}

/// Whether the failures have gone on for a while, at most `pause_ms` apart on average, and the next is not overdue.
pub(super) fn recurs(failure: &Failure, pause_ms: u64) -> bool {
    let lasted = failure.first_age_ms.saturating_sub(failure.age_ms);
    let pause = lasted / failure.count.saturating_sub(1).max(1);
    failure.count as f64 >= MIN_FAILURES
        && lasted >= MIN_STREAK_MS
        && pause <= pause_ms
        && failure.age_ms <= JUST_NOW_MS.max(pause.saturating_mul(2))
}

/// Whether it is an application's call, and its error no ordinary answer.
fn concerns_clients(failure: &Failure) -> bool {
    match &*failure.method {
        // The doctor reads these keys, and a redacted report has none.
        "Range" => !["", "compact_rev_key", api::quotas::KEY].contains(&&*failure.key),
        "Compact" => failure.error.contains("permission") || failure.error.contains("user name"),
        "RangeStream" | "Put" | "DeleteRange" | "Txn" | "Watch" | "LeaseGrant" | "LeaseKeepAlive" => true,
        // The doctor tries to log in at every endpoint.
        "Authenticate" => !failure.error.contains("for learner"),
        "Lock" | "Campaign" => true,
        _ => failure.error == "too_many_pings",
    }
}

fn describe(failure: &Failure) -> String {
    let bytes = match failure.request_bytes {
        ..100_000 => String::new(),
        bytes => format!(" with {}", size(bytes as f64)),
    };
    let what = if failure.method.ends_with("-connection") {
        "A connection"
    } else {
        &failure.method
    };
    format!(
        "{what} has failed {} times in {}, last{}{bytes}: {}.",
        failure.count,
        time(failure.first_age_ms as f64 / 1e3),
        Some(origin(&failure.key, &failure.address))
            .filter(|it| !it.is_empty())
            .unwrap_or(" just now".to_owned()),
        failure.error
    )
}

fn failures<'e>(member: &Member<'e>) -> impl Iterator<Item = &'e Failure> + Clone + use<'e> {
    member.report().into_iter().flat_map(|report| &report.failures)
}

pub(super) fn requests(cluster: &Cluster<'_>, earlier: &Findings) -> Vec<Finding> {
    let known = |failure: &Failure| ERRORS.iter().find(|error| failure.error.contains(error.phrase));
    let lasts = |failure: &&Failure| match known(failure).map_or(Counts::Never, |error| error.counts) {
        Counts::IfRepeated => recurs(failure, u64::MAX),
        Counts::IfFrequent => recurs(failure, FREQUENT_MS),
        Counts::Never => false,
    };
    let at = |member| {
        let counted = counted(cluster, member);
        let failures = failures(member).filter(|it| concerns_clients(it));
        let most = |failure: &&Failure| failure.count;
        let failure = match &counted {
            Some(Counted { method, is_own, .. }) => {
                let is_oversized = |failure: &Failure| failure.error.contains("larger than max");
                let is_alike = |failure: &Failure| known(failure).is_some() == *is_own || is_oversized(failure);
                let current = failures.filter(|it| it.age_ms <= JUST_NOW_MS && it.method == *method && is_alike(it));
                current.max_by_key(most)
            }
            None => failures.filter(lasts).max_by_key(most),
        };
        if let Some(failure) = failure
            && let Some(KnownError { cause, advice, .. }) = known(failure)
        {
            let evidence = format!("{} {cause}", describe(failure));
            return Some(warning("requests-fail", member, &evidence, advice));
        }
        let Counted { mut evidence, is_own, .. } = counted?;
        if let Some(failure) = failure {
            evidence += &format!(" {}", describe(failure));
        }
        if is_own {
            let advice = "Find the client that gets this error in the clients' logs.";
            Some(warning("requests-fail", member, &evidence, advice))
        } else if is_known_to_fail(earlier, member) {
            None
        } else {
            let check = "read the errors in the clients' logs and the member's.";
            Some(earlier.symptom("requests-fail", Severity::Warning, Some(member), &evidence, check))
        }
    };
    cluster.responding().filter_map(at).collect()
}

/// Handshakes that fail for another reason than a certificate. Port scans and stalled clients are not among them.
pub(super) fn handshakes(cluster: &Cluster<'_>, _: &Findings) -> Vec<Finding> {
    let explain = |failure: &Failure| {
        let is_handshake = failure.method == "client-connection" && !failure.error.contains("certificate");
        let fault = fault([&*failure.error]).filter(|fault| is_handshake && fault.is_about_protocols())?;
        recurs(failure, u64::MAX).then(|| (format!("{} {}", describe(failure), fault.meaning()), fault))
    };
    let at = |member| {
        let (evidence, fault) = failures(member).find_map(explain)?;
        Some(warning("client-handshakes-fail", member, &evidence, fault.advice(Port::Client)))
    };
    cluster.responding().filter_map(at).collect()
}

//! `member ok-to-stop`: examines the cluster as the doctor does, until `doctor::stopping` agrees.

use std::time::{Duration, Instant};

use doctor::{Evidence, StopRefusal};
use serde_json::json;

use super::examine;
use super::members::Members;
use crate::exit::{ERROR, Exit};
use crate::print;
use crate::settings::Settings;
use crate::{Context, Run};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) const OK_TO_STOP: Run = |context| Box::pin(ok_to_stop(context));

async fn ok_to_stop(mut context: Context) -> Result<(), Exit> {
    let mut names: Vec<String> = (0..context.arguments.len()).map(|at| context.text(at)).collect::<Result<_, _>>()?;
    let (includes_self, waits) = (context.flags.flag("self"), context.flags.flag("wait"));
    let timeout = context.flags.duration("wait-timeout").to_std();
    if names.is_empty() && !includes_self {
        return Err(Exit::arguments("give the name or ID of each member to stop"));
    }
    if context.flags.given("wait-timeout") && !waits {
        return Err(Exit::arguments("--wait-timeout needs --wait"));
    }
    let settings = Settings::read(&mut context, &[])?;
    let (printer, is_json) = (settings.printer, settings.printer.is_json()?);
    if includes_self && settings.endpoints.len() != 1 {
        return Err(Exit::arguments("--self needs exactly one endpoint"));
    }
    let mut members = Members::new(&context, settings)?;
    let (started, mut reported) = (Instant::now(), String::new());
    let mut lacks_own_name = includes_self;
    let _ticker = etcdutl::Ticker::new("examining the cluster");
    loop {
        let evidence = examine_with_current_list(&mut members).await?;
        // A member can stall for a few seconds just as its pod is deleted. Kubernetes stops the pod as soon as this
        // command ends, so giving up would skip the check.
        let failure = if lacks_own_name && waits {
            evidence.probes.first().and_then(doctor::inconclusive_failure)
        } else {
            None
        };
        let (subject, verdict) = if let Some(failure) = failure {
            let failure = compat::strconv::printable(&failure.to_string());
            let reason = format!("the member at the endpoint is unknown ({failure})");
            ("the member".to_owned(), Err(StopRefusal::NotNow(reason)))
        } else {
            if std::mem::take(&mut lacks_own_name) {
                names.push(own_name(&evidence)?);
            }
            (compat::strconv::printable(&names.join(", ")), doctor::check_stop(&evidence, &names))
        };
        let facts = |is_ok: bool, reason: &str| json!({"okToStop": is_ok, "members": names, "reason": reason});
        let refuse = |reason: &str, advice: &str| {
            if is_json {
                printer.line(&facts(false, reason), "");
            }
            Err(Exit::new(ERROR, format!("do not stop {subject}: {reason}{advice}")))
        };
        let reason = match verdict {
            Ok(remaining) => {
                printer.line(&facts(true, &remaining.to_string()), &format!("OK to stop {subject}: {remaining}."));
                return Ok(());
            }
            Err(StopRefusal::Argument(reason)) => return Err(Exit::arguments(reason)),
            Err(StopRefusal::Never(reason)) => {
                return refuse(&reason, ". Skip this check only if you accept an outage");
            }
            Err(StopRefusal::NotNow(reason)) => reason,
        };
        if !waits || !timeout.is_zero() && started.elapsed() >= timeout {
            return refuse(&reason, ". For details, run etcdctl doctor");
        }
        if reason != reported {
            print::to_stderr(&format!("Waiting: {reason}.\n"));
            reported = reason;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The examination takes the member list from any endpoint, and one that is cut off may have missed a change.
///
/// # Errors
/// The login failed.
pub(crate) async fn examine_with_current_list(members: &mut Members) -> Result<Evidence, Exit> {
    let mut evidence = examine::examine_patiently(members, doctor::STOP_WINDOW).await?;
    if evidence.hash_error.is_some() {
        members.hashes.take();
    }
    let is_current = |probe: &&doctor::Probe| {
        !probe.is_intermediary() && probe.reads.last().is_some_and(|read| read.error.is_empty())
    };
    let current: Vec<&str> = evidence.probes.iter().filter(is_current).map(|probe| &*probe.endpoint).collect();
    if !current.is_empty() {
        evidence.members = members.list_from(&current, &evidence.cluster_id).await;
    }
    Ok(evidence)
}

/// The name of the member at the only endpoint, or its ID if the name is ambiguous.
fn own_name(evidence: &Evidence) -> Result<String, Exit> {
    let probe = evidence.probes.first().filter(|probe| !probe.is_intermediary());
    let id = probe.and_then(doctor::Probe::member_id);
    let id = id.ok_or_else(|| Exit::new(ERROR, "--self: no running member responds at the endpoint"))?;
    let own = evidence.members.iter().find(|member| member.id == id);
    Ok(match own {
        Some(own) if evidence.members.iter().filter(|other| other.name == own.name).count() == 1 => own.name.clone(),
        _ => id.to_owned(),
    })
}

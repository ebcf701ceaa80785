//! Checks that `etcdctl doctor` names the injected fault, and its member, first.

use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::pb::etcdserverpb as pb;
use serde::Deserialize;

use super::Check;
use crate::clients::history::History;
use crate::faults::schedule::run_groups;
use crate::faults::step::Step;
use crate::hosts::site::Site;
use crate::trial::Outcome;

/// A lack of CPU time on this machine can cause these findings.
const SLOWDOWNS: [&str; 4] = ["slow-link", "slow-disk", "cpu-starved", "requests-slow"];

#[derive(Debug, Deserialize)]
struct Finding {
    id: String,
    severity: String,
    #[serde(default)]
    member: Option<String>,
    evidence: String,
}

/// Each wrong run takes three more right ones, and the third fails the scenario. So a rule that is always wrong fails,
/// and one that is right 19 times of 20 nearly always passes.
pub(crate) fn needed_runs(runs: u64, wrong: usize) -> Option<u64> {
    (wrong < 3).then(|| runs + 4 * wrong as u64)
}

/// The trial ends with the diagnosis, so that nothing has to heal.
pub(crate) fn run(site: &Site, groups: &[Vec<Step>], target: u8, outcome: &mut Outcome) -> anyhow::Result<()> {
    let Some(Check::Diagnosis { first, flags }) = site.scenario().checks.first() else {
        anyhow::bail!("`diagnosis` must be the first check");
    };
    let mut writers = tokio::task::JoinSet::new();
    for host in site.roster() {
        writers.spawn_on(write_lightly(site.control(host).with_timeout(None)), site.runtime());
    }
    let findings = OnceLock::new();
    let diagnose = || {
        if !site.is_aborted() {
            // After the shutdown, the site would discard an error.
            site.report("the doctor", ask_doctor(site, target, flags).map(|found| drop(findings.set(found))));
            site.shut_down();
        }
    };
    let result = run_groups(site, &History::default(), groups, &diagnose);
    let Some(findings) = findings.into_inner() else {
        return result.and(Err(anyhow::anyhow!("the last step cannot last; add `wait`")));
    };
    let expected = first.replace("TARGET", &format!("m{target}"));
    let found = findings
        .first()
        .map(|it| format!("{} {}", it.id, it.member.as_deref().unwrap_or_default()));
    let found = found.unwrap_or_default();
    if found.trim() == expected || expected.strip_suffix('*').is_some_and(|id| found.starts_with(id)) {
        return Ok(());
    }
    let texts: Vec<&str> = findings.iter().map(|finding| &finding.evidence[..]).collect();
    let problem = format!("expected {expected:?} first, got {found:?}: {texts:?}");
    if site.was_late() && findings.first().is_some_and(|finding| SLOWDOWNS.contains(&&finding.id[..])) {
        outcome.spoiled = Some(format!("the machine is overloaded: {problem}"));
    } else {
        outcome.misdiagnosis = Some(problem);
    }
    Ok(())
}

/// It does not wait for responses, so that a faulty member gets writes too.
async fn write_lightly(client: client::Client) {
    let mut calls = tokio::task::JoinSet::new();
    loop {
        let client = client.clone();
        let request = pb::PutRequest {
            key: "/background/key".into(),
            value: "value".into(),
            ..Default::default()
        };
        calls.spawn(async move { client.put(&request).await });
        tokio::time::sleep(Duration::from_millis(120)).await;
    }
}

fn ask_doctor(site: &Site, target: u8, flags: &str) -> anyhow::Result<Vec<Finding>> {
    #[derive(Deserialize)]
    struct Diagnosis {
        findings: Vec<Finding>,
    }
    let other = site.roster().into_iter().find(|host| *host != target).context("no other member")?;
    let mut command = site.etcdctl_command([other]);
    if flags.contains("--endpoints") {
        command.env_remove("ETCDCTL_ENDPOINTS");
    }
    let output = command.args(["doctor", "-w", "json"]).args(flags.split_whitespace()).output()?;
    let errors = || String::from_utf8_lossy(&output.stderr).into_owned();
    let Diagnosis { findings } = serde_json::from_slice(&output.stdout).with_context(errors)?;
    let rank = |finding: &Finding| ["healthy", "warning", "critical"].iter().position(|it| *it == finding.severity);
    let worst = findings.iter().filter_map(rank).max().unwrap_or(0) as i32;
    let status = output.status.code().context("a signal has ended the doctor")?;
    // It can have findings without a verdict.
    const NO_VERDICT: i32 = 3;
    ensure!(
        status == worst || worst > 0 && status == NO_VERDICT,
        "the doctor exits with {status} for {findings:?}"
    );
    Ok(findings)
}

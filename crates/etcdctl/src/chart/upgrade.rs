//! `chart prepare-upgrade`: runs before an upgrade, a rollback or a sync changes anything, and stops it by failing.
//!
//! A rollback runs a hook that was rendered long ago, and Argo CD renders without access to the cluster. So the template
//! cannot tell the hook what changes. The hook mounts the chart's ConfigMap, which still describes the running release.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use api::Error;
use api::pb::etcdserverpb::{AuthStatusRequest, AuthUserGetRequest};
use compat::errno;
use compat::strconv::printable;
use dial::NoSuchHost;
use doctor::{Evidence, StopRefusal};
use futures_util::future::join_all;

use super::print_line;
use crate::Context;
use crate::diagnose::{Members, examine_with_current_list};
use crate::exit::{ERROR, Exit};
use crate::replace::prune::prune;
use crate::settings::{Login, Settings};

/// Longer than the five seconds for which a leader admits no learner after a membership change.
const JOIN_DELAY: Duration = Duration::from_secs(7);
/// Enough for six pods to join one after another.
const MAX_REMOVAL_ROUNDS: usize = 8;
/// Covers an election or a pause, but not a restart.
const EXAMINATION_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the 30 s for which Kubernetes' DNS keeps the address of a deleted pod.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(35);

const REPLACES_CA: &str = "this tool renders the chart without access to the cluster, so each sync would generate new \
    CAs and lock out the members and their clients. Set tls.provider=cert-manager, or name your own Secrets in \
    tls.existingSecrets";
const RENAMES_SUBCHART: &str = "this release has a cluster under its bare name, which the change would replace with an \
    empty one. Set fullnameOverride to the release's name";
const WRONG_PASSWORD: &str = "root has another password than this change brings. The chart never changes it: set the \
    current one, or first run etcdctl user passwd root";
const NO_PASSWORD: &str = "root was created without a password, and cannot get one. Run etcdctl auth disable and etcdctl \
    user delete root, and try again: the chart then creates root with the password";
const EARLIER_ROOT: &str = "this change enables authentication, and root would keep an earlier password, which cannot be \
    checked while it is off. Run etcdctl user delete root in a member's pod, and try again: the chart then creates root \
    with the password";
const OLD_CHART: &str = "the running release, or the chart of this job, is older than 0.4.0. Upgrade to the chart and \
    the image of 0.4.0 first";
const RESTART_ADVICE: &str = "No pod was restarted. Repair the members that are down, and try again.";
const PENDING_ROLLBACK: &str = ". Helm now refuses upgrades until a rollback succeeds, so if you give this one up, roll \
    back to the revision that was deployed";

/// The operation that runs the hook. It decides how the user can override a refusal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Upgrade,
    Rollback,
}

impl Change {
    fn how_to_force(self) -> &'static str {
        match self {
            Change::Upgrade => "set safety.force=true",
            // A rollback takes no values.
            Change::Rollback => "add --no-hooks",
        }
    }
}

/// A refusal that the user can override.
enum Refusal {
    OtherChart,
    LosesLogin,
    ChangesPeers,
    LosesData,
    /// With the reason why the members could not be reached.
    MayRun(String),
    /// With the error of the removal.
    CannotScaleDown(String),
    /// With the doctor's reason.
    CannotRestart(String),
}

impl Refusal {
    fn into_exit(self, change: Change) -> Exit {
        let force = change.how_to_force();
        let text = match self {
            Refusal::OtherChart => format!(
                "members of another chart run under these names, and the change would take over their Services. See \
                 \"Move from the Bitnami chart\" in the manual. If only this chart's ConfigMap is missing, {force} once"
            ),
            Refusal::LosesLogin => format!(
                "authentication would stay on, and this change gives root neither a certificate nor a password. To \
                 turn it off, run etcdctl auth disable in a member's pod, and try again. If it is off already, this \
                 job cannot reach the members: {force}"
            ),
            Refusal::ChangesPeers => format!(
                "the peers' certificate would come from another source, and restarted members could not reach the \
                 others. Stop all members with kubectl delete statefulset NAME --cascade=foreground, which keeps only \
                 the data in claims. Then, or if the CA stays the same, {force} once"
            ),
            Refusal::LosesData => {
                format!("this change restarts the only member, which has no volume. To lose its data, {force}")
            }
            Refusal::MayRun(cause) => format!(
                "cannot tell whether members run ({cause}). Let this job reach DNS and the members. If none runs, \
                 {force} once"
            ),
            Refusal::CannotScaleDown(error) => format!(
                "cannot scale down: {error}. No pod was stopped. Repair the members that remain, and try again. If the \
                 cluster never had a quorum, delete its StatefulSet, and {force} once"
            ),
            Refusal::CannotRestart(reason) if change == Change::Rollback => {
                format!("cannot restart the members: {reason}. {RESTART_ADVICE} To accept an outage, {force}")
            }
            Refusal::CannotRestart(reason) => format!(
                "cannot restart the members: {reason}. {RESTART_ADVICE} If they need this change, upgrade with \
                 updateStrategy=OnDelete, delete the pods that are not ready, and then upgrade as usual. To accept an \
                 outage, {force}"
            ),
        };
        Exit::new(ERROR, text)
    }
}

/// What the chart's ConfigMap says about a release.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Release {
    /// In the order of the pods.
    peer_urls: Vec<String>,
    /// Empty if it is unknown, or if Kubernetes restarts no pod.
    template: String,
    /// Empty if the template has checked it.
    claim_name: String,
}

impl Release {
    fn restarts(&self, running: &Release) -> bool {
        !self.template.is_empty() && self.template != running.template
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Steps {
    /// The peer URLs of the pods that go away.
    remove: Vec<String>,
    /// The peer URL of the pod that Kubernetes restarts first.
    restart: Option<String>,
}

pub(crate) async fn prepare(context: Context) -> Result<(), Exit> {
    let change = if context.flags.flag("rollback") {
        Change::Rollback
    } else {
        Change::Upgrade
    };
    let mut result = run(context, change).await;
    if let Err(exit) = &mut result
        && change == Change::Rollback
    {
        exit.message += PENDING_ROLLBACK;
    }
    result
}

async fn run(mut context: Context, change: Change) -> Result<(), Exit> {
    let flags = context.flags.clone();
    let is_forced = flags.flag("force");
    let target = Release {
        peer_urls: peer_urls(flags.text("initial-cluster")),
        template: flags.text("template").to_owned(),
        claim_name: flags.text("claim-name").to_owned(),
    };
    if target.peer_urls.is_empty() || flags.text("running").is_empty() {
        return Err(Exit::arguments("--initial-cluster and --running are required"));
    }
    if flags.flag("replaces-ca") {
        return Err(Exit::new(ERROR, REPLACES_CA));
    }
    let Some(mut running) = read_release(flags.text("running"))? else {
        if flags.given("former") && read_release(flags.text("former"))?.is_some() {
            return Err(Exit::new(ERROR, RENAMES_SUBCHART));
        }
        let pods = std::env::var("ETCDCTL_ENDPOINTS").unwrap_or_default();
        if !is_forced && (any_listens(&pods, change).await? || any_listens(flags.text("service"), change).await?) {
            return Err(Refusal::OtherChart.into_exit(change));
        }
        print_line("There is no cluster yet.");
        return Ok(());
    };
    let recorded = |key| read_key(flags.text("running"), key);
    // Since 0.4.0, the chart names the source of the peers' certificate, both in its ConfigMap and to this job.
    let running_peers = match recorded("peers")? {
        Some(peers) if flags.given("peers") => peers,
        _ => return Err(Exit::new(ERROR, OLD_CHART)),
    };
    if let Some(secret) = replaced_key(&recorded("keys")?.unwrap_or_default(), flags.text("keys")) {
        let text = format!(
            "the key in the Secret {secret} was replaced after that revision, and the rollback would bring the old one \
             back. Upgrade with that revision's values instead, which helm get values --revision prints"
        );
        return Err(Exit::new(ERROR, text));
    }
    let unrecorded = peer_urls(flags.text("running-cluster")).into_iter().skip(running.peer_urls.len());
    running.peer_urls.extend(unrecorded);
    let mut steps = plan(&running, &target).map_err(|reason| Exit::new(ERROR, reason))?;
    // The change may switch TLS on or off, and the members still have the old setting.
    let endpoints = recorded("endpoints")?
        .or(std::env::var("ETCDCTL_ENDPOINTS").ok())
        .unwrap_or_default();
    if is_forced {
        steps.restart = None;
        if !steps.remove.is_empty() && matches!(any_listens(&endpoints, change).await, Ok(false)) {
            print_line("No member runs, so none is removed.");
            steps.remove.clear();
        }
    } else {
        if running_peers != flags.text("peers") && any_listens(&endpoints, change).await? {
            return Err(Refusal::ChangesPeers.into_exit(change));
        }
        let restarts_only_member = target.restarts(&running) && target.peer_urls.len() == 1;
        if flags.flag("ephemeral") && restarts_only_member {
            return Err(Refusal::LosesData.into_exit(change));
        }
    }
    let loses_login = !is_forced && flags.flag("no-login") && recorded("rbac")?.as_deref() == Some("true");
    if steps == Steps::default() && !loses_login && std::env::var_os("ETCDCTL_USER").is_none() {
        print_line("The change needs no preparation.");
        return Ok(());
    }
    let mut settings = Settings::read(&mut context, &[])?;
    settings.endpoints = endpoints.split(',').map(str::to_owned).collect();
    if loses_login && !is_authentication_off(settings.clone()).await {
        return Err(Refusal::LosesLogin.into_exit(change));
    }
    check_password(&settings, is_forced).await?;
    if !steps.remove.is_empty() {
        let removal = remove(settings.clone(), &steps.remove, target.peer_urls.len()).await;
        removal.map_err(|exit| Refusal::CannotScaleDown(exit.message).into_exit(change))?;
    }
    if let Some(url) = steps.restart
        && let Some(reason) = obstacle_to_restart(&context, settings, &url).await?
    {
        return Err(Refusal::CannotRestart(reason).into_exit(change));
    }
    Ok(())
}

/// Kubernetes restarts the last pod first, and each other one when those after it are ready. It ignores the pods before
/// it. So if the cluster can do without the last member now, it can do without each later one in its turn.
fn plan(running: &Release, target: &Release) -> Result<Steps, String> {
    if running.peer_urls.first() != target.peer_urls.first() {
        let url = &running.peer_urls[0];
        return Err(format!(
            "the members' host names would change, and they would not find each other. Keep clusterDomain and \
             service.headlessSuffix as in {url}. If those were wrong, and the cluster never had a quorum, uninstall \
             the release, and install it again"
        ));
    }
    if !target.claim_name.is_empty() && running.claim_name != target.claim_name {
        return Err(format!(
            "the members would start from other volumes, with older data. Keep storage.claimName={}",
            running.claim_name
        ));
    }
    // The only member cannot restart without an outage.
    let restarts = target.restarts(running) && target.peer_urls.len() > 1;
    Ok(Steps {
        remove: running.peer_urls.iter().skip(target.peer_urls.len()).cloned().collect(),
        restart: if restarts { target.peer_urls.last().cloned() } else { None },
    })
}

/// Only a refused connection or a missing name shows that no member runs. It needs no certificate, which the first sync
/// has yet to create, and no quorum.
async fn any_listens(endpoints: &str, change: Change) -> Result<bool, Exit> {
    let listens = async |url: &str| {
        let endpoint = url.parse::<dial::Endpoint>().map_err(|error| error.to_string())?;
        match tokio::time::timeout(CONNECT_TIMEOUT, dial::open(&endpoint.target)).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
            Ok(Err(error)) if error.get_ref().is_some_and(|cause| cause.is::<NoSuchHost>()) => Ok(false),
            Ok(Err(error)) => Err(format!("{url}: {error}")),
            Err(_) => Err(format!("{url}: timed out")),
        }
    };
    let started = Instant::now();
    loop {
        let results = join_all(endpoints.split_terminator(',').map(listens)).await;
        if results.contains(&Ok(true)) {
            return Ok(true);
        }
        match results.into_iter().find_map(Result::err) {
            None => return Ok(false),
            Some(_) if started.elapsed() < SILENCE_TIMEOUT => tokio::time::sleep(Duration::from_millis(500)).await,
            Some(cause) => return Err(Refusal::MayRun(cause).into_exit(change)),
        }
    }
}

async fn is_authentication_off(settings: Settings) -> bool {
    let Ok(session) = settings.connect().await else { return false };
    let status = session.timed_client().unobserved().auth_status(&AuthStatusRequest {}).await;
    status.is_ok_and(|status| !status.enabled)
}

/// Only a rejection counts. A cluster without a quorum cannot check a password, and may need the change.
async fn check_password(settings: &Settings, is_forced: bool) -> Result<(), Exit> {
    let Login::Password(name, password) = &settings.login else {
        return Ok(());
    };
    let client = settings.client(&settings.endpoints, "etcd-client")?.unobserved();
    let client = client.with_timeout(Some(settings.dial_timeout));
    let has_root = async || client.user_get(&AuthUserGetRequest { name: name.clone() }).await.is_ok();
    match client.login(name, password).await {
        Err(error) if error.is(Error::AuthFailed) => Err(Exit::new(ERROR, WRONG_PASSWORD)),
        Err(error) if error.message.contains(api::NO_PASSWORD_USER) => Err(Exit::new(ERROR, NO_PASSWORD)),
        Err(error) if error.is(Error::AuthNotEnabled) && !is_forced && has_root().await => {
            Err(Exit::new(ERROR, EARLIER_ROOT))
        }
        _ => Ok(()),
    }
}

/// A pod that waits for a learner place joins as soon as a removal frees one. So this repeats until none has joined.
async fn remove(settings: Settings, urls: &[String], remaining: usize) -> Result<(), Exit> {
    let session = settings.connect().await?;
    for _ in 0..MAX_REMOVAL_ROUNDS {
        if prune(&session, urls, remaining as u64).await?.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(JOIN_DELAY).await;
    }
    Err(Exit::new(ERROR, "the removed pods keep joining again"))
}

async fn obstacle_to_restart(context: &Context, settings: Settings, peer_url: &str) -> Result<Option<String>, Exit> {
    let (mut members, started) = (Members::new(context, settings)?, Instant::now());
    loop {
        let evidence = examine_with_current_list(&mut members).await?;
        check_releases(&evidence)?;
        // A pod that has not joined takes no vote away.
        let stopping = evidence
            .members
            .iter()
            .filter(|member| member.peer_urls.iter().any(|url| url == peer_url));
        let stopping: Vec<String> = stopping.map(|member| member.id.clone()).collect();
        match doctor::check_stop(&evidence, &stopping) {
            Ok(remaining) => {
                print_line(&format!("The members can restart: {remaining}."));
                return Ok(None);
            }
            Err(StopRefusal::NotNow(_)) if started.elapsed() < EXAMINATION_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            Err(StopRefusal::Argument(reason) | StopRefusal::Never(reason) | StopRefusal::NotNow(reason)) => {
                return Ok(Some(reason));
            }
        }
    }
}

/// The values can name an image that is older than the chart, and an earlier upgrade can have stopped halfway.
fn check_releases(evidence: &Evidence) -> Result<(), Exit> {
    for probe in &evidence.probes {
        if let Some(release) = probe.quorate_release()
            && ["0.2.", "0.3."].iter().any(|old| release.starts_with(old))
        {
            let member = printable(&format!("the member at {} runs Quorate {release}", probe.endpoint));
            return Err(Exit::new(
                ERROR,
                format!("{member}. Upgrade to the chart and the image of 0.4.0 first"),
            ));
        }
    }
    Ok(())
}

/// The Secret for which two lists of `NAME=DIGEST` differ.
fn replaced_key<'k>(running: &str, target: &'k str) -> Option<&'k str> {
    let differs = |(name, digest): &(&str, &str)| {
        let mut current = running.split(',').filter_map(|key| key.split_once('='));
        current.any(|(other, value)| other == *name && value != *digest)
    };
    let mut keys = target.split(',').filter_map(|key| key.split_once('='));
    keys.find(differs).map(|(name, _)| name)
}

fn peer_urls(initial_cluster: &str) -> Vec<String> {
    let members = initial_cluster.split(',').filter_map(|member| member.split_once('='));
    members.map(|(_, url)| url.to_owned()).collect()
}

/// The mount is empty if the ConfigMap does not exist. The chart of 0.2.0 wrote only `initial-cluster`.
fn read_release(mount: &str) -> Result<Option<Release>, Exit> {
    let Some(initial_cluster) = read_key(mount, "initial-cluster")? else {
        return Ok(None);
    };
    let peer_urls = peer_urls(&initial_cluster);
    if peer_urls.is_empty() {
        return Err(Exit::new(ERROR, "the key initial-cluster of the chart's ConfigMap lists no member"));
    }
    Ok(Some(Release {
        peer_urls,
        template: read_key(mount, "template")?.unwrap_or_default(),
        claim_name: read_key(mount, "claim-name")?.unwrap_or_else(|| "data".to_owned()),
    }))
}

fn read_key(mount: &str, key: &str) -> Result<Option<String>, Exit> {
    let path = Path::new(mount).join(key);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound && Path::new(mount).is_dir() => Ok(None),
        Err(error) => Err(Exit::new(ERROR, errno::at_path("read", &path, &error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(ordinal: usize) -> String {
        format!("https://store-{ordinal}.store-members:2380")
    }

    fn release(replicas: usize, template: &str) -> Release {
        Release {
            peer_urls: (0..replicas).map(url).collect(),
            template: template.to_owned(),
            claim_name: "data".to_owned(),
        }
    }

    #[test]
    fn only_a_new_template_or_fewer_pods_need_the_cluster() {
        let steps = |remove: &[usize], restart: Option<usize>| Steps {
            remove: remove.iter().copied().map(url).collect(),
            restart: restart.map(url),
        };
        for (running, target, expected) in [
            (release(3, "a"), release(3, "a"), steps(&[], None)),
            (release(3, "a"), release(5, "a"), steps(&[], None)),
            (release(3, "a"), release(3, ""), steps(&[], None)),
            (release(1, "a"), release(1, "b"), steps(&[], None)),
            (release(3, "a"), release(3, "b"), steps(&[], Some(2))),
            (release(3, ""), release(3, "a"), steps(&[], Some(2))),
            (release(3, "a"), release(1, "b"), steps(&[1, 2], None)),
            (release(5, "a"), release(3, "b"), steps(&[3, 4], Some(2))),
        ] {
            assert_eq!(plan(&running, &target), Ok(expected), "{running:?} to {target:?}");
        }
    }

    #[test]
    fn other_host_names_or_claims_are_refused() {
        let mut moved = release(3, "a");
        moved.peer_urls[0] = "https://store-0.store-headless:2380".to_owned();
        assert!(plan(&release(3, "a"), &moved).is_err_and(|reason| reason.contains(&url(0))));
        // The running names may be the wrong ones, with which no cluster can form.
        assert!(plan(&release(3, "a"), &moved).is_err_and(|reason| reason.contains("uninstall")));
        let mut rebuilt = release(3, "a");
        rebuilt.claim_name = "second".to_owned();
        assert!(plan(&rebuilt, &release(3, "a")).is_err_and(|reason| reason.ends_with("claimName=second")));
    }

    #[test]
    fn a_rollback_brings_back_no_replaced_key() {
        assert_eq!(replaced_key("ca=1,token=3", "ca=1,token=2"), Some("token"));
        for (running, target) in [("ca=1,token=2", "ca=1"), ("ca=1", "ca=1,token=2"), ("", "ca=1"), ("ca=1", "")] {
            assert_eq!(replaced_key(running, target), None, "{running} to {target}");
        }
    }

    #[test]
    fn a_refusal_names_the_override_that_its_operation_accepts() {
        let text = |change| Refusal::LosesData.into_exit(change).message;
        assert!(text(Change::Upgrade).ends_with("To lose its data, set safety.force=true"));
        assert!(text(Change::Rollback).ends_with("To lose its data, add --no-hooks"));
    }

    #[test]
    fn members_before_0_4_0_are_refused() {
        let check = |version: &str| {
            let series = format!("quorate_build_info{{commit=\"aa\",version=\"{version}\"}}");
            let scrape = doctor::Scrape {
                series: [(series, 1.0)].into(),
                ..Default::default()
            };
            let probe = doctor::Probe {
                scrapes: vec![scrape],
                ..Default::default()
            };
            check_releases(&Evidence {
                probes: vec![probe],
                ..Default::default()
            })
        };
        assert!(check("0.3.0").is_err_and(|exit| exit.message.ends_with("0.4.0 first")));
        assert!(check("0.4.0").is_ok() && check("0.30.0").is_ok());
    }

    #[test]
    fn a_missing_mount_is_not_a_missing_cluster() {
        assert!(read_release("/no/such/mount").is_err());
    }
}

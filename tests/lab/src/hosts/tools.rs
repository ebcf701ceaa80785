//! The operator's view of the cluster: `etcdctl`, `etcdutl`, and calls as root.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, bail, ensure};
use api::Status;
use api::pb::etcdserverpb as pb;
use client::Client;
use sim::cluster::SimRng;
use testkit::network::address;

use super::host::METRICS_PORT;
use super::log::host_of;
use super::pki::{APPLICATION, PASSWORD, Port, ROOT, ca_file, key_pair_file};
use super::profile::Profile;
use super::site::Site;
use crate::faults::schedule::HEALING_TIMEOUT;

/// Ends a command that waits for the operator, such as `etcdctl member replace`.
const COMMAND_TIMEOUT_SECONDS: &str = "60";

/// With the profile `healing`, the keys that no client changes. They outlast every repair and snapshot, and do not
/// compress.
pub(crate) const LASTING_KEYS: usize = 256;
const LASTING_VALUE_BYTES: usize = 32 << 10;

/// A member's `/metrics`, which is empty if it does not respond.
pub(crate) struct Metrics(String);

impl Metrics {
    /// The values of all series that begin with this name.
    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = f64> {
        let lines = self.0.lines().filter(move |line| line.starts_with(name));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok())
    }
}

/// Counts an error as success if it says that an earlier attempt, whose response was lost, has done the work.
pub(crate) fn unless_done(result: anyhow::Result<String>, phrases: &[&str]) -> anyhow::Result<String> {
    match result {
        Err(error) if phrases.iter().any(|phrase| error.to_string().contains(phrase)) => Ok(String::new()),
        other => other,
    }
}

impl Site {
    /// Runs `etcdctl` as root, with all members as endpoints. Returns its output.
    pub(crate) fn etcdctl(&self, arguments: &str) -> anyhow::Result<String> {
        self.etcdctl_at(self.roster(), arguments)
    }

    pub(crate) fn etcdctl_at(&self, hosts: impl IntoIterator<Item = u8>, arguments: &str) -> anyhow::Result<String> {
        run(self.etcdctl_command(hosts).args(arguments.split(' ')))
            .map_err(|error| anyhow!("etcdctl {arguments}: {error}"))
    }

    pub(crate) fn etcdctl_command(&self, hosts: impl IntoIterator<Item = u8>) -> Command {
        let endpoints: Vec<String> = hosts.into_iter().map(|host| self.profile().client_url(host)).collect();
        let mut command = self.tool("etcdctl");
        command.env("ETCDCTL_ENDPOINTS", endpoints.join(","));
        command.envs(
            self.credentials(ROOT)
                .into_iter()
                .map(|(name, value)| (format!("ETCDCTL_{name}"), value)),
        );
        command
    }

    /// What a client needs in this profile, by the names of `etcdctl`'s flags.
    pub(crate) fn credentials(&self, user: &str) -> Vec<(&'static str, String)> {
        let pki = self.dir.join("pki");
        let key_pair = key_pair_file(&pki, Port::Client, user).display().to_string();
        match self.profile() {
            Profile::Plain => Vec::new(),
            Profile::Passwords => vec![("USER", format!("{user}:{PASSWORD}"))],
            _ => vec![
                ("CACERT", ca_file(&pki, Port::Client).display().to_string()),
                ("CERT", key_pair.clone()),
                ("KEY", key_pair),
            ],
        }
    }

    pub(crate) fn etcdutl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        run(self.tool("etcdutl").args(arguments)).map_err(|error| anyhow!("etcdutl {}: {error}", arguments.join(" ")))
    }

    fn tool(&self, name: &str) -> Command {
        let mut command = Command::new("timeout");
        command.arg(COMMAND_TIMEOUT_SECONDS).arg(self.trial.paths.bin.join(name));
        command
    }

    /// Makes a call as root at one host.
    pub(crate) fn call<T>(&self, host: u8, call: impl AsyncFn(&Client) -> Result<T, Status>) -> anyhow::Result<T> {
        let result = self.block_on(call(self.control(host)));
        result.map_err(|status| anyhow!("m{host}: {}", status.message))
    }

    /// Tries the leader, and then each other member, until a call succeeds.
    pub(crate) fn call_any<T>(&self, call: impl AsyncFn(&Client) -> Result<T, Status>) -> anyhow::Result<T> {
        let mut result = Err(anyhow!("the cluster has no member"));
        for host in self.leader().into_iter().chain(self.roster()) {
            result = self.call(host, &call);
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// The revision of a linearizable read at one host, which a learner does not serve.
    pub(crate) fn revision_at(&self, host: u8) -> anyhow::Result<i64> {
        let request = pb::RangeRequest {
            key: "health".into(),
            ..Default::default()
        };
        let response = self.call(host, async |client| client.range(&request).await)?;
        Ok(response.header.context("a response without a header")?.revision)
    }

    /// The current members, each with its host.
    pub(crate) fn members(&self) -> anyhow::Result<Vec<(u8, pb::Member)>> {
        let request = pb::MemberListRequest { linearizable: true };
        let list = self.call_any(async |client| client.member_list(&request).await)?;
        let with_host = |member: pb::Member| {
            let host = member.peer_ur_ls.first().and_then(|url| host_of(url));
            Ok((host.context("a member has an unknown peer URL")?, member))
        };
        list.members.into_iter().map(with_host).collect()
    }

    pub(crate) fn member_at(&self, host: u8) -> anyhow::Result<Option<pb::Member>> {
        Ok(self.members()?.into_iter().find(|(at, _)| *at == host).map(|(_, member)| member))
    }

    pub(crate) fn metrics(&self, host: u8) -> Metrics {
        let endpoint = format!("{}:{METRICS_PORT}", address(host));
        // HTTP/1.1 would let etcd split the text into chunks.
        Metrics(testkit::requests::http(&endpoint, "GET /metrics HTTP/1.0").unwrap_or_default())
    }

    pub(crate) fn metric(&self, host: u8, name: &str) -> anyhow::Result<f64> {
        self.metrics(host)
            .values(name)
            .next()
            .with_context(|| format!("m{host} does not report {name}"))
    }

    pub(crate) fn start_members(&self) -> anyhow::Result<()> {
        self.set_deadline(HEALING_TIMEOUT);
        self.roster().into_iter().for_each(|host| self.host(host).is_enabled = true);
        self.await_leader()
    }

    /// Gives a new cluster the users and the keys of its profile.
    pub(crate) fn prepare_cluster(&self) -> anyhow::Result<()> {
        if !matches!(self.profile(), Profile::Passwords | Profile::Healing) {
            return Ok(());
        }
        let commands = [
            format!("user add {ROOT}:{PASSWORD}"),
            format!("user grant-role {ROOT} root"),
            String::from("role add everything"),
            // The key is the empty word between the two spaces.
            String::from("role grant-permission everything readwrite  --from-key"),
            format!("user add {APPLICATION}:{PASSWORD}"),
            format!("user grant-role {APPLICATION} everything"),
            String::from("auth enable"),
        ];
        for command in &commands {
            self.retry(command, || unless_done(self.etcdctl(command), &["already exists"]))?;
        }
        if self.profile() == Profile::Passwords {
            let log_in =
                |host| self.retry("a login", || self.call(host, async |client| client.login(ROOT, PASSWORD).await));
            return self.roster().into_iter().try_for_each(log_in);
        }
        let mut rng = SimRng::new(self.trial.seed);
        for number in 0..LASTING_KEYS {
            let put = pb::PutRequest {
                key: format!("lasting/{number}").into(),
                value: (0..LASTING_VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect(),
                ..Default::default()
            };
            self.retry("a put", || self.call_any(async |client| client.put(&put).await))?;
        }
        Ok(())
    }

    /// Succeeds if exactly the hosts of the roster are voters, and all serve reads. Returns the lowest and the highest
    /// of their revisions.
    pub(crate) fn settle(&self) -> anyhow::Result<(i64, i64)> {
        let members = self.members()?;
        let voters = members.iter().filter(|(_, member)| !member.is_learner).map(|(host, _)| *host);
        ensure!(
            members.len() == self.roster().len() && BTreeSet::from_iter(voters) == self.roster(),
            "the members are {members:?}"
        );
        let mut revisions = BTreeSet::new();
        for host in self.roster() {
            revisions.insert(self.revision_at(host)?);
        }
        Ok((*revisions.first().context("no member")?, *revisions.last().context("no member")?))
    }

    /// Waits until the cluster has settled, and the journal knows its current leader.
    pub(crate) fn await_leader(&self) -> anyhow::Result<()> {
        self.retry("the cluster to settle", || {
            self.settle()?;
            let leader = self.leader().context("no member has led")?;
            let status = self.call(leader, async |client| client.status(&pb::StatusRequest {}).await)?;
            ensure!(
                status.header.is_some_and(|header| header.member_id == status.leader),
                "m{leader} no longer leads"
            );
            Ok(())
        })
    }

    /// Waits until `etcdctl endpoint health` reports all members healthy.
    pub(crate) fn await_health(&self) -> anyhow::Result<()> {
        self.retry("all members to be healthy", || self.etcdctl("endpoint health").map(drop))
    }
}

fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        let lines: Vec<&str> = text.lines().collect();
        bail!("{}: {}", output.status, lines[lines.len().saturating_sub(6)..].join("; "));
    }
    Ok(text.into_owned())
}

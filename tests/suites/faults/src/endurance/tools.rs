//! The operator's view of the cluster: `etcdctl`, `etcdutl`, and calls as root.

use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, bail};
use api::Status;
use api::pb::etcdserverpb as pb;
use client::Client;

use super::host::client_url;
use super::log::host_of;
use super::pki::{Port, ROOT, ca_file, key_pair_file};
use super::site::Site;

/// Ends a command that waits for the operator, such as `etcdctl member replace`.
const COMMAND_TIMEOUT_SECONDS: &str = "60";

/// Counts an error as success if it says that an earlier attempt, whose response was lost, has done the work.
pub fn unless_done(result: anyhow::Result<String>, phrases: &[&str]) -> anyhow::Result<String> {
    match result {
        Err(error) if phrases.iter().any(|phrase| error.to_string().contains(phrase)) => Ok(String::new()),
        other => other,
    }
}

impl Site {
    /// Runs `etcdctl` as root, with all members as endpoints. Returns its output.
    pub fn etcdctl(&self, arguments: &str) -> anyhow::Result<String> {
        self.etcdctl_at(self.roster(), arguments)
    }

    pub fn etcdctl_at(&self, hosts: impl IntoIterator<Item = u8>, arguments: &str) -> anyhow::Result<String> {
        let endpoints: Vec<String> = hosts.into_iter().map(client_url).collect();
        let pki = self.dir.join("pki");
        let mut command = self.tool("etcdctl");
        command
            .env("ETCDCTL_ENDPOINTS", endpoints.join(","))
            .env("ETCDCTL_CACERT", ca_file(&pki, Port::Client))
            .env("ETCDCTL_CERT", key_pair_file(&pki, Port::Client, ROOT))
            .env("ETCDCTL_KEY", key_pair_file(&pki, Port::Client, ROOT));
        run(command.args(arguments.split(' '))).map_err(|error| anyhow!("etcdctl {arguments}: {error}"))
    }

    pub fn etcdutl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        run(self.tool("etcdutl").args(arguments)).map_err(|error| anyhow!("etcdutl {}: {error}", arguments.join(" ")))
    }

    fn tool(&self, name: &str) -> Command {
        let mut command = Command::new("timeout");
        command.arg(COMMAND_TIMEOUT_SECONDS).arg(self.options.bin.join(name));
        command
    }

    /// Makes a call as root at one host.
    pub fn call<T>(&self, host: u8, call: impl AsyncFn(&Client) -> Result<T, Status>) -> anyhow::Result<T> {
        let result = self.block_on(call(self.control(host)));
        result.map_err(|status| anyhow!("m{host}: {}", status.message))
    }

    /// Tries the leader, and then each other member, until a call succeeds.
    pub fn call_any<T>(&self, call: impl AsyncFn(&Client) -> Result<T, Status>) -> anyhow::Result<T> {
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
    pub fn revision_at(&self, host: u8) -> anyhow::Result<i64> {
        let request = pb::RangeRequest {
            key: "health".into(),
            ..Default::default()
        };
        let response = self.call(host, async |client| client.range(&request).await)?;
        Ok(response.header.context("a response without a header")?.revision)
    }

    /// The current members, each with its host.
    pub fn members(&self) -> anyhow::Result<Vec<(u8, pb::Member)>> {
        let request = pb::MemberListRequest { linearizable: true };
        let list = self.call_any(async |client| client.member_list(&request).await)?;
        let with_host = |member: pb::Member| {
            let host = member.peer_ur_ls.first().and_then(|url| host_of(url));
            Ok((host.context("a member has an unknown peer URL")?, member))
        };
        list.members.into_iter().map(with_host).collect()
    }

    pub fn member_at(&self, host: u8) -> anyhow::Result<Option<pb::Member>> {
        Ok(self.members()?.into_iter().find(|(at, _)| *at == host).map(|(_, member)| member))
    }

    /// Waits until `etcdctl endpoint health` reports all members healthy.
    pub fn await_health(&self) -> anyhow::Result<()> {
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

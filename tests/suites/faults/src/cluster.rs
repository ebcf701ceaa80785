//! The cluster under test: its leader, whether its members have caught up, and their hashes.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use api::pb::etcdserverpb as pb;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::member::{ClusterSpec, Member};
use crate::options::Options;
use testkit::certificates::TestCa;
use testkit::network::{Network, address};

pub struct Cluster {
    pub members: Vec<Member>,
    pub network: Network,
}

/// The status that one member reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct View {
    id: u64,
    leader: u64,
    term: u64,
    revision: i64,
}

impl Cluster {
    pub fn start(spec: &ClusterSpec, network: Network) -> anyhow::Result<Cluster> {
        let kinds = spec.options.members.iter();
        let members = (1..)
            .zip(kinds)
            .map(|(number, kind)| spec.member(number, *kind))
            .collect::<anyhow::Result<_>>()?;
        let mut cluster = Cluster { members, network };
        for member in &mut cluster.members {
            member.start();
        }
        Ok(cluster)
    }

    async fn views(&self) -> Vec<Option<View>> {
        let requests = self.members.iter().map(|member| {
            let control = member.control.clone();
            tokio::spawn(async move { control.status(&pb::StatusRequest {}).await })
        });
        let mut views = Vec::new();
        for response in requests.collect::<Vec<_>>() {
            let view = response.await.ok().and_then(Result::ok).and_then(|status| {
                let header = status.header?;
                Some(View {
                    id: header.member_id,
                    leader: status.leader,
                    term: status.raft_term,
                    revision: header.revision,
                })
            });
            views.push(view);
        }
        views
    }

    /// Waits until all members run, agree on a leader, and have applied `revision`. Returns the leader's index.
    pub async fn wait_until_settled(&mut self, revision: i64, timeout: Duration) -> anyhow::Result<usize> {
        let started = Instant::now();
        loop {
            for member in &mut self.members {
                if let Some(status) = member.try_wait() {
                    bail!("m{} exited unexpectedly with {status}\n{}", member.number, member.log_tail());
                }
            }
            let views = self.views().await;
            let known: Vec<View> = views.iter().flatten().copied().collect();
            let agree = known
                .windows(2)
                .all(|pair| (pair[0].leader, pair[0].term) == (pair[1].leader, pair[1].term));
            if known.len() == self.members.len()
                && agree
                && known.iter().all(|view| view.revision >= revision)
                && let Some(leader) = known.iter().position(|view| view.id == view.leader)
            {
                return Ok(leader);
            }
            if started.elapsed() > timeout {
                let logs: Vec<String> =
                    self.members.iter().map(|m| format!("m{}:\n{}", m.number, m.log_tail())).collect();
                bail!(
                    "the cluster has not settled after {timeout:?} (wanted revision {revision}): {views:?}\n{}",
                    logs.join("\n")
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Transfers leadership to the member with index `to` (from 0), and retries until all members agree that it leads.
    pub async fn move_leader(&mut self, from: usize, to: usize, timeout: Duration) -> anyhow::Result<usize> {
        let started = Instant::now();
        let mut leader = from;
        while leader != to {
            let target = self.views().await.get(to).copied().flatten().map(|view| view.id);
            let request = pb::MoveLeaderRequest {
                target_id: target.unwrap_or_default(),
            };
            let moved = self.members[leader].control.move_leader(&request).await;
            leader = self.wait_until_settled(0, timeout).await?;
            if started.elapsed() > timeout {
                bail!("m{} did not become leader within {timeout:?}: {moved:?}", to + 1);
            }
        }
        Ok(leader)
    }

    /// Returns each member's HashKV and compact revision at `revision`, which all must have applied.
    pub async fn hashes(&self, spec: &ClusterSpec<'_>, revision: i64) -> anyhow::Result<Vec<(u32, i64)>> {
        let mut hashes = Vec::new();
        let clients = spec.endpoints()?.clients(Duration::from_secs(60));
        for (member, client) in self.members.iter().zip(clients) {
            let response = client.hash_kv(&pb::HashKvRequest { revision }).await;
            let response = response
                .map_err(|status| anyhow::anyhow!("m{}: {}", member.number, status.message))
                .context("HashKV")?;
            hashes.push((response.hash, response.compact_revision));
        }
        Ok(hashes)
    }
}

/// With `--tls`, issues a certificate for each member and one for the clients.
pub fn certificates(options: &Options) -> Option<TestCa> {
    let make = || {
        let ca = TestCa::new();
        let issue = |name: &str, hosts: &[&str], serial| {
            ca.issue_with_usages(name, hosts, vec![ServerAuth, ClientAuth], serial);
        };
        for number in 1..=options.members.len() as u8 {
            issue(&format!("m{number}"), &[&address(number).to_string()], number.into());
        }
        issue("client", &[], 100);
        ca
    };
    options.is_tls.then(make)
}

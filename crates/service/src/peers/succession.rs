//! Drives `lifecycle::succession` in a running member: asks the voters that reject it whether they were recovered.

use std::sync::OnceLock;
use std::time::Duration;

use api::{ClusterId, MemberId};
use futures_util::stream::{FuturesUnordered, StreamExt};
use lifecycle::{Lineage, LineageFiles, Observer, Owner, Suspect, Verdict};
use telemetry::log::{self, error_field, field};

use super::removal::{PROBE_TIMEOUT, REMOVED};
use crate::node::Local;
use crate::peer_client::Peers;

/// A stalled disk must not keep an old member serving.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Succession {
    files: LineageFiles,
    /// `None` unless this member was recovered.
    pub lineage: Option<Lineage>,
    verdict: OnceLock<Verdict>,
}

impl Succession {
    /// Call it once the data directory is open.
    pub(crate) fn start(files: LineageFiles, cluster: ClusterId, member: MemberId) -> Succession {
        let lineage = files.lineage().unwrap_or_else(|error| {
            let advice = "the members of that cluster may serve beside this one: keep them down";
            log::warn(
                "cannot read from which cluster this member was recovered",
                &[error_field(&error), field("advice", advice)],
            );
            None
        });
        Succession {
            files,
            lineage: lineage.filter(|lineage| lineage.describes(cluster, member)),
            verdict: OnceLock::new(),
        }
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.verdict.get().cloned()
    }

    pub(crate) fn observer(&self, local: &Local) -> Observer<'_> {
        Observer {
            owner: Owner {
                member: local.member_id,
                cluster: local.cluster_id,
                birth: local.birth,
            },
            members: local.cluster.members(),
            lineage: self.lineage.as_ref(),
        }
    }

    /// The verdict from the first suspect that proves to be a successor.
    pub(crate) async fn find(&self, local: &Local, peers: &Peers, suspects: Vec<Suspect>) -> Option<Verdict> {
        let mut probes = FuturesUnordered::new();
        for suspect in suspects {
            probes.push(self.probe(local, peers, suspect));
        }
        loop {
            if let Some(verdict) = probes.next().await? {
                return Some(verdict);
            }
        }
    }

    async fn probe(&self, local: &Local, peers: &Peers, suspect: Suspect) -> Option<Verdict> {
        let status = peers.status(&suspect.address.1, PROBE_TIMEOUT).await.ok()?;
        self.observer(local).judge(&suspect, &status)
    }

    /// Logs and records why this member stops.
    pub(crate) async fn yield_to(&self, local: &Local, verdict: Verdict) {
        self.verdict.get_or_init(|| verdict.clone());
        log::error(
            REMOVED,
            &[
                field("local-member-id", local.member_id.to_string()),
                field("removed-by", verdict.to_string()),
                field(
                    "reason",
                    "that voter was recovered from this cluster, and serves without this member",
                ),
            ],
        );
        let files = self.files.clone();
        let recording = tokio::task::spawn_blocking(move || {
            if let Err(error) = files.record_verdict(&verdict) {
                let message = "failed to record that this member must stay down; disable its service";
                log::error(message, &[error_field(&error)]);
            }
        });
        let _ = tokio::time::timeout(RECORD_TIMEOUT, recording).await;
    }
}

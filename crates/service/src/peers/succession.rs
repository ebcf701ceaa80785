//! Drives `lifecycle::succession` in a running member: asks the voters that reject it whether they were recovered.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::{ClusterId, MemberId, Term};
use futures_util::stream::{FuturesUnordered, StreamExt};
use lifecycle::{Address, Lineage, LineageFiles, Observer, Suspect};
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
    /// The term in the WAL at startup, which the replicator may not have published yet.
    first_term: Term,
    is_superseded: AtomicBool,
}

impl Succession {
    /// Call it once the data directory is open.
    pub(crate) fn start(
        files: LineageFiles,
        cluster: ClusterId,
        member: MemberId,
        first_term: Term,
    ) -> io::Result<Succession> {
        files.mark_started()?;
        let lineage = files.lineage().unwrap_or_else(|error| {
            let advice = "the members of that cluster may serve beside this one: keep them down";
            log::warn(
                "cannot read from which cluster this member was recovered",
                &[error_field(&error), field("advice", advice)],
            );
            None
        });
        Ok(Succession {
            files,
            lineage: lineage.filter(|lineage| lineage.describes(cluster, member)),
            first_term,
            is_superseded: false.into(),
        })
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Relaxed)
    }

    pub(crate) fn observer(&self, local: &Local) -> Observer<'_> {
        Observer {
            cluster: local.cluster_id,
            member: local.member_id,
            members: local.cluster.members(),
            lineage: self.lineage.as_ref(),
        }
    }

    /// The address of the first suspect that proves to be a successor.
    pub(crate) async fn find(&self, local: &Local, peers: &Peers, suspects: Vec<Suspect>) -> Option<Address> {
        let mut probes = FuturesUnordered::new();
        for suspect in suspects {
            probes.push(self.probe(local, peers, suspect));
        }
        loop {
            if let Some(address) = probes.next().await? {
                return Some(address);
            }
        }
    }

    async fn probe(&self, local: &Local, peers: &Peers, suspect: Suspect) -> Option<Address> {
        let url = &suspect.address.1;
        let (status, lineage) = tokio::join!(peers.status(url, PROBE_TIMEOUT), peers.lineage(url, PROBE_TIMEOUT));
        let is_successor = self.observer(local).is_succeeded_by(&suspect, &status?, lineage.as_ref());
        is_successor.then_some(suspect.address)
    }

    /// Logs and records why this member stops.
    pub(crate) async fn yield_to(&self, local: &Local, successor: Address) {
        self.is_superseded.store(true, Ordering::Relaxed);
        log::error(
            REMOVED,
            &[
                field("local-member-id", local.member_id.to_string()),
                field("removed-by", format!("{} at {}", successor.0, successor.1)),
                field(
                    "reason",
                    "that voter was recovered from this cluster, and serves without this member",
                ),
                field("advice", self.files.advice()),
            ],
        );
        let (files, term) = (self.files.clone(), local.progress.term().max(self.first_term));
        let recording = tokio::task::spawn_blocking(move || {
            if let Err(error) = files.record_superseded(&successor, term) {
                let message = "failed to record that this member must stay down; disable its service";
                log::error(message, &[error_field(&error)]);
            }
        });
        let _ = tokio::time::timeout(RECORD_TIMEOUT, recording).await;
    }
}

//! Automatic compaction: drives `member::maintenance::compaction`. The leader proposes ordinary Compact requests.

use std::sync::Arc;
use std::time::Instant;

use api::pb::etcdserverpb::CompactionRequest;
use api::{Error, Status};
use config::Retention;
use member::{AutoCompactor, Body, CompactionMode, REVISION_INTERVAL};
use prost::Message;
use telemetry::log::{self, Field, error_field, field};

use crate::node::{Local, Proposer};

pub(crate) async fn run(local: Arc<Local>, proposer: Arc<Proposer>, retention: Retention) {
    let interval = REVISION_INTERVAL;
    let (mode, name, setting) = match retention {
        Retention::All => return,
        Retention::Time(period) => (CompactionMode::Periodic(period), "periodic", field("compact-period", period)),
        Retention::Revisions(keep) => (
            CompactionMode::Revision { keep, interval },
            "revision",
            field("revision-compaction-retention", keep),
        ),
    };
    let mut compactor = AutoCompactor::new(mode, local.now(), local.store.revision());
    loop {
        tokio::time::sleep(compactor.interval()).await;
        if let Some(revision) = compactor.step(local.now(), local.store.revision(), local.leads())
            && compact(&proposer, revision, name, &[field("revision", revision), setting.clone()]).await
        {
            compactor.compacted(local.now(), revision);
        }
    }
}

/// Proposes a compaction. Returns whether the history is now compacted to at least `revision`.
async fn compact(proposer: &Proposer, revision: i64, mode: &str, fields: &[Field<'_>]) -> bool {
    log::info(&format!("starting auto {mode} compaction"), fields);
    let request = CompactionRequest { revision, physical: false };
    let started = Instant::now();
    let result = proposer.propose(Body::Compaction, &request.encode_to_vec()).await;
    let mut fields = fields.to_vec();
    fields.push(field("took", started.elapsed()));
    match result {
        // `Compacted` counts as a success: a client has already compacted further.
        Err(status) if status != Status::from(Error::Compacted) => {
            fields.push(error_field(&status.message));
            log::warn(&format!("failed auto {mode} compaction"), &fields);
            false
        }
        _ => {
            log::info(&format!("completed auto {mode} compaction"), &fields);
            true
        }
    }
}

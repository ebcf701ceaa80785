//! Provides the member's state to the health, version and debug endpoints.

use std::sync::Arc;

use api::pb::etcdserverpb::{AlarmType, RangeRequest};
use api::{MemberId, Status};
use bytes::Bytes;
use gateway::{Alarm, BoxFuture, Metadata, StatusSource, Versions};
use lifecycle::Health;
use member::Cause;
use tokio::sync::oneshot;

use crate::node::{Node, unfit_error};
use crate::queues::RaftCommand;

/// Implements the gateway's `Pages` on a running [`Node`].
pub(crate) struct MemberEndpoints {
    node: Arc<Node>,
}

impl MemberEndpoints {
    pub(crate) fn new(node: Arc<Node>) -> MemberEndpoints {
        MemberEndpoints { node }
    }

    /// kubeadm's startup probe is `/readyz`, and the kubelet kills a member that never passes it, although that member
    /// votes. So a quarantine in which every read is verified counts only once the probe has had its turns.
    fn unhealthy_cause(node: &Node) -> Option<Cause> {
        let is_starting = node.condition.state().health == Health::Quarantined && node.condition.has_just_started();
        if is_starting { None } else { node.redirects.unhealthy_cause() }
    }
}

impl StatusSource for MemberEndpoints {
    fn command_line(&self) -> Vec<String> {
        config::shown_arguments(config::arguments().into_iter())
    }

    fn diagnostics(&self, caller: Metadata) -> BoxFuture<Result<Vec<u8>, String>> {
        let node = self.node.clone();
        Box::pin(async move {
            let permitted = crate::node::require_root_for_page(&node, caller).await;
            permitted
                .map_err(|error| format!("with authentication on, this needs the root role: {}", error.message))?;
            let mut report = node.diagnostics.report();
            recorder::redact(&mut report);
            Ok(serde_json::to_vec(&report).expect("a report has only strings and integers"))
        })
    }

    fn versions(&self) -> Versions {
        let storage = self.node.storage_version();
        Versions {
            cluster: self.node.cluster.version().map(|version| version.to_string()),
            storage: (!storage.is_empty()).then_some(storage),
        }
    }

    fn has_leader(&self) -> bool {
        self.node.progress.expects_leader()
    }

    fn is_learner(&self) -> bool {
        self.node.cluster.is_local_learner()
    }

    fn unfitness(&self) -> Option<String> {
        let cause = MemberEndpoints::unhealthy_cause(&self.node)?;
        Some(format!("{}: {}", cause.name(), cause.description()))
    }

    fn auth_enabled(&self) -> bool {
        self.node.auth.is_enabled()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.node
            .alarms
            .list(AlarmType::None)
            .into_iter()
            .map(|alarm| Alarm {
                member: MemberId(alarm.member_id),
                kind: alarm.alarm,
            })
            .collect()
    }

    fn read(&self, serializable: bool) -> BoxFuture<Result<(), String>> {
        let node = self.node.clone();
        Box::pin(async move {
            if !serializable {
                if let Some(age) = node.commits.stalled_for() {
                    return Err(format!(
                        "database disk is stalled: a write has been pending for {} s",
                        age.as_secs()
                    ));
                }
                if let Some(cause) = MemberEndpoints::unhealthy_cause(&node) {
                    return Err(unfit_error(cause).message.into_owned());
                }
                let reason = |status: Status| status.message.into_owned();
                crate::node::probe_wal(&node.log, node.limits.request_timeout)
                    .await
                    .map_err(reason)?;
                node.reads.read_index().await.map_err(reason)?;
            }
            let request = RangeRequest {
                key: Bytes::from_static(b"health"),
                limit: 1,
                ..RangeRequest::default()
            };
            let store = node.store.clone();
            let read = move || store.range(&request).map(drop).map_err(|error| error.to_string());
            node.pools
                .read_short(crate::queues::Client::Itself, read)
                .await
                .map_err(|status| status.message.into_owned())?
        })
    }

    fn raft_status(&self) -> BoxFuture<String> {
        let (sender, receiver) = oneshot::channel();
        self.node.raft.send(RaftCommand::StatusJson(sender));
        // The member is stopping.
        Box::pin(async move { receiver.await.unwrap_or_else(|_| "null".to_owned()) })
    }
}

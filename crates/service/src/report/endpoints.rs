//! Provides the member's state to the health, version and debug endpoints.

use std::sync::Arc;

use api::pb::etcdserverpb::{AlarmType, RangeRequest};
use api::{MemberId, Status};
use bytes::Bytes;
use gateway::{Alarm, BoxFuture, StatusSource, Versions};
use member::fitness::Verdict;

use crate::node::{Node, storage_version, unfit_error};

/// Implements the gateway's `Pages` on a running [`Node`].
pub struct MemberEndpoints {
    node: Arc<Node>,
}

impl MemberEndpoints {
    pub fn new(node: Arc<Node>) -> MemberEndpoints {
        MemberEndpoints { node }
    }
}

impl StatusSource for MemberEndpoints {
    fn command_line(&self) -> Vec<String> {
        config::shown_arguments(config::arguments().into_iter())
    }

    fn diagnostics(&self) -> Option<Vec<u8>> {
        let mut report = self.node.report();
        recorder::redact(&mut report);
        Some(serde_json::to_vec(&report).expect("a report has only strings and integers"))
    }

    fn versions(&self) -> Versions {
        let storage = storage_version(&self.node);
        Versions {
            cluster: self.node.cluster().version().map(|version| version.to_string()),
            storage: (!storage.is_empty()).then_some(storage),
        }
    }

    fn has_leader(&self) -> bool {
        self.node.progress().expects_leader()
    }

    fn is_learner(&self) -> bool {
        self.node.cluster().is_local_learner()
    }

    fn unfitness(&self) -> Option<String> {
        let cause = self.node.health_verdict().cause()?;
        Some(format!("{}: {}", cause.name(), cause.description()))
    }

    fn auth_enabled(&self) -> bool {
        self.node.auth().is_enabled()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.node
            .alarms()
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
                if let Some(age) = node.committer().stalled_for() {
                    return Err(format!(
                        "database disk is stalled: a write has been pending for {} s",
                        age.as_secs()
                    ));
                }
                if let Verdict::Stalled(cause) = node.health_verdict() {
                    return Err(unfit_error(cause).message.into_owned());
                }
                let reason = |status: Status| status.message.into_owned();
                node.probe_wal().await.map_err(reason)?;
                node.read_index().await.map_err(reason)?;
            }
            let request = RangeRequest {
                key: Bytes::from_static(b"health"),
                limit: 1,
                ..RangeRequest::default()
            };
            node.store().range(&request).map(drop).map_err(|error| error.to_string())
        })
    }

    fn raft_status(&self) -> String {
        let progress = self.node.progress();
        let state = if progress.leader() == self.node.member_id().0 {
            "StateLeader"
        } else {
            "StateFollower"
        };
        format!(
            r#"{{"id":"{}","term":{},"vote":"{}","commit":{},"lead":"{:x}","raftState":"{state}","applied":{},"progress":{{}},"leadtransferee":"0"}}"#,
            self.node.member_id(),
            progress.term().0,
            self.node.member_id(),
            progress.committed().0,
            progress.leader(),
            progress.applied().0,
        )
    }
}

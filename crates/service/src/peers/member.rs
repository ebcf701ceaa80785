//! Implements the peer endpoints' view of the member on a running [`Node`].

use std::sync::Arc;
use std::time::Instant;

use api::pb::etcdserverpb as pb;
use api::{ClusterId, Error, LeaseId, MemberId, Status};
use bytes::Bytes;
use gateway::{BoxFuture, Metadata, StatusSource, Versions};
use lifecycle::reported_members;
use member::{LeaseError, Member, Witness};
use telemetry::log::{self, error_field, field};

use super::endpoints::PeerMember;
use crate::auth::Caller;
use crate::node::Node;
use crate::peer_client::{Promotion, RemoteHash, RemoteHeader};
use crate::queues::Client;
use crate::report::MemberEndpoints;

/// The peer port's view of a node.
pub(crate) struct NodeMember {
    node: Arc<Node>,
    endpoints: MemberEndpoints,
}

impl NodeMember {
    pub(crate) fn new(node: Arc<Node>) -> NodeMember {
        NodeMember {
            endpoints: MemberEndpoints::new(node.clone()),
            node,
        }
    }
}

impl PeerMember for NodeMember {
    fn cluster_id(&self) -> ClusterId {
        self.node.cluster_id
    }

    fn members(&self) -> Vec<Member> {
        reported_members(&self.node.cluster, &self.node.progress)
    }

    fn offered_version(&self) -> String {
        self.node.cluster.offered_version().to_string()
    }

    fn versions(&self) -> Versions {
        self.endpoints.versions()
    }

    fn promote(&self, id: MemberId, token: Option<Bytes>) -> BoxFuture<Promotion> {
        let node = self.node.clone();
        let mut metadata = Metadata::default();
        if let Some(token) = token {
            metadata.push("token", token);
        }
        let caller = Caller::Gateway(metadata);
        Box::pin(async move {
            // The forwarding member has checked this too, but any client of the peer port can send this request.
            let promoted = match node.callers.require_root(&caller).await {
                Ok(()) => node.membership.promote(id, &caller, Instant::now()).await,
                Err(denied) => Err(denied),
            };
            match promoted {
                Ok(members) => Promotion::Done(members),
                Err(status) if is_error(&status, Error::MemberNotFound) => Promotion::NotFound,
                Err(status) if is_error(&status, Error::LearnerNotReady) => Promotion::NotReady,
                Err(status) if is_error(&status, Error::MemberNotLearner) => Promotion::NotLearner,
                Err(status) => {
                    let fields = [field("member-id", id.to_string()), error_field(&status.message)];
                    log::warn("failed to promote a member", &fields);
                    Promotion::Failed(status.message.into_owned())
                }
            }
        })
    }

    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, String>> {
        let node = self.node.clone();
        Box::pin(async move {
            node.reads.read_index().await.map_err(|status| status.message.into_owned())?;
            Ok(node.cluster.downgrade().enabled)
        })
    }

    fn catch_up(&self) -> BoxFuture<bool> {
        let node = self.node.clone();
        Box::pin(async move { node.leases.catch_up().await })
    }

    fn catch_up_on(&self, leases: Vec<LeaseId>) -> BoxFuture<bool> {
        let node = self.node.clone();
        Box::pin(async move { node.leases.catch_up_on(leases).await })
    }

    fn catch_up_with(&self, witness: Witness) -> BoxFuture<bool> {
        let node = self.node.clone();
        Box::pin(async move { node.leases.catch_up_with(witness).await })
    }

    fn record_failed_start(&self, name: &str, peer_urls: &[String], reason: &str) -> bool {
        // A member that has never started has no name yet.
        let is_sender = |member: &&Member| {
            (member.name.is_empty() || member.name == name)
                && member.peer_urls.iter().any(|url| peer_urls.contains(url))
        };
        let members = self.members();
        let sender = members.iter().find(is_sender);
        let record = |member: &Member| self.node.recorder.events.add_failed_start(self.node.now(), member.id(), reason);
        sender.map(record).is_some()
    }

    fn is_shadow(&self) -> bool {
        self.node.cluster.is_shadow()
    }

    fn max_learners(&self) -> usize {
        self.node.membership.max_learners()
    }

    fn renew(&self, id: LeaseId) -> BoxFuture<Result<i64, LeaseError>> {
        let node = self.node.clone();
        Box::pin(async move { node.leases.renew_here(id).await })
    }

    fn renew_at_once(&self, id: LeaseId) -> Option<i64> {
        self.node.leases.renew_at_once(id)
    }

    fn time_to_live(&self, id: LeaseId, keys: bool) -> Result<pb::LeaseTimeToLiveResponse, LeaseError> {
        self.node.leases.time_to_live_here(id, keys)
    }

    fn hash_kv(&self, revision: i64) -> BoxFuture<Result<RemoteHash, String>> {
        let node = self.node.clone();
        Box::pin(async move {
            let task_node = node.clone();
            let scan = move || {
                let node = task_node;
                let hash = node.store.hash_kv(revision).map_err(|error| error.to_string())?;
                Ok(RemoteHash {
                    header: RemoteHeader {
                        revision: node.store.revision(),
                    },
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    hash_revision: hash.revision,
                })
            };
            let scanned = node.pools.scans.run(Client::Itself, scan).await;
            scanned.map_err(|status| status.message.into_owned())?
        })
    }
}

fn is_error(status: &Status, error: Error) -> bool {
    *status == Status::from(error)
}

//! With `--auto-join`, a learner asks the leader to promote it once it has kept up for a while.

use std::sync::Arc;
use std::time::Duration;

use member::fitness::Verdict;
use member::join::STABLE_FOR;
use telemetry::log::{self, field};

use crate::node::Node;
use crate::peer_client::healing::{MemberRequest, PROMOTE_PATH};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn request_when_stable(node: Arc<Node>) {
    let (mut unstable_at, mut logged) = (node.now(), None);
    while node.cluster().member(node.member_id()).is_none_or(|local| local.is_learner) {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (progress, now) = (node.progress(), node.now());
        let is_current = progress.current_at().is_some_and(|at| now < at + 2 * node.limits().election);
        let leader = node.cluster().member(api::MemberId(progress.leader()));
        let Some(leader) = leader.filter(|_| is_current && progress.verdict() == Verdict::Fit) else {
            unstable_at = now;
            continue;
        };
        let request = MemberRequest {
            member: node.member_id().0,
            ..MemberRequest::default()
        };
        for url in leader.peer_urls.iter().filter(|_| now >= unstable_at + STABLE_FOR) {
            let (to, timeout) = ((node.cluster_id(), PROMOTE_PATH), node.limits().request_timeout);
            match node.peers().post_healing(url, to, &request, timeout).await {
                Ok(_) => return,
                Err(error) if logged.as_ref() == Some(&error) => {}
                Err(error) => log::warn("waiting to be promoted", &[field("reason", logged.insert(error).to_string())]),
            }
        }
    }
}

//! `member prune`: shrinks a cluster for a tool that knows the members' URLs, but not their IDs, and may run twice.

use std::time::{Duration, Instant};

use api::Error;
use api::pb::etcdserverpb::{Member, MemberListRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest};
use compat::strconv::{printable, quote};
use etcdutl::Ticker;

use super::{RETRY_INTERVAL, is_transient, report_removal};
use crate::cluster::find_member;
use crate::exit::{ERROR, Exit};
use crate::settings::Session;
use crate::{Context, Run};

/// For each member. Members reject changes until they have been connected to each other for five seconds.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const MEMBER_PRUNE: Run = |context| Box::pin(member_prune(context));

async fn member_prune(mut context: Context) -> Result<(), Exit> {
    if context.arguments.is_empty() {
        return Err(Exit::arguments("give the peer URL, name or ID of each member to remove"));
    }
    let words: Vec<String> = (0..context.arguments.len()).map(|at| context.text(at)).collect::<Result<_, _>>()?;
    if let Some(other) = words.iter().find(|word| word.contains(':') && !word.contains("://")) {
        return Err(Exit::arguments(format!("{} is not a peer URL", quote(other))));
    }
    let (mut urls, names): (Vec<_>, Vec<_>) = words.into_iter().partition(|word| word.contains("://"));
    let min_voters = context.flags.uint("min-voters");
    let session = context.connect().await?;
    session.printer().is_json()?;
    let skip = |word: &str, kind: &str| {
        let text = format!("Skipped {}: no member has that {kind}.", printable(word));
        session
            .printer()
            .line(&serde_json::json!({"step": "skipped", "member": word}), &text);
    };
    for name in names {
        let list = session
            .timed_client()
            .member_list(&MemberListRequest { linearizable: true })
            .await?;
        match find_member(list.members.iter(), &name).map_err(Exit::arguments)? {
            Some(member) => urls.extend(member.peer_ur_ls.clone()),
            None => skip(&name, "name or ID"),
        }
    }
    let _ticker = Ticker::new("removing members");
    let removed = prune(&session, &urls, min_voters).await?;
    urls.iter()
        .filter(|url| !removed.contains(url))
        .for_each(|url| skip(url, "peer URL"));
    Ok(())
}

/// Removes the members that have one of `urls`, and returns their peer URLs.
///
/// # Errors
/// Fewer than `min_voters` would remain, one of them is unhealthy, or the cluster keeps refusing.
pub(crate) async fn prune(session: &Session, urls: &[String], min_voters: u64) -> Result<Vec<String>, Exit> {
    let (mut deadline, mut removed) = (Instant::now() + TIMEOUT, Vec::new());
    loop {
        match remove_one(session, urls, min_voters).await? {
            Step::Done => break,
            Step::Removed { peer_urls, is_last } => {
                removed.extend(peer_urls);
                // The endpoint may have been that member.
                if is_last {
                    break;
                }
                deadline = Instant::now() + TIMEOUT;
            }
            Step::Failed(error) if is_transient(&error) && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Step::Failed(error) => return Err(error.into()),
        }
    }
    Ok(removed)
}

enum Step {
    Done,
    Removed { peer_urls: Vec<String>, is_last: bool },
    Failed(api::Status),
}

async fn remove_one(session: &Session, urls: &[String], min_voters: u64) -> Result<Step, Exit> {
    let client = session.timed_client().unobserved();
    let members = match client.member_list(&MemberListRequest { linearizable: true }).await {
        Ok(response) => response.members,
        Err(error) => return Ok(Step::Failed(error)),
    };
    let is_named = |member: &Member| member.peer_ur_ls.iter().any(|url| urls.contains(url));
    let (leaving, staying): (Vec<Member>, Vec<Member>) = members.into_iter().partition(is_named);
    let Some(mut member) = leaving.first() else { return Ok(Step::Done) };
    // A voter that is down goes first, because the quorum may depend on the others until then.
    for voter in leaving.iter().filter(|member| !member.is_learner) {
        if !is_healthy(session, voter).await {
            member = voter;
            break;
        }
    }
    let mut healthy = Vec::new();
    for voter in staying.iter().filter(|member| !member.is_learner) {
        if is_healthy(session, voter).await {
            healthy.push(voter.id);
        }
    }
    // Each single removal could be allowed, and the last one still leave no margin or no quorum.
    let voters = staying.iter().filter(|member| !member.is_learner).count();
    if voters == 0 {
        return Err(Exit::new(ERROR, "no voter would remain"));
    }
    if (voters as u64) < min_voters {
        let text =
            format!("--min-voters is {min_voters}, but only {voters} would remain; wait until learners are promoted");
        return Err(Exit::new(ERROR, text));
    }
    if healthy.len() < voters {
        let text = format!("only {} of the {voters} voters that would remain are healthy", healthy.len());
        return Err(Exit::new(ERROR, text));
    }
    // Of two voters, a leader that removes itself can leave the other without a quorum.
    let leads = client.status(&StatusRequest {}).await.map(|status| status.leader == member.id);
    let result = async {
        if leads? {
            let request = MoveLeaderRequest { target_id: healthy[0] };
            let leader = member.client_ur_ls.iter().find_map(|url| session.client_for(url).ok());
            let moved = leader.ok_or(Error::NoLeader)?.unobserved().move_leader(&request).await;
            moved.map_err(|error| {
                if error.is(Error::NotLeader) {
                    Error::LeaderChanged.into()
                } else {
                    error
                }
            })?;
        }
        client.member_remove(&MemberRemoveRequest { id: member.id }).await
    };
    match result.await {
        Err(error) if !error.is(Error::MemberNotFound) => return Ok(Step::Failed(error)),
        _ => report_removal(session, member),
    }
    Ok(Step::Removed {
        peer_urls: member.peer_ur_ls.clone(),
        is_last: leaving.len() == 1,
    })
}

async fn is_healthy(session: &Session, member: &Member) -> bool {
    for client in member.client_ur_ls.iter().filter_map(|url| session.client_for(url).ok()) {
        let listed = client.unobserved().member_list(&MemberListRequest { linearizable: true }).await;
        if listed.is_ok_and(|list| list.header.is_some_and(|header| header.member_id == member.id)) {
            return true;
        }
    }
    false
}

//! The commands `member`, `move-leader` and `downgrade`.

use std::io::{self, IsTerminal};

use api::Status;
use api::pb::etcdserverpb::downgrade_request::DowngradeAction;
use api::pb::etcdserverpb::*;
use client::Client;
use compat::strconv::{parse_uint, quote};
use compat::url;

use crate::exit::{ERROR, Exit};
use crate::print::{self, Format, member_id};
use crate::settings::Session;
use crate::{Context, Run, kv};

const NO_ID: &str = "member ID is not provided";

pub(crate) const MEMBER_LIST: Run = |context| Box::pin(member_list(context));

async fn member_list(mut context: Context) -> Result<(), Exit> {
    let linearizable = !kv::serializable(context.flags.text("consistency"))?;
    let session = context.connect().await?;
    let response = session.timed_client().member_list(&MemberListRequest { linearizable }).await?;
    session.printer().members(&response)
}

/// Validates `--peer-urls` locally, before any request is sent.
pub(crate) fn peer_urls(context: &Context) -> Result<Vec<String>, Exit> {
    let text = context.flags.text("peer-urls");
    if text.is_empty() {
        return Err(Exit::arguments("member peer urls not provided"));
    }
    url::parse_list(text).map_err(|error| Exit::new(ERROR, error.to_string()))?;
    Ok(text.split(',').map(str::to_owned).collect())
}

pub(crate) fn has_id(member: &Member, text: &str) -> bool {
    parse_uint(text, 16, 64).is_ok_and(|id| id == member.id)
}

/// The member with this ID, or else with this name.
pub(crate) fn find_member<'m>(
    members: impl Iterator<Item = &'m Member> + Clone,
    text: &str,
) -> Result<Option<&'m Member>, String> {
    let with_id = members.clone().find(|member| has_id(member, text));
    // A member that has never started has an empty name.
    let named = Vec::from_iter(members.filter(|member| !text.is_empty() && member.name == text));
    if with_id.is_none() && named.len() > 1 {
        return Err(format!("several members are called {}: give the ID", quote(text)));
    }
    Ok(with_id.or(named.first().copied()))
}

/// The ID of the member that the argument names. `bad` words the error for a text that is neither a name nor an ID.
async fn resolve(session: &Session, text: &str, bad: fn(String) -> String) -> Result<u64, Exit> {
    let parsed = parse_uint(text, 16, 64).map_err(|error| Exit::arguments(bad(error.to_string())));
    // A name such as `e1` is hexadecimal too, but shorter than nearly every ID.
    if parsed.is_ok() && text.len() > 12 {
        return parsed;
    }
    match session.timed_client().unobserved().member_list(&MemberListRequest::default()).await {
        Ok(list) => find_member(list.members.iter(), text)
            .map_err(Exit::arguments)?
            .map_or(parsed, |member| Ok(member.id)),
        Err(error) => parsed.map_err(|_| error.into()),
    }
}

async fn connect_with_id(context: &mut Context) -> Result<(Session, u64), Exit> {
    let (text, session) = (context.text(0)?, context.connect().await?);
    let id = resolve(&session, &text, |error| format!("bad member ID arg ({error}), expecting ID in Hex")).await?;
    Ok((session, id))
}

pub(crate) const MEMBER_ADD: Run = |context| Box::pin(member_add(context));

/// Whether `id` is a voter without which the others cannot form a quorum. Members that never started have no name, and
/// are not counted.
fn quorum_needs(members: &[Member], id: u64) -> bool {
    let voters = || members.iter().filter(|member| !member.is_learner);
    let others = voters().filter(|member| member.id != id && !member.name.is_empty()).count();
    voters().any(|member| member.id == id) && others < voters().count() / 2 + 1
}

async fn member_add(mut context: Context) -> Result<(), Exit> {
    match context.arguments.len() {
        0 => return Err(Exit::arguments("member name not provided")),
        1 => {}
        _ => {
            let second = context.text(1)?;
            return Err(Exit::arguments(match second.contains("://") {
                true => format!("too many arguments, did you mean --peer-urls={second}"),
                false => "too many arguments".to_owned(),
            }));
        }
    }
    let name = context.text(0)?;
    let request = MemberAddRequest {
        peer_ur_ls: peer_urls(&context)?,
        is_learner: context.flags.flag("learner"),
    };
    let session = context.connect().await?;
    let response = session.timed_client().member_add(&request).await?;
    let new = response.member.clone().unwrap_or_default();
    let role = if request.is_learner { "as learner to" } else { "to" };
    print_member_change(&session, &response, new.id, &format!("added {role}"))?;
    if quorum_needs(&response.members, new.id) && io::stderr().is_terminal() {
        print::to_stderr(&format!(
            "The cluster has no quorum without {name}: writes are blocked until it starts. Next time, add it with \
             --learner and promote it once it has caught up.\n"
        ));
    }
    if session.printer().format != Format::Simple {
        return Ok(());
    }
    print::out((assignments(&startup_settings(&new, &name, &response.members)) + "\n").as_bytes());
    Ok(())
}

/// The environment variables with which to start the new member under this name.
pub(crate) fn startup_settings(new: &Member, name: &str, members: &[Member]) -> [(&'static str, String); 4] {
    let urls = members.iter().flat_map(|member| {
        let name = if member.id == new.id { name } else { &*member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    [
        ("ETCD_NAME", name.to_owned()),
        ("ETCD_INITIAL_CLUSTER", urls.collect::<Vec<_>>().join(",")),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", new.peer_ur_ls.join(",")),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
    ]
}

/// Each line begins with a newline.
pub(crate) fn assignments(settings: &[(&str, String)]) -> String {
    String::from_iter(settings.iter().map(|(name, value)| format!("\n{name}=\"{value}\"")))
}

/// Prints a line such as `Member ID removed from cluster ID`.
fn print_member_change(session: &Session, response: &impl print::Printable, id: u64, verb: &str) -> Result<(), Exit> {
    let cluster = response.header().map_or(0, |header| header.cluster_id);
    session.printer().response(response, |out| {
        out.extend_from_slice(format!("Member {id:>16x} {verb} cluster {cluster:>16x}\n").as_bytes());
    })
}

pub(crate) const MEMBER_REMOVE: Run = |context| Box::pin(member_remove(context));

async fn member_remove(mut context: Context) -> Result<(), Exit> {
    context.expect(1, NO_ID)?;
    let (session, id) = connect_with_id(&mut context).await?;
    let response = session.timed_client().member_remove(&MemberRemoveRequest { id }).await?;
    print_member_change(&session, &response, id, "removed from")
}

pub(crate) const MEMBER_UPDATE: Run = |context| Box::pin(member_update(context));

async fn member_update(mut context: Context) -> Result<(), Exit> {
    context.expect(1, NO_ID)?;
    let peer_ur_ls = peer_urls(&context)?;
    let (session, id) = connect_with_id(&mut context).await?;
    let request = MemberUpdateRequest { id, peer_ur_ls };
    let response = session.timed_client().member_update(&request).await?;
    print_member_change(&session, &response, id, "updated in")
}

pub(crate) const MEMBER_PROMOTE: Run = |context| Box::pin(member_promote(context));

async fn member_promote(mut context: Context) -> Result<(), Exit> {
    context.expect(1, NO_ID)?;
    let (session, id) = connect_with_id(&mut context).await?;
    let response = promote_at_any_endpoint(&session.timed_client(), id).await?;
    print_member_change(&session, &response, id, "promoted in")
}

/// A follower cannot forward a client certificate to the leader, so it refuses a caller that has no other credentials.
/// Another endpoint may be the leader.
pub(crate) async fn promote_at_any_endpoint(client: &Client, id: u64) -> Result<MemberPromoteResponse, Status> {
    let mut endpoints_left = client.options().endpoints.len();
    loop {
        match client.member_promote(&MemberPromoteRequest { id }).await {
            Err(error) if endpoints_left > 1 && error.message.contains(api::ASK_THE_LEADER) => {
                endpoints_left -= 1;
                client.switch_endpoint();
            }
            result => return result,
        }
    }
}

pub(crate) const MOVE_LEADER: Run = |context| Box::pin(move_leader(context));

async fn move_leader(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "move-leader command needs 1 argument")?;
    let (text, session) = (context.text(0)?, context.connect().await?);
    let target_id = resolve(&session, &text, std::convert::identity).await?;
    let endpoints = &session.settings.endpoints;
    let mut leader = None;
    for endpoint in endpoints {
        let client = session.client_for(endpoint)?;
        let status = client.status(&StatusRequest {}).await?;
        if status.header.as_ref().is_some_and(|header| header.member_id == status.leader) {
            leader = Some((client, status.leader));
            break;
        }
    }
    let Some((client, old)) = leader else {
        return Err(Exit::arguments(format!("no leader endpoint given at [{}]", endpoints.join(" "))));
    };
    let response = client.move_leader(&MoveLeaderRequest { target_id }).await?;
    session.printer().response(&response, |out| {
        let (old, new) = (member_id(old), member_id(target_id));
        out.extend_from_slice(format!("Leadership transferred from {old} to {new}\n").as_bytes());
    })
}

pub(crate) const DOWNGRADE_VALIDATE: Run = |context| Box::pin(downgrade(context, DowngradeAction::Validate));
pub(crate) const DOWNGRADE_ENABLE: Run = |context| Box::pin(downgrade(context, DowngradeAction::Enable));
pub(crate) const DOWNGRADE_CANCEL: Run = |context| Box::pin(downgrade(context, DowngradeAction::Cancel));

async fn downgrade(mut context: Context, action: DowngradeAction) -> Result<(), Exit> {
    let version = match (action, context.arguments.len()) {
        (DowngradeAction::Cancel, _) => String::new(),
        (_, 0) => return Err(Exit::arguments("TARGET_VERSION not provided")),
        (_, 1) => context.text(0)?,
        _ => return Err(Exit::arguments("too many arguments")),
    };
    let session = context.connect().await?;
    let request = DowngradeRequest {
        action: action.into(),
        version,
    };
    let response = session.timed_client().downgrade(&request).await?;
    let verb = action.as_str_name().to_lowercase();
    session.printer().response(&response, |out| {
        out.extend_from_slice(format!("Downgrade {verb} success, cluster version {}\n", response.version).as_bytes());
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, is_learner: bool) -> Member {
        Member {
            id,
            name: name.to_owned(),
            is_learner,
            ..Member::default()
        }
    }

    #[test]
    fn an_id_goes_before_a_name_and_a_name_must_be_unique() {
        let members =
            [(0xa, "b"), (0xb, "e1"), (1, "twin"), (2, "twin"), (3, "")].map(|(id, name)| member(id, name, false));
        let id = |text| find_member(members.iter(), text).ok().map(|found| found.map(|member| member.id));
        assert_eq!(
            ["b", "e1", "twin", ""].map(id),
            [Some(Some(0xb)), Some(Some(0xb)), None, Some(None)]
        );
    }

    #[test]
    fn quorum_needs_a_second_voter_but_not_a_fourth() {
        let mut members = vec![member(1, "a", false), member(9, "", false)];
        assert!(quorum_needs(&members, 9));
        members[1].is_learner = true;
        assert!(!quorum_needs(&members, 9));
        members = vec![
            member(1, "a", false),
            member(2, "b", false),
            member(3, "c", false),
            member(9, "", false),
        ];
        assert!(!quorum_needs(&members, 9));
        // An earlier new member never started.
        members[2].name.clear();
        assert!(quorum_needs(&members, 9));
    }
}

//! `member replace`: replaces a member with a new one, in steps that each leave the cluster working.
//!
//! The remaining steps follow from the member list alone: the new member is the one with the given peer URLs. So the
//! command can be interrupted at any point and run again. The new member catches up as a learner and is promoted before
//! the old one is removed. An old member that is down is removed first if the cluster would otherwise reject the change
//! as unhealthy. That is safe, because it is not part of the working quorum.

mod checks;
pub(crate) mod prune;

use std::time::{Duration, Instant};

use api::pb::etcdserverpb::*;
use api::{Code, Error, Status};
use client::Client;
use etcdutl::Progress;
use serde_json::json;

use crate::cluster::{assignments, find_member, has_id, peer_urls, promote_at_any_endpoint, startup_settings};
use crate::exit::{ERROR, Exit, error_text};
use crate::print::{self, member_id};
use crate::settings::Session;
use crate::{Context, Run};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one promotion attempt, after which the learner's progress is checked. A server may hold the request
/// while the learner catches up.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to retry a change. Members reject changes until they have been connected to each other for five seconds.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const MEMBER_REPLACE: Run = |context| Box::pin(member_replace(context));

async fn member_replace(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "member name or ID is not provided")?;
    let target = context.text(0)?;
    let urls = peer_urls(&context)?;
    let name = Some(context.flags.text("name").to_owned()).filter(|name| !name.is_empty());
    let session = context.connect().await?;
    session.printer().is_json()?;
    let replacement = Replacement {
        session,
        target,
        urls,
        name,
        is_dry_run: context.flags.flag("dry-run"),
    };
    replacement.run().await
}

struct Replacement {
    session: Session,
    /// The name or ID of the member to replace.
    target: String,
    /// The new member's peer URLs.
    urls: Vec<String>,
    /// The new member's name; `None` keeps the old member's.
    name: Option<String>,
    is_dry_run: bool,
}

/// The old and the new member. `old` is `None` once it is removed, and `new` until it is added.
#[derive(Debug, PartialEq)]
struct Pair<'m> {
    old: Option<&'m Member>,
    new: Option<&'m Member>,
}

impl<'m> Pair<'m> {
    /// Both are the same member if it is to be replaced at its own peer URLs, or if the replacement is complete.
    fn find(members: &'m [Member], target: &str, urls: &[String]) -> Result<Pair<'m>, String> {
        let is_new = |member: &&Member| {
            member.peer_ur_ls.len() == urls.len() && urls.iter().all(|url| member.peer_ur_ls.contains(url))
        };
        let new = members.iter().find(is_new);
        let others = members.iter().filter(|member| new.is_none_or(|new| new.id != member.id));
        let old = find_member(others, target)?;
        // A learner with that name is the new member, whose predecessor is already removed.
        let itself = new.filter(|new| has_id(new, target) || !new.is_learner && new.name == target);
        Ok(Pair { old: old.or(itself), new })
    }
}

fn display_name(member: &Member) -> String {
    match member.name.as_str() {
        "" => member_id(member.id),
        name => format!("{name} ({})", member_id(member.id)),
    }
}

impl Replacement {
    async fn run(&self) -> Result<(), Exit> {
        let members = self.members().await?;
        let refuse = |text: String| Exit::new(ERROR, text);
        let pair = Pair::find(&members, &self.target, &self.urls).map_err(refuse)?;
        checks::check_arguments(&members, &pair, &self.target, &self.urls, self.name.as_deref()).map_err(refuse)?;
        let Pair { old, new } = pair;
        if old.is_some_and(|old| old.is_learner) {
            let text = format!(
                "{} is a learner: remove it (etcdctl member remove) and add another one",
                self.target
            );
            return Err(refuse(text));
        }
        let name = self.name.as_deref().or(old.map(|old| &*old.name)).filter(|name| !name.is_empty());
        let name = name.unwrap_or(&self.target);
        let shares_address = old.filter(|old| old.peer_ur_ls.iter().any(|url| self.urls.contains(url)));
        let new = new.filter(|new| old.is_none_or(|old| old.id != new.id));
        if let Some(old) = shares_address
            && self.is_running(old).await?
        {
            return Err(refuse(format!(
                "{} runs at that address, so nothing was changed. If it is the one to replace, stop it first. If you \
                 are repeating this command, the replacement is complete",
                display_name(old)
            )));
        }
        if let Some(voter) = new.filter(|new| !new.is_learner)
            && !self.is_running(voter).await?
        {
            let voter = display_name(voter);
            return Err(refuse(format!(
                "{voter} has these peer URLs and is down: start it, or name it to replace it"
            )));
        }
        // A learner that has caught up and then lost its data could be promoted, and would cost the cluster its margin.
        if let Some(learner) = new.filter(|new| new.is_learner && !new.name.is_empty())
            && !self.is_running(learner).await?
        {
            return Err(refuse(format!(
                "{} is a learner with these peer URLs, and is down: start it, or remove it (etcdctl member remove) if \
                 its data is lost",
                display_name(learner)
            )));
        }
        // A shadow has a name, but no client URL. It could leave no place for the new member once the old one is gone.
        let is_shadow =
            |member: &&Member| member.is_learner && !member.name.is_empty() && member.client_ur_ls.is_empty();
        if let Some(shadow) = members.iter().find(is_shadow)
            && new.is_none()
        {
            return Err(refuse(format!(
                "the shadow {} holds a learner place: remove it first (etcdctl member remove {}). Nothing was changed",
                display_name(shadow),
                member_id(shadow.id)
            )));
        }
        if self.is_dry_run {
            let plan = checks::plan(old, new, shares_address.is_some(), name, &self.urls);
            self.session.printer().line(&json!({"step": "planned", "report": plan}), &plan);
            return Ok(());
        }
        let mut old = old.cloned();
        if let Some(gone) = old.take_if(|_| shares_address.is_some()) {
            self.remove(&gone, None).await?;
        }
        let new = match new {
            Some(new) => new.clone(),
            None => self.add(&mut old).await?,
        };
        if new.is_learner {
            if new.name.is_empty() {
                self.print_startup_settings(&new, name).await?;
            }
            self.promote(new.id).await?;
            let text = format!("Member {} has caught up and is now a voting member.", member_id(new.id));
            report_step(&self.session, "promoted", new.id, &text);
        }
        match &old {
            Some(old) => self.remove(old, Some(new.id)).await?,
            None => {
                let text = format!("{} is no longer a member; {} has replaced it.", self.target, member_id(new.id));
                report_step(&self.session, "complete", new.id, &text);
            }
        }
        Ok(())
    }

    /// A client that logs no failed attempts, because this command retries or explains them itself.
    fn client(&self) -> Client {
        self.session.timed_client().unobserved()
    }

    /// As `client`, for one endpoint.
    fn client_for(&self, url: &str) -> Option<Client> {
        self.session.client_for(url).ok().map(|client| client.unobserved())
    }

    async fn members(&self) -> Result<Vec<Member>, Status> {
        let response = self.client().member_list(&MemberListRequest { linearizable: true }).await?;
        Ok(response.members)
    }

    /// Adds the new member as a learner. An old member that is down may have to be removed first, and is `None` then.
    async fn add(&self, old: &mut Option<Member>) -> Result<Member, Exit> {
        let request = MemberAddRequest {
            peer_ur_ls: self.urls.clone(),
            is_learner: true,
        };
        let started = Instant::now();
        loop {
            match self.client().member_add(&request).await {
                Ok(response) => {
                    return response.member.ok_or_else(|| Exit::new(ERROR, "the response contains no member"));
                }
                Err(error) if error.is(Error::Unhealthy) => match old.take() {
                    Some(down) if !self.is_running(&down).await? => self.remove(&down, None).await?,
                    up if started.elapsed() < UNHEALTHY_TIMEOUT => *old = up,
                    _ => return Err(error.into()),
                },
                // An etcd leader ignores a change that arrives before it has applied the removal. Retrying is safe:
                // a peer URL cannot be added twice.
                Err(error) if is_transient(&error) && started.elapsed() < UNHEALTHY_TIMEOUT => {
                    let members = self.members().await?;
                    if let Ok(Pair { new: Some(new), .. }) = Pair::find(&members, &self.target, &self.urls) {
                        return Ok(new.clone());
                    }
                }
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn print_startup_settings(&self, new: &Member, name: &str) -> Result<(), Exit> {
        let mut members = self.members().await?;
        // Members are matched by their peer URLs, so the other names only have to be unique.
        for member in members.iter_mut().filter(|member| member.name == name) {
            member.name = format!("{name}-{:x}", member.id);
        }
        let settings = startup_settings(new, name, &members);
        let text = format!(
            "Start the new member now, with an empty data directory and these settings:\n{}\n",
            assignments(&settings)
        );
        let facts =
            json!({"step": "added", "id": member_id(new.id), "settings": serde_json::Value::from_iter(settings)});
        self.session.printer().line(&facts, &text);
        print::to_stderr("If the new member already runs and waits to be added, it joins without a restart.\n");
        Ok(())
    }

    /// Promotes the learner as soon as it has caught up, however long that takes.
    async fn promote(&self, id: u64) -> Result<(), Exit> {
        let client = self.client().with_timeout(Some(PROMOTION_TIMEOUT));
        let mut progress = Progress::default();
        let mut last_state = "";
        loop {
            match promote_at_any_endpoint(&client, id).await {
                Ok(_) => return Ok(()),
                // An earlier attempt succeeded, but its response was lost.
                Err(error) if error.is(Error::MemberNotLearner) => return Ok(()),
                Err(error) if is_transient(&error) => {
                    let (state, detail) = self.learner_progress(id, &error).await;
                    progress.show(|| format!("{state}{detail}"));
                    if !progress.is_shown() && state != last_state {
                        print::to_stderr(&format!("{state}\n"));
                        last_state = state;
                    }
                }
                Err(error) if error.is(Error::MemberNotFound) => return Err(error.into()),
                Err(error) => {
                    let (reason, id) = (error_text(&error), member_id(id));
                    let text =
                        format!("{reason}\nMember {id} remains a learner. Correct that cause, and repeat the command.");
                    return Err(Exit::new(ERROR, text));
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// The learner's state, and details for the progress line.
    async fn learner_progress(&self, id: u64, error: &Status) -> (&'static str, String) {
        let members = self.members().await.unwrap_or_default();
        let Some(learner) = members.into_iter().find(|member| member.id == id) else {
            return ("Waiting for the cluster", format!(": {}", error_text(error)));
        };
        if learner.name.is_empty() {
            return ("Waiting for the new member to start", String::new());
        }
        let learner_status = match learner.client_ur_ls.first().and_then(|url| self.client_for(url)) {
            Some(client) => client.status(&StatusRequest {}).await.ok(),
            None => None,
        };
        let cluster_status = self.client().status(&StatusRequest {}).await.ok();
        let detail = match (learner_status, cluster_status) {
            (Some(learner_status), Some(cluster_status)) => format!(
                ": {} of {} Raft entries",
                learner_status.raft_applied_index, cluster_status.raft_index
            ),
            _ => format!(": {}", error_text(error)),
        };
        ("Waiting for the new member to catch up", detail)
    }

    /// Removes a member. If it leads, leadership is first transferred to `successor`, so that clients do not wait for
    /// an election.
    async fn remove(&self, old: &Member, successor: Option<u64>) -> Result<(), Exit> {
        if let Some(target_id) = successor {
            self.transfer_leadership(old, target_id).await;
        }
        let started = Instant::now();
        loop {
            match self.client().member_remove(&MemberRemoveRequest { id: old.id }).await {
                Ok(_) => break,
                Err(error) if error.is(Error::MemberNotFound) => break,
                Err(error) if is_transient(&error) && started.elapsed() < UNHEALTHY_TIMEOUT => {
                    tokio::time::sleep(RETRY_INTERVAL).await
                }
                Err(error) => return Err(error.into()),
            }
        }
        report_removal(&self.session, old);
        Ok(())
    }

    /// Transfers leadership if `old` is the leader. Errors are ignored: the cluster then elects a leader after the
    /// removal.
    async fn transfer_leadership(&self, old: &Member, target_id: u64) {
        let status = self.client().status(&StatusRequest {}).await;
        if status.is_ok_and(|status| status.leader == old.id) {
            for url in &old.client_ur_ls {
                let Some(client) = self.client_for(url) else { continue };
                if client.move_leader(&MoveLeaderRequest { target_id }).await.is_ok() {
                    return;
                }
            }
        }
    }
}

fn report_step(session: &Session, step: &str, id: u64, text: &str) {
    session.printer().line(&json!({"step": step, "id": member_id(id)}), text);
}

fn report_removal(session: &Session, member: &Member) {
    let text = format!("Removed {}. Its data directory must not be used again.", display_name(member));
    report_step(session, "removed", member.id, &text);
}

/// Whether a retry may succeed, because members are starting, catching up or have only just connected.
fn is_transient(error: &Status) -> bool {
    matches!(error.code, Code::Unavailable | Code::DeadlineExceeded)
        || [Error::LearnerNotReady, Error::MemberNotEnoughStarted, Error::Unhealthy]
            .into_iter()
            .any(|transient| error.is(transient))
}

#[cfg(test)]
mod tests {
    use super::checks::{check_arguments, may_be_removed};
    use super::*;

    fn member(id: u64, name: &str, url: &str, is_learner: bool) -> Member {
        Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![url.to_owned()],
            is_learner,
            ..Member::default()
        }
    }

    /// The IDs of the old and the new member; 0 for none.
    fn pair_ids(members: &[Member], target: &str, url: &str) -> (u64, u64) {
        let pair = Pair::find(members, target, &[url.to_owned()]).expect("the target is unambiguous");
        (pair.old.map_or(0, |old| old.id), pair.new.map_or(0, |new| new.id))
    }

    #[test]
    fn resumes_after_each_step() {
        let mut members = vec![
            member(1, "a", "u1", false),
            member(2, "b", "u2", false),
            member(0xab, "c", "u3", false),
        ];
        assert_eq!(pair_ids(&members, "c", "u4"), (0xab, 0));
        assert_eq!(pair_ids(&members, "ab", "u4"), (0xab, 0));
        assert_eq!(pair_ids(&members, "d", "u4"), (0, 0));
        assert!(!may_be_removed(&members), "d is mistyped");
        members.push(member(4, "", "u4", true));
        assert_eq!(pair_ids(&members, "c", "u4"), (0xab, 4));
        members[3].name = "c".to_owned();
        assert_eq!(pair_ids(&members, "c", "u4"), (0xab, 4), "both have the same name");
        members[3].is_learner = false;
        assert_eq!(pair_ids(&members, "c", "u4"), (0xab, 4));
        assert!(Pair::find(&members, "c", &["u5".to_owned()]).is_err(), "the name is ambiguous");
        members.remove(2);
        assert_eq!(pair_ids(&members, "c", "u4"), (4, 4), "done");
        assert_eq!(pair_ids(&members, "ab", "u4"), (0, 4), "done");
    }

    #[test]
    fn mistyped_arguments_are_refused() {
        let mut members = vec![
            member(1, "a", "u1", false),
            member(2, "b", "u2", false),
            member(3, "c", "u3", false),
        ];
        let check = |members: &[Member], target: &str, urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
            check_arguments(members, &Pair::find(members, target, &urls)?, target, &urls, None)
        };
        assert_eq!(check(&members, "c", &["u3"]), Ok(()));
        assert_eq!(check(&members, "c", &["u4"]), Ok(()));
        assert!(check(&members, "c", &["u2"]).is_err(), "another member's URL");
        assert!(check(&members, "c", &["u3", "u2"]).is_err(), "one URL is another member's");
        assert!(check(&members, "x", &["u3"]).is_err(), "a mistyped name with the right URL");
        assert!(check(&members, "x", &["u4"]).is_err());
        members.push(member(4, "c", "u4", false));
        assert_eq!(check(&members, "c", &["u4"]), Ok(()), "interrupted before the removal");
    }

    #[test]
    fn replaces_at_the_same_peer_url() {
        let mut members = vec![
            member(1, "a", "u1", false),
            member(2, "b", "u2", false),
            member(3, "c", "u3", false),
        ];
        assert_eq!(pair_ids(&members, "c", "u3"), (3, 3), "it has to be down");
        members.pop();
        assert_eq!(pair_ids(&members, "c", "u3"), (0, 0));
        assert!(may_be_removed(&members));
        members.push(member(4, "c", "u3", true));
        assert_eq!(pair_ids(&members, "c", "u3"), (0, 4));
        assert_eq!(pair_ids(&members, "4", "u3"), (4, 4), "a learner is not its own replacement");
    }
}

//! Whether a member with data may start, or become a cluster of its own (`docs/internals/lifecycle.md#the-decision`).
//!
//! [`decide`] is a pure function of the member's [`Standing`] and the last survey. Most starts need no survey.
//!
//! Two survivors may ask at the same moment. So each publishes its [`Claim`] before it surveys, and at least one sees the
//! other's. The one with less data withdraws its claim, and the other proceeds once it has.

mod standing;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use api::MemberId;
use member::Member;

use crate::files::Name;
use crate::remedy::Remedy;
use crate::succession::{Recovery, Rivals, Verdict};
use crate::survey::{Claim, Response};

pub use standing::Force;
pub(crate) use standing::Standing;

const OVERRIDE: &str = "give the flag twice (--force-new-cluster --force-new-cluster), or once beside its key in \
                        --config-file. The other members may then stop, but that is not certain, so keep them down";

/// How a member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Course {
    Resume,
    /// It becomes a cluster of its own, and adds this to the revision.
    Force {
        bump: u64,
    },
}

impl Claim {
    fn rank(self) -> impl Ord {
        (self.last, Reverse(self.member))
    }
}

/// A start that failed because the cluster lives must not succeed by being repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spent {
    Force,
    Recovery,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Start(Course),
    /// Publish `claim`, then survey `urls`.
    Survey {
        urls: Vec<String>,
        claim: Option<Claim>,
        /// The last survey has shown a rival that may serve soon.
        is_contested: bool,
        reason: String,
    },
    /// Wait without serving.
    Superseded(Verdict),
    Refuse {
        spent: Option<Spent>,
        text: String,
    },
}

/// The last survey.
struct Heard<'h> {
    responses: &'h [Response],
    /// This process's claim was public throughout.
    had_claim: bool,
    /// The rivals have had the time to elect a leader, or nothing listens at their addresses.
    is_conclusive: bool,
}

/// What a start would replace.
struct Succession {
    rivals: Rivals,
    spent: Spent,
    course: Course,
}

fn decide(standing: &Standing, heard: Option<&Heard<'_>>) -> Decision {
    // One of two voters loses nothing, and cluster managers rely on forcing it again and again.
    let forces =
        standing.force.is_unspent() || (standing.force == Force::Completed && standing.needed_among == Some(2));
    let bump = if standing.needed_among.is_some() { 0 } else { standing.bump };
    let course = if forces && !standing.is_alone {
        Course::Force { bump }
    } else {
        Course::Resume
    };
    let refuse = |text| Decision::Refuse { spent: None, text };
    let (rivals, spent) = match (&standing.verdict, &standing.recovery) {
        _ if standing.force == Force::Twice => return Decision::Start(course),
        _ if course != Course::Resume => (Rivals::of_forced(standing.owner, &standing.others), Spent::Force),
        // A force that was cut off may not have ended the verdict yet.
        (Some(verdict), _) if !standing.is_alone || verdict.record.is_founder => {
            return Decision::Superseded(verdict.clone());
        }
        (_, None) => return Decision::Start(course),
        (_, Some(Recovery::Of(rivals))) => (rivals.clone(), Spent::Recovery),
        (_, Some(Recovery::Refused)) => {
            return refuse(format!(
                "this data directory was recovered or restored, and an earlier start found that the old cluster \
                 still has a leader, or runs without it; its message says how to join that one. If it is now down for good, run `{}`, \
                 and start again",
                Name::RefusedRecovery.removal_command(&standing.member_dir)
            ));
        }
        (_, Some(Recovery::Unreadable(error))) => {
            return refuse(format!(
                "{error}, so this recovered member cannot check that its old cluster is down. Make sure that no old \
                 member can start, and {OVERRIDE}"
            ));
        }
    };
    Succession { rivals, spent, course }.decide(standing, heard)
}

impl Succession {
    fn decide(&self, standing: &Standing, heard: Option<&Heard<'_>>) -> Decision {
        let own = Claim {
            member: self.rivals.former,
            last: self.rivals.recovered_to.unwrap_or(standing.last),
        };
        let mut urls: Vec<String> = self.rivals.members.iter().flat_map(|it| it.peer_urls.clone()).collect();
        urls.sort_unstable();
        urls.dedup();
        if urls.is_empty() {
            return Decision::Start(self.course);
        }
        let survey = |claim, contest: Option<String>| Decision::Survey {
            urls,
            claim,
            is_contested: contest.is_some(),
            reason: contest.unwrap_or_else(|| "the old cluster must have no leader".to_owned()),
        };
        let Some(heard) = heard else { return survey(Some(own), None) };
        let mut running = heard.responses.iter().filter(|it| self.rivals.include(it));
        if let Some(serving) = running.clone().find(|it| it.status.is_current) {
            return self.refuse(standing, serving);
        }
        if let Some(alone) = running.clone().find(|it| it.status.is_only_voter()) {
            return survey(Some(own), Some(format!("the member at {} is about to serve alone", alone.url)));
        }
        // A successor has writes that this member lacks, also while it has no quorum.
        if let Some(successor) = running.find(|it| self.rivals.is_succeeded_by(&it.status)) {
            return self.refuse(standing, successor);
        }
        // The two may know each other by the IDs of different births, so only the address counts.
        let others = heard.responses.iter().filter(|it| it.status.claim != Some(own));
        let claims = others.filter_map(|it| Some((it.status.claim?, &it.url)));
        let rival = claims.max_by_key(|(claim, _)| claim.rank());
        match rival {
            Some((claim, url)) => {
                let kept = (own.rank() > claim.rank()).then_some(own);
                survey(kept, Some(format!("the member at {url} is also about to replace the old cluster")))
            }
            None if heard.had_claim && heard.is_conclusive => Decision::Start(self.course),
            None => survey(Some(own), None),
        }
    }

    fn refuse(&self, standing: &Standing, serving: &Response) -> Decision {
        let listed = self.rivals.members.iter().find(|it| it.peer_urls.contains(&serving.url));
        let (id, name) = listed.map_or((0, ""), |member| (member.id, &member.name));
        let members = serving.status.cluster.iter().flat_map(|cluster| &cluster.members);
        let found = format!(
            "the cluster still has a leader, or runs without this member, according to {}, the address of member {} ({name}); its members are {}. \
             This member would start a second cluster, without the writes that it has missed",
            serving.url,
            MemberId(id),
            members.clone().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
        );
        let own = members
            .clone()
            .find(|it| it.peer_urls.iter().any(|url| standing.peer_urls.contains(url)));
        let text = match self.spent {
            Spent::Force => format!(
                "--force-new-cluster: {found}. The flag is now spent, so the next start is an ordinary one. If this \
                 member was removed, add it again (etcdctl member add). To abandon the running cluster anyway, stop its \
                 members, and {OVERRIDE}. If it is an unrelated one at a reused address, do that without stopping them. \
                 If the flag is doubled already, run `{}`",
                Name::Force.removal_command(&standing.member_dir)
            ),
            Spent::Recovery => format!(
                "this data directory was recovered or restored, but {found}. To keep the running cluster, put \
                 the original data back (after recover --in-place: {}). Or keep this member stopped, move its data and WAL \
                 directories aside, {}. To abandon that cluster anyway, stop its members, and run `{}`; or {OVERRIDE}",
                Remedy::Undo(standing.owner.cluster),
                joining(standing, own),
                Name::RefusedRecovery.removal_command(&standing.member_dir)
            ),
        };
        Decision::Refuse {
            spent: Some(self.spent),
            text,
        }
    }
}

/// How a member without data joins a cluster that has `listed` at its address.
fn joining(standing: &Standing, listed: Option<&Member>) -> String {
    let (name, peer_urls) = (&standing.name, &standing.peer_urls.join(","));
    let member = &listed.map(|it| it.id().to_string()).unwrap_or_default();
    let add = Remedy::AddLearner { name, peer_urls };
    let run = |command: String| format!("run `{command}` against that cluster, start it with the printed settings");
    let steps = match listed {
        Some(own) if !own.is_started() => "and start it with the settings that member add has printed".to_owned(),
        Some(own) if own.is_learner => run(format!("{} && {add}", Remedy::Remove { member })),
        Some(_) => run(Remedy::Replace { member, peer_urls }.to_string()),
        None => run(add.to_string()),
    };
    match listed.is_none_or(|own| own.is_learner) {
        true => steps + ", and then promote it (etcdctl member promote)",
        false => steps,
    }
}

/// The surveys for one start.
#[derive(Debug)]
pub(crate) struct Inquiry {
    standing: Standing,
    claim: Option<Claim>,
    /// When the first survey began, or the last contested one ended.
    quiet_since: Duration,
    has_heard: bool,
}

impl Inquiry {
    pub(crate) fn begin(standing: Standing, now: Duration) -> (Inquiry, Decision) {
        let decision = decide(&standing, None);
        let mut inquiry = Inquiry {
            standing,
            claim: None,
            quiet_since: now,
            has_heard: false,
        };
        inquiry.follow(&decision);
        (inquiry, decision)
    }

    /// Takes the result of a [`Decision::Survey`]. `may_hide_one` says that a request has failed otherwise than at a
    /// closed port. A rival drops its connections when its member takes over the port.
    pub(crate) fn hear(&mut self, now: Duration, responses: &[Response], may_hide_one: bool) -> Decision {
        self.has_heard |= may_hide_one || !responses.is_empty();
        let quiet_for = now - self.quiet_since;
        // A survey that ends this soon has not waited for any host.
        let are_all_down = !self.has_heard && quiet_for < self.standing.election;
        let heard = Heard {
            responses,
            had_claim: self.claim.is_some(),
            // Long enough for the others to elect a new leader if they have just lost this one.
            is_conclusive: are_all_down || quiet_for >= Duration::from_secs(1) + 3 * self.standing.election,
        };
        let decision = decide(&self.standing, Some(&heard));
        if let Decision::Survey { is_contested: true, .. } = decision {
            self.quiet_since = now;
        }
        self.follow(&decision);
        decision
    }

    fn follow(&mut self, decision: &Decision) {
        if let Decision::Survey { claim, .. } = decision {
            self.claim = *claim;
        }
    }

    /// The result of [`Decision::Start`], for [`crate::Config::decided`].
    pub(crate) fn conclude(self, course: Course) -> Decided {
        Decided {
            standing: Box::new(self.standing),
            course,
        }
    }
}

/// A course, and the files for which it holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    standing: Box<Standing>,
    course: Course,
}

/// `None` unless the member may start without a further survey.
pub(crate) fn course(standing: &Standing, decided: Option<&Decided>) -> Option<Course> {
    match (decided, decide(standing, None)) {
        (Some(decided), _) if *decided.standing == *standing => Some(decided.course),
        (_, Decision::Start(course)) => Some(course),
        _ => None,
    }
}

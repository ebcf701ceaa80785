//! How a leader admits a member without data (`docs/operating/auto-join.md`).
//!
//! Neither side stores its progress. Each derives the next step from the membership, so any step can be interrupted.

use std::time::Duration;

use api::MemberId;
use member::Member;

/// How long a learner must keep up before it asks for its promotion.
pub(crate) const STABLE_FOR: Duration = Duration::from_secs(10);
/// An unmounted volume looks empty at every start, so a leader replaces one member only this often in an hour.
const MAX_REPLACEMENTS: usize = 3;
const HOUR: Duration = Duration::from_secs(3600);

/// The leader's next step for an applicant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admit {
    /// Remove the applicant's former self.
    Remove(MemberId),
    AddLearner,
    /// The membership has an unstarted member at the applicant's peer URLs.
    Done,
}

/// The leader's memory of recent replacements.
#[derive(Debug, Default)]
pub struct Admissions {
    replaced: Vec<(String, Duration)>,
}

impl Admissions {
    /// `members` must follow a read index, and the applicant must have proven that it runs at `applicant.peer_urls`.
    ///
    /// # Errors
    /// Why the applicant has to wait.
    pub fn next(
        &mut self,
        applicant: &Member,
        members: &[Member],
        max_learners: usize,
        now: Duration,
    ) -> Result<Admit, String> {
        let has_url = |member: &Member| member.peer_urls.iter().any(|url| applicant.peer_urls.contains(url));
        let former = members.iter().find(|member| has_url(member));
        if former.is_some_and(|former| !former.is_started()) {
            return Ok(Admit::Done);
        }
        if let Some(other) = members.iter().find(|member| has_url(member) != (member.name == applicant.name)) {
            let other = other.describe();
            return Err(format!(
                "{other} has this name or this peer URL, but not both; remove it if it is gone"
            ));
        }
        let learners = members.iter().filter(|member| member.is_learner && !has_url(member));
        let learners: Vec<String> = learners.map(Member::describe).collect();
        if learners.len() >= max_learners {
            return Err(format!(
                "no learner place is free, because of [{}]; remove a learner that is gone (etcdctl member remove), or \
                 raise --max-learners if it is meant to stay",
                learners.join(", ")
            ));
        }
        let Some(former) = former else { return Ok(Admit::AddLearner) };
        self.replaced.retain(|(_, at)| now < *at + HOUR);
        if self.replaced.iter().filter(|(name, _)| *name == applicant.name).count() >= MAX_REPLACEMENTS {
            return Err(format!(
                "this member was replaced {MAX_REPLACEMENTS} times in the last hour; check that its volume is mounted, \
                 and then wait, or make another member the leader (etcdctl move-leader)"
            ));
        }
        Ok(Admit::Remove(former.id()))
    }

    /// Call it when an [`Admit::Remove`] has succeeded.
    pub fn removed(&mut self, applicant: &Member, now: Duration) {
        self.replaced.push((applicant.name.clone(), now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(name: &str) -> String {
        format!("http://{name}:2380")
    }

    fn member(id: u64, name: &str, has_run: bool) -> Member {
        Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url(name)],
            client_urls: if has_run { vec!["http://client".to_owned()] } else { Vec::new() },
            ..Member::default()
        }
    }

    #[test]
    fn the_leader_replaces_a_member_step_by_step_and_not_too_often() {
        let (mut admissions, applicant) = (Admissions::default(), member(0, "a", false));
        let (former, other) = (member(1, "a", true), member(2, "b", true));
        let learner = Member {
            is_learner: true,
            ..member(3, "c", true)
        };
        let added = Member {
            name: String::new(),
            ..member(4, "a", false)
        };
        let moved = Member {
            peer_urls: vec![url("elsewhere")],
            ..former.clone()
        };
        for (members, expected) in [
            ([former.clone(), other.clone()], Some(Admit::Remove(MemberId(1)))),
            ([other.clone(), member(3, "c", true)], Some(Admit::AddLearner)),
            ([added, other.clone()], Some(Admit::Done)),
            ([former.clone(), learner], None),
            ([moved, other.clone()], None),
        ] {
            assert_eq!(
                admissions.next(&applicant, &members, 1, Duration::ZERO).ok(),
                expected,
                "{members:?}"
            );
        }
        (0..MAX_REPLACEMENTS).for_each(|_| admissions.removed(&applicant, Duration::ZERO));
        let members = [former, other];
        assert!(admissions.next(&applicant, &members, 1, HOUR / 2).is_err());
        assert!(admissions.next(&applicant, &members, 1, HOUR).is_ok());
    }

    #[test]
    fn an_applicant_is_told_which_learner_is_in_its_way() {
        let learner = Member {
            is_learner: true,
            ..member(3, "gone", true)
        };
        let members = [member(1, "a", true), member(2, "b", true), learner.clone()];
        let refusal = Admissions::default()
            .next(&member(0, "a", false), &members, 1, Duration::ZERO)
            .unwrap_err();
        assert!(refusal.contains(&learner.describe()), "{refusal}");
    }
}

//! Who stands where: what peers make of this member, who answers in their place, and when that means that it was
//! removed.
//!
//! An address may be wrong, a data directory copied, and a member made a cluster of its own by mistake. So no single
//! word ends a member that is part of a cluster: what it has applied itself does (not here), or the word of so many
//! that no quorum with it is left. Who starts and has no leader yet does yield to one that serves without it: two
//! clusters must not serve side by side. So does one of two that has lost its leader, if the other one has all its
//! data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use api::MemberId;
use member::cluster::Member;
use net::fetch::CallError;
use parking_lot::Mutex;
use peer::{PeerUrl, Reception};
use telemetry::log::{self, field};
use tokio::sync::Notify;

use super::who::{Own, Who};
use crate::node::Node;

/// How long an answer may take.
const LIMIT: Duration = Duration::from_secs(5);
/// Between two attempts to find out what is not known yet.
const PAUSE: Duration = Duration::from_secs(1);

/// A member and one of its peer URLs.
type Place = (MemberId, String);

/// How this member was received somewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Noted {
    pub reception: Reception,
    /// It had had a leader by then.
    pub led: bool,
}

/// What the transport has been told at each address.
#[derive(Default)]
pub struct Lookout {
    receptions: Mutex<BTreeMap<Place, Noted>>,
    news: Notify,
}

impl Lookout {
    /// Notes how this member was received. Called again and again while it is not welcome; the first time counts.
    pub fn note(&self, peer: MemberId, at: &PeerUrl, noted: Noted) {
        let place = (peer, at.to_string());
        let mut receptions = self.receptions.lock();
        if receptions.get(&place).is_none_or(|last| last.reception != noted.reception) {
            receptions.insert(place, noted);
            self.news.notify_one();
        }
    }

    /// Where this member is not welcome, as far as these members still have those addresses.
    fn unwelcome(&self, members: &[Member]) -> BTreeMap<Place, Noted> {
        let mut receptions = self.receptions.lock();
        let is_theirs =
            |(id, url): &Place| members.iter().any(|member| member.id() == *id && member.peer_urls.contains(url));
        receptions.retain(|place, _| is_theirs(place));
        let mut unwelcome = receptions.clone();
        unwelcome.retain(|_, noted| noted.reception != Reception::Welcome);
        unwelcome
    }
}

/// What was found out at the addresses where this member is not welcome.
type Found = BTreeMap<Place, (Noted, Who)>;

/// Looks after what the transport is told. Ends when this member was removed.
pub async fn watch(lookout: Arc<Lookout>, node: Arc<Node>, life: u64) {
    let own = Own {
        cluster: node.cluster_id,
        id: node.member_id,
        life,
    };
    let mut found = Found::new();
    // Who is not believed, by address.
    let mut wrong = BTreeSet::new();
    loop {
        let members = node.cluster.members();
        let unwelcome = lookout.unwelcome(&members);
        found.retain(|place, (noted, _)| unwelcome.get(place) == Some(noted));
        for (place, noted) in &unwelcome {
            if !found.contains_key(place)
                && let Ok(who) = node.peers.who(&place.1, own, LIMIT).await
                && (noted.reception == Reception::Removed || !who.is_nameless())
            {
                tell(&members, place, noted.reception, &who);
                found.insert(place.clone(), (*noted, who));
            }
        }
        let mut by = outvoted_by(&members, &found);
        let mut settled = found.len() == unwelcome.len();
        let is_one_of_two = members.iter().filter(|member| !member.is_learner).count() <= 2;
        for speaker in speakers(&members, &found) {
            if by.is_some() || wrong.contains(speaker.url) || speaker.led && !is_one_of_two {
                continue;
            }
            match is_right(&node, &speaker).await {
                Some(true) => by = Some(speaker.to_string()),
                Some(false) => drop(wrong.insert(speaker.url.to_owned())),
                None => settled = false,
            }
        }
        if let Some(by) = by {
            let advice = "its data is as it was: keep it until you are sure that the others have all of it. To go on \
                          with it instead, stop those who removed this member first, and start it again";
            log::error(
                "the member has been permanently removed from the cluster",
                &[
                    field("local-member-id", own.id.to_string()),
                    field("removed-by", by),
                    field("advice", advice),
                ],
            );
            return node.removed.notify_one();
        }
        if settled {
            lookout.news.notified().await;
        } else {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Says who is where, unless all is as it should be.
fn tell(members: &[Member], (id, url): &Place, reception: Reception, who: &Who) {
    let name = members.iter().find(|member| member.id() == *id).map_or("", |member| &member.name);
    let fields = [
        field("remote-peer-id", id.to_string()),
        field("remote-peer-name", name),
        field("address", url),
        field("answered-by", who.to_string()),
    ];
    let is_meant = matches!(who, Who::Member(member) if member.id() == *id);
    let (text, advice) = match (reception, is_meant) {
        (Reception::Removed, _) => (
            "somebody says that this member was removed from the cluster",
            "unless others say the same, this member goes on: whoever was made a cluster of its own \
             (--force-new-cluster) says so, too",
        ),
        // It will know this member as soon as it has caught up.
        (_, true) => return,
        (_, false) => (
            "somebody else answers at the address of a member",
            "compare the addresses in `etcdctl member list` with where each member listens, and which data directory \
             it has; correct an address with `etcdctl member update`, and take a member back that never started with \
             `etcdctl member remove`",
        ),
    };
    log::warn(text, &[&fields[..], &[field("advice", advice)]].concat());
}

/// Somebody who says that this member was removed.
struct Speaker<'f> {
    id: MemberId,
    url: &'f str,
    /// This member had had a leader before it heard of that.
    led: bool,
}

impl fmt::Display for Speaker<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} at {}", self.id, self.url)
    }
}

/// Each of them once, however many addresses lead there. Learners' addresses do not count.
fn speakers<'f>(members: &'f [Member], found: &'f Found) -> impl Iterator<Item = Speaker<'f>> {
    let mut seen = BTreeSet::new();
    found.iter().filter_map(move |((at, url), (noted, who))| match who {
        Who::Member(member) if noted.reception == Reception::Removed => {
            let votes = members.iter().any(|member| member.id() == *at && !member.is_learner);
            (votes && seen.insert(member.id)).then_some(Speaker {
                id: member.id(),
                url,
                led: noted.led,
            })
        }
        _ => None,
    })
}

/// Whether no quorum with this member is left when so many have removed it.
fn is_outvoted(voters: usize, speakers: usize) -> bool {
    speakers > 1 && voters.saturating_sub(speakers) < voters / 2 + 1
}

/// Who has removed this member, if they are enough.
fn outvoted_by(members: &[Member], found: &Found) -> Option<String> {
    let voters = members.iter().filter(|member| !member.is_learner).count();
    let texts: Vec<String> = speakers(members, found).map(|speaker| speaker.to_string()).collect();
    is_outvoted(voters, texts.len()).then(|| texts.join(", "))
}

/// Whether a single speaker is to be believed; `None` when that can't be said yet.
async fn is_right(node: &Arc<Node>, speaker: &Speaker<'_>) -> Option<bool> {
    match speaker.led {
        // Answered only with a quorum.
        false => Some(node.peers.downgrade_enabled(speaker.url, LIMIT).await.is_ok()),
        true if node.progress.leader() == 0 => has_all(node, speaker.url).await,
        true => None,
    }
}

/// Whether the member there has the same data, up to this member's newest revision; `None` when it can't be asked now.
async fn has_all(node: &Arc<Node>, url: &str) -> Option<bool> {
    let hashing = node.clone();
    let own = tokio::task::spawn_blocking(move || hashing.store.hash_kv(0)).await.ok()?.ok()?;
    match node.peers.hash_kv(url, node.cluster_id, own.revision, LIMIT).await {
        Ok(theirs) => Some((theirs.hash, theirs.compact_revision) == (own.hash, own.compact_revision)),
        // It does not know this revision yet, or no more.
        Err(CallError::Answer(_)) => Some(false),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_word_is_never_enough() {
        for (voters, needed) in [(1, 2), (2, 2), (3, 2), (4, 2), (5, 3), (6, 3), (7, 4)] {
            let fewest = (0..).find(|speakers| is_outvoted(voters, *speakers));
            assert_eq!(fewest, Some(needed), "of {voters}");
        }
    }
}

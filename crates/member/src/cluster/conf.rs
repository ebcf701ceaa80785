//! Membership changes: their encoding as Raft entries, their validation, and their effect on the membership.

use api::pb::raftpb::{self, ConfChangeType};
use backend::schema::StoredMember;
use bytes::Bytes;
use serde::Deserialize;

use super::{Member, State};

/// A decoded membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    Add(Member),
    /// A learner becomes a voter.
    Promote(u64),
    Remove(u64),
    /// New peer URLs.
    Update(Member),
}

/// Why a membership change is invalid. All members reach the same result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("membership: ID removed")]
    Removed,
    #[error("membership: ID exists")]
    Exists,
    #[error("membership: ID not found")]
    NotFound,
    #[error("membership: peerURL exists")]
    PeerUrlExists,
    #[error("membership: can only promote a learner member")]
    NotLearner,
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
}

impl From<ChangeError> for api::Error {
    fn from(error: ChangeError) -> api::Error {
        match error {
            ChangeError::Removed | ChangeError::NotFound => api::Error::MemberNotFound,
            ChangeError::Exists => api::Error::MemberExist,
            ChangeError::PeerUrlExists => api::Error::PeerURLExist,
            ChangeError::NotLearner => api::Error::MemberNotLearner,
            ChangeError::TooManyLearners => api::Error::TooManyLearners,
        }
    }
}

/// The JSON in a `ConfChange`'s context, for an addition, promotion or update.
#[derive(Deserialize)]
struct Context {
    #[serde(flatten)]
    member: StoredMember,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
    #[serde(rename = "quorateMaxLearners", default)]
    max_learners: Option<usize>,
}

impl MemberChange {
    /// Decodes the change in an entry.
    ///
    /// # Errors
    /// No etcd version proposes such a change: its type is unknown, its JSON is invalid, or its two member IDs differ.
    pub fn read(change: &raftpb::ConfChange) -> Result<MemberChange, String> {
        let node = change.node_id.unwrap_or(0);
        let kind = ConfChangeType::try_from(change.r#type.unwrap_or(0))
            .map_err(|_| format!("unknown membership change {:?}", change.r#type))?;
        let context = change.context.as_deref().unwrap_or_default();
        let read = |json: &[u8]| -> Result<Context, String> {
            let context: Context =
                serde_json::from_slice(json).map_err(|e| format!("context of a membership change: {e}"))?;
            if context.member.id != node {
                return Err(format!(
                    "a membership change of member {node:x} whose context names {:x}",
                    context.member.id
                ));
            }
            Ok(context)
        };
        Ok(match kind {
            ConfChangeType::ConfChangeRemoveNode => MemberChange::Remove(node),
            ConfChangeType::ConfChangeUpdateNode => MemberChange::Update(read(context)?.member.into()),
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                let context = read(context)?;
                if context.is_promote {
                    MemberChange::Promote(node)
                } else {
                    let mut member = Member::from(context.member);
                    // Raft uses the type, and the membership uses the JSON. etcd always writes them consistently.
                    member.is_learner |= kind == ConfChangeType::ConfChangeAddLearnerNode;
                    MemberChange::Add(member)
                }
            }
        })
    }

    /// The learner limit for an entry: the one that it carries, else this member's own.
    pub fn learner_limit(change: &raftpb::ConfChange, own: usize) -> usize {
        let context = serde_json::from_slice::<Context>(change.context()).ok();
        context.and_then(|context| context.max_learners).unwrap_or(own)
    }

    /// Encodes the change as a proposal's data. `id` is the request ID.
    /// With `max_learners`, an addition carries the learner limit. Its outcome then depends on no member's flag, even
    /// during WAL replay. etcd ignores the field.
    pub fn to_entry(&self, id: u64, max_learners: Option<usize>) -> Bytes {
        use prost::Message;
        let context = match self {
            MemberChange::Add(member) if let Some(limit) = max_learners => {
                let opening = format!(r#"{{"quorateMaxLearners":{limit},"#);
                Some([opening.as_bytes(), &member.to_json()[1..]].concat().into())
            }
            MemberChange::Add(member) | MemberChange::Update(member) => Some(member.to_json()),
            MemberChange::Promote(id) => Some(format!(r#"{{"id":{id},"peerURLs":null,"isPromote":true}}"#).into()),
            MemberChange::Remove(_) => None,
        };
        let change = raftpb::ConfChange {
            // The entries that add the initial members have no request ID.
            id: (id != 0).then_some(id),
            r#type: Some(self.kind() as i32),
            node_id: Some(self.member_id()),
            context,
        };
        change.encode_to_vec().into()
    }

    /// The member that the change affects.
    pub fn member_id(&self) -> u64 {
        match self {
            MemberChange::Add(member) | MemberChange::Update(member) => member.id,
            MemberChange::Promote(id) | MemberChange::Remove(id) => *id,
        }
    }

    /// Validates the change against the current membership (`docs/internals/peer-protocol.md#membership-changes`).
    ///
    /// # Errors
    /// The change is invalid.
    pub fn check(&self, state: &State, max_learners: usize) -> Result<(), ChangeError> {
        let id = self.member_id();
        if state.removed.contains(&id) {
            return Err(ChangeError::Removed);
        }
        let known = state.members.get(&id);
        match self {
            MemberChange::Add(member) => {
                if known.is_some() {
                    return Err(ChangeError::Exists);
                }
                check_urls(state, member)?;
                let learners = state.members.values().filter(|m| m.is_learner).count();
                if member.is_learner && learners + 1 > max_learners {
                    return Err(ChangeError::TooManyLearners);
                }
            }
            MemberChange::Promote(_) => {
                if !known.ok_or(ChangeError::NotFound)?.is_learner {
                    return Err(ChangeError::NotLearner);
                }
            }
            MemberChange::Remove(_) => {
                known.ok_or(ChangeError::NotFound)?;
            }
            MemberChange::Update(member) => {
                known.ok_or(ChangeError::NotFound)?;
                check_urls(state, member)?;
            }
        }
        Ok(())
    }

    /// Applies a change that has passed [`MemberChange::check`] to `state`. Returns the member to store, or `None`
    /// after a removal.
    pub fn apply<'s>(&self, state: &'s mut State) -> Option<&'s Member> {
        let id = self.member_id();
        match self {
            MemberChange::Add(member) => {
                state.members.insert(id, member.clone());
            }
            MemberChange::Promote(_) => {
                if let Some(member) = state.members.get_mut(&id) {
                    member.is_learner = false;
                }
            }
            MemberChange::Remove(_) => {
                state.members.remove(&id);
                state.removed.insert(id);
            }
            MemberChange::Update(update) => {
                if let Some(member) = state.members.get_mut(&id) {
                    member.peer_urls.clone_from(&update.peer_urls);
                }
            }
        }
        state.members.get(&id)
    }

    /// Raft's type for this change.
    pub fn kind(&self) -> ConfChangeType {
        match self {
            MemberChange::Add(member) if member.is_learner => ConfChangeType::ConfChangeAddLearnerNode,
            MemberChange::Add(_) | MemberChange::Promote(_) => ConfChangeType::ConfChangeAddNode,
            MemberChange::Remove(_) => ConfChangeType::ConfChangeRemoveNode,
            MemberChange::Update(_) => ConfChangeType::ConfChangeUpdateNode,
        }
    }

    /// The change as Raft applies it to its configuration.
    pub(crate) fn to_raft(&self) -> raftpb::ConfChangeV2 {
        raftpb::ConfChangeV2 {
            transition: None,
            changes: vec![raftpb::ConfChangeSingle {
                r#type: Some(self.kind() as i32),
                node_id: Some(self.member_id()),
            }],
            context: None,
        }
    }
}

fn check_urls(state: &State, member: &Member) -> Result<(), ChangeError> {
    let others = state.members.values().filter(|m| m.id != member.id);
    let taken = others.flat_map(|m| &m.peer_urls).any(|url| member.peer_urls.contains(url));
    if taken { Err(ChangeError::PeerUrlExists) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_limit_in_the_entry_overrides_the_flag() {
        let add = MemberChange::Add(Member {
            id: 7,
            is_learner: true,
            ..Member::default()
        });
        for (carried, effective) in [(None, 1), (Some(3), 3)] {
            let entry = prost::Message::decode(add.to_entry(1, carried)).unwrap();
            assert_eq!(MemberChange::learner_limit(&entry, 1), effective);
            assert_eq!(MemberChange::read(&entry).as_ref(), Ok(&add));
        }
    }
    use prost::Message;

    fn member(id: u64, url: &str, is_learner: bool) -> Member {
        Member {
            id,
            peer_urls: vec![url.into()],
            is_learner,
            ..Member::default()
        }
    }

    #[test]
    fn changes_are_validated_against_the_membership() {
        let mut state = State::default();
        let apply = |change: MemberChange, state: &mut State| -> Result<(), ChangeError> {
            let entry = raftpb::ConfChange::decode(change.to_entry(9, None)).unwrap();
            assert_eq!(MemberChange::read(&entry).unwrap(), change, "survives encoding");
            change.check(state, 1)?;
            change.apply(state);
            Ok(())
        };
        assert_eq!(apply(MemberChange::Add(member(1, "http://a", false)), &mut state), Ok(()));
        assert_eq!(
            apply(MemberChange::Add(member(1, "http://b", false)), &mut state),
            Err(ChangeError::Exists)
        );
        assert_eq!(
            apply(MemberChange::Add(member(2, "http://a", false)), &mut state),
            Err(ChangeError::PeerUrlExists)
        );
        assert_eq!(apply(MemberChange::Add(member(2, "http://b", true)), &mut state), Ok(()));
        assert_eq!(
            apply(MemberChange::Add(member(3, "http://c", true)), &mut state),
            Err(ChangeError::TooManyLearners)
        );
        assert_eq!(state.conf_state().learners, [2]);
        assert_eq!(apply(MemberChange::Promote(1), &mut state), Err(ChangeError::NotLearner));
        assert_eq!(apply(MemberChange::Promote(2), &mut state), Ok(()));
        assert_eq!(state.conf_state().voters, [1, 2]);
        assert_eq!(
            apply(MemberChange::Update(member(2, "http://a", false)), &mut state),
            Err(ChangeError::PeerUrlExists)
        );
        assert_eq!(apply(MemberChange::Update(member(2, "http://d", false)), &mut state), Ok(()));
        assert_eq!(apply(MemberChange::Remove(2), &mut state), Ok(()));
        assert_eq!(apply(MemberChange::Remove(2), &mut state), Err(ChangeError::Removed));
        assert_eq!(apply(MemberChange::Remove(7), &mut state), Err(ChangeError::NotFound));
        assert_eq!(
            apply(MemberChange::Add(member(2, "http://e", false)), &mut state),
            Err(ChangeError::Removed)
        );
    }

    #[test]
    fn mismatched_member_ids_are_rejected() {
        let change = raftpb::ConfChange {
            node_id: Some(4),
            context: Some(Bytes::from_static(br#"{"id":5,"peerURLs":[]}"#)),
            ..raftpb::ConfChange::default()
        };
        assert!(MemberChange::read(&change).is_err());
    }
}

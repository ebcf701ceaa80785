//! Coalesces the outgoing Raft messages of one or more steps.
//!
//! Each message costs both members a step and a response. Under load, a leader has new entries after nearly every
//! input. Consecutive appends to one peer are therefore merged, as if Raft had produced a single message.

use api::pb::raftpb::{Message, MessageType};

use crate::limits::MAX_MESSAGE_BYTES;

#[derive(Clone, Debug, Default)]
pub(super) struct Outgoing {
    messages: Vec<Message>,
    /// The bytes of entries in each message.
    sizes: Vec<u64>,
}

impl Outgoing {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn push(&mut self, mut message: Message) {
        let size = message.entries.iter().map(|entry| entry.data().len() as u64).sum();
        let last_similar = |messages: &[Message]| {
            messages
                .iter()
                .rposition(|other| other.to == message.to && other.r#type == message.r#type)
        };
        match message.r#type() {
            // The latest response to a leader supersedes the earlier ones.
            MessageType::MsgAppResp => {
                if let Some(at) = last_similar(&self.messages) {
                    self.messages[at] = message;
                    return;
                }
            }
            MessageType::MsgApp => {
                if let Some(at) = last_similar(&self.messages)
                    && self.sizes[at] + size <= MAX_MESSAGE_BYTES
                    && continues(&self.messages[at], &message)
                {
                    self.messages[at].entries.append(&mut message.entries);
                    self.messages[at].commit = message.commit;
                    self.sizes[at] += size;
                    return;
                }
            }
            _ => {}
        }
        self.messages.push(message);
        self.sizes.push(size);
    }

    pub(crate) fn take(&mut self) -> Vec<Message> {
        self.sizes.clear();
        std::mem::take(&mut self.messages)
    }
}

/// Whether an append begins where the one before it ends.
fn continues(before: &Message, append: &Message) -> bool {
    let end = before
        .entries
        .last()
        .map_or((before.index(), before.log_term()), |last| (last.index(), last.term()));
    before.term == append.term && end == (append.index(), append.log_term())
}

#[cfg(test)]
mod tests {
    use api::pb::raftpb::Entry;
    use bytes::Bytes;

    use super::*;

    fn message(kind: MessageType, to: u64, index: u64) -> Message {
        Message {
            r#type: Some(kind as i32),
            to: Some(to),
            index: Some(index),
            ..Message::default()
        }
    }

    fn append(to: u64, after: (u64, u64), entries: &[(u64, u64)], commit: u64) -> Message {
        let entry = |(index, term): &(u64, u64)| Entry {
            index: Some(*index),
            term: Some(*term),
            data: Some(Bytes::from_static(&[0; 400_000])),
            ..Entry::default()
        };
        Message {
            term: Some(3),
            log_term: Some(after.1),
            entries: entries.iter().map(entry).collect(),
            commit: Some(commit),
            ..message(MessageType::MsgApp, to, after.0)
        }
    }

    fn sent(messages: impl IntoIterator<Item = Message>) -> Vec<Message> {
        let mut outgoing = Outgoing::default();
        messages.into_iter().for_each(|message| outgoing.push(message));
        outgoing.take()
    }

    #[test]
    fn consecutive_appends_are_merged() {
        let sent = sent([
            append(1, (7, 2), &[], 6),
            append(2, (7, 2), &[(8, 3)], 6),
            append(1, (7, 2), &[(8, 3)], 7),
            append(1, (8, 3), &[], 8),
            append(1, (8, 3), &[(9, 3)], 8),
        ]);
        assert_eq!(sent, [append(1, (7, 2), &[(8, 3), (9, 3)], 8), append(2, (7, 2), &[(8, 3)], 6)]);
    }

    #[test]
    fn noncontiguous_or_large_appends_are_not_merged() {
        let elsewhere = [append(1, (7, 2), &[(8, 3)], 6), append(1, (9, 3), &[(10, 3)], 6)];
        assert_eq!(sent(elsewhere.clone()), elsewhere);
        let other_term = [append(1, (7, 2), &[(8, 2)], 6), append(1, (8, 3), &[(9, 3)], 6)];
        assert_eq!(sent(other_term.clone()), other_term);
        let large = [append(1, (7, 2), &[(8, 3), (9, 3)], 6), append(1, (9, 3), &[(10, 3)], 6)];
        assert_eq!(sent(large.clone()), large);
    }

    #[test]
    fn only_the_last_append_response_to_each_peer_is_sent() {
        let sent = sent([
            message(MessageType::MsgAppResp, 1, 4),
            message(MessageType::MsgAppResp, 2, 4),
            message(MessageType::MsgHeartbeatResp, 1, 0),
            message(MessageType::MsgHeartbeatResp, 1, 0),
            message(MessageType::MsgAppResp, 1, 5),
        ]);
        let expected = [
            message(MessageType::MsgAppResp, 1, 5),
            message(MessageType::MsgAppResp, 2, 4),
            message(MessageType::MsgHeartbeatResp, 1, 0),
            message(MessageType::MsgHeartbeatResp, 1, 0),
        ];
        assert_eq!(sent, expected);
    }
}

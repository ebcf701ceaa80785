//! The commands that deliver, drop and inject messages, and `stabilize`.

use api::pb::raftpb::{Message, MessageType};
use raft::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, Storage};

use super::{Environment, NodeIndex, describe};
use crate::raft::scripts::datadriven::Case;

/// Selects the messages to `id` for delivery, or for dropping. Local messages are never dropped.
#[derive(Clone, Copy)]
pub(crate) struct Recipient {
    pub id: u64,
    pub drop: bool,
}

impl Recipient {
    fn selects(&self, message: &Message, kind: Option<MessageType>) -> bool {
        message.to() == self.id && !(self.drop && is_local(message)) && kind.is_none_or(|kind| message.r#type() == kind)
    }
}

fn is_local(message: &Message) -> bool {
    let thread = |id| id == LOCAL_APPEND_THREAD || id == LOCAL_APPLY_THREAD;
    message.from() == message.to() || thread(message.from()) || thread(message.to())
}

impl Environment {
    /// `deliver-msgs 1 2 drop=(3,4) type=MsgApp`
    pub(crate) fn deliver_messages(&mut self, case: &Case) -> Result<(), String> {
        let mut recipients: Vec<Recipient> = case.keys().into_iter().map(|id| Recipient { id, drop: false }).collect();
        if let Some(dropped) = case.arg("drop") {
            for id in dropped.list() {
                assert!(
                    recipients.iter().all(|other| other.id != id),
                    "can't both deliver and drop msgs to {id}"
                );
                recipients.push(Recipient { id, drop: true });
            }
        }
        let kind = case.arg("type").map(|arg| {
            let name: String = arg.value();
            MessageType::from_str_name(&name).unwrap_or_else(|| panic!("unknown message type {name}"))
        });
        let handled: usize = recipients.into_iter().map(|recipient| self.deliver(kind, recipient)).sum();
        if handled == 0 {
            self.output.line("no messages");
        }
        Ok(())
    }

    /// Delivers or drops the messages in flight to one node, and returns their number.
    fn deliver(&mut self, kind: Option<MessageType>, recipient: Recipient) -> usize {
        let (selected, remaining) = std::mem::take(&mut self.messages)
            .into_iter()
            .partition::<Vec<_>, _>(|message| recipient.selects(message, kind));
        self.messages = remaining;
        let count = selected.len();
        for message in selected {
            if recipient.drop {
                self.output.write("dropped: ");
            }
            self.output.line(describe::message(&message));
            if recipient.drop {
                continue;
            }
            let at = recipient.id as usize - 1;
            if let Err(error) = self.nodes[at].raw.step(message) {
                self.output.line(error);
            }
        }
        count
    }

    /// `stabilize 1 2 log-level=none`: processes `Ready`, messages and storage work until the nodes are idle. Without
    /// IDs, it covers all nodes.
    pub(crate) fn stabilize_named(&mut self, case: &Case) -> Result<(), String> {
        let before = self.output.threshold();
        if let Some(level) = case.arg("log-level") {
            self.output.set_level(&level.value::<String>())?;
        }
        let mut named = self.named_nodes(case);
        if named.is_empty() {
            named = (0..self.nodes.len()).collect();
        }
        let result = self.stabilize(&named);
        self.output.set_threshold(before);
        result
    }

    fn stabilize(&mut self, nodes: &[NodeIndex]) -> Result<(), String> {
        loop {
            let mut done = true;
            for &at in nodes {
                if self.nodes[at].raw.has_ready() {
                    self.output.line(format_args!("> {} handling Ready", at + 1));
                    self.indented(|env| env.process_ready(at))?;
                    done = false;
                }
            }
            for &at in nodes {
                let recipient = Recipient {
                    id: at as u64 + 1,
                    drop: false,
                };
                if self.messages.iter().any(|message| recipient.selects(message, None)) {
                    self.output.line(format_args!("> {} receiving messages", at + 1));
                    self.indented(|env| env.deliver(None, recipient));
                    done = false;
                }
            }
            for &at in nodes {
                if !self.nodes[at].append_work.is_empty() {
                    self.output.line(format_args!("> {} processing append thread", at + 1));
                    while !self.nodes[at].append_work.is_empty() {
                        self.indented(|env| env.process_append_thread(at))?;
                    }
                    done = false;
                }
            }
            for &at in nodes {
                if !self.nodes[at].apply_work.is_empty() {
                    self.output.line(format_args!("> {} processing apply thread", at + 1));
                    while !self.nodes[at].apply_work.is_empty() {
                        self.indented(|env| env.process_apply_thread(at))?;
                    }
                    done = false;
                }
            }
            if done {
                return Ok(());
            }
        }
    }

    /// `send-snapshot 1 3`: queues a snapshot from node 1 to node 3.
    pub(crate) fn send_snapshot(&mut self, case: &Case) -> Result<(), String> {
        let (from, to): (usize, u64) = (case.key(0), case.key(1));
        let sender = &self.nodes[from - 1].raw;
        let message = Message {
            r#type: Some(MessageType::MsgSnap as i32),
            to: Some(to),
            from: Some(from as u64),
            term: Some(sender.basic_status().hard_state.term()),
            snapshot: Some(sender.storage().snapshot().map_err(|error| error.to_string())?),
            ..Message::default()
        };
        self.output.write(&describe::message(&message));
        self.messages.push(message);
        Ok(())
    }
}

//! Formats messages, entries and states as Go raft does in its test scripts.

use std::fmt::{self, Display, Formatter, Write};

use api::pb::raftpb::{ConfChange, ConfChangeV2, ConfState, Entry, EntryType, HardState, Message, Snapshot};
use prost::Message as _;
use raft::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, ReadState, Ready, SoftState, to_v2};

use super::super::changes::show_changes;

/// `Term:1 Vote:2 Commit:3`.
fn hard_state(state: &HardState) -> String {
    let mut text = format!("Term:{}", state.term());
    if state.vote() != 0 {
        push_fmt(&mut text, format_args!(" Vote:{}", state.vote()));
    }
    push_fmt(&mut text, format_args!(" Commit:{}", state.commit()));
    text
}

/// `Lead:1 State:StateLeader`.
fn soft_state(state: &SoftState) -> String {
    format!("Lead:{} State:{}", state.lead, state.role)
}

/// `Voters:[1 2 3] VotersOutgoing:[] Learners:[] LearnersNext:[] AutoLeave:false`.
fn conf_state(state: &ConfState) -> String {
    format!(
        "Voters:{} VotersOutgoing:{} Learners:{} LearnersNext:{} AutoLeave:{}",
        List(&state.voters),
        List(&state.voters_outgoing),
        List(&state.learners),
        List(&state.learners_next),
        state.auto_leave()
    )
}

/// `Index:4 Term:1 ConfState:...`.
fn snapshot(snapshot: &Snapshot) -> String {
    let metadata = snapshot.metadata.clone().unwrap_or_default();
    let members = metadata.conf_state.clone().unwrap_or_default();
    format!(
        "Index:{} Term:{} ConfState:{}",
        metadata.index(),
        metadata.term(),
        conf_state(&members)
    )
}

fn is_empty(snapshot: &Snapshot) -> bool {
    snapshot.metadata.as_ref().is_none_or(|metadata| metadata.index() == 0)
}

/// The contents of a `Ready`, one item per line.
pub(super) fn ready(ready: &Ready) -> String {
    let mut text = String::new();
    if let Some(state) = &ready.soft_state {
        push_fmt(&mut text, format_args!("{}\n", soft_state(state)));
    }
    if let Some(state) = &ready.hard_state {
        push_fmt(&mut text, format_args!("HardState {}\n", hard_state(state)));
    }
    if !ready.read_states.is_empty() {
        let show = |state: &ReadState| format!("{{{} {}}}", state.index, List(&state.request_ctx));
        let states: Vec<String> = ready.read_states.iter().map(show).collect();
        push_fmt(&mut text, format_args!("ReadStates {}\n", List(&states)));
    }
    if !ready.entries.is_empty() {
        push_fmt(&mut text, format_args!("Entries:\n{}", entries(&ready.entries)));
    }
    if let Some(newest) = ready.snapshot.as_ref().filter(|snapshot| !is_empty(snapshot)) {
        push_fmt(&mut text, format_args!("Snapshot {}\n", snapshot(newest)));
    }
    if !ready.committed_entries.is_empty() {
        push_fmt(&mut text, format_args!("CommittedEntries:\n{}", entries(&ready.committed_entries)));
    }
    if !ready.messages.is_empty() {
        text.push_str("Messages:\n");
        for one in &ready.messages {
            push_fmt(&mut text, format_args!("{}\n", message(one)));
        }
    }
    if text.is_empty() {
        return "<empty Ready>".to_owned();
    }
    format!("Ready MustSync={}:\n{text}", ready.must_sync)
}

/// `1->2 MsgApp Term:1 Log:1/11 Commit:11 Entries:[1/12 EntryNormal "x"]`.
pub(super) fn message(message: &Message) -> String {
    let mut text = String::new();
    push_message(&mut text, "", message);
    text
}

fn push_message(text: &mut String, indent: &str, message: &Message) {
    let kind = message.r#type().as_str_name();
    push_fmt(
        text,
        format_args!(
            "{indent}{}->{} {kind} Term:{} Log:{}/{}",
            target(message.from()),
            target(message.to()),
            message.term(),
            message.log_term(),
            message.index()
        ),
    );
    if message.reject() {
        push_fmt(text, format_args!(" Rejected (Hint: {})", message.reject_hint()));
    }
    if message.commit() != 0 {
        push_fmt(text, format_args!(" Commit:{}", message.commit()));
    }
    if message.vote() != 0 {
        push_fmt(text, format_args!(" Vote:{}", message.vote()));
    }
    match message.entries.as_slice() {
        [] => {}
        [only] => push_fmt(text, format_args!(" Entries:[{}]", entry(only))),
        many => {
            text.push_str(" Entries:[");
            for one in many {
                push_fmt(text, format_args!("\n{indent}  {}", entry(one)));
            }
            push_fmt(text, format_args!("\n{indent}]"));
        }
    }
    if let Some(carried) = message.snapshot.as_ref().filter(|snapshot| !is_empty(snapshot)) {
        push_fmt(text, format_args!("\n{indent}  Snapshot: {}", snapshot(carried)));
    }
    if !message.responses.is_empty() {
        text.push_str(" Responses:[");
        for response in &message.responses {
            text.push('\n');
            push_message(text, &format!("{indent}  "), response);
        }
        push_fmt(text, format_args!("\n{indent}]"));
    }
}

/// A node ID in hexadecimal, or the name of a special target.
fn target(id: u64) -> String {
    match id {
        0 => "None".to_owned(),
        LOCAL_APPEND_THREAD => "AppendThread".to_owned(),
        LOCAL_APPLY_THREAD => "ApplyThread".to_owned(),
        id => format!("{id:x}"),
    }
}

/// `1/12 EntryNormal "x"`, `1/4 EntryConfChange v2`.
fn entry(entry: &Entry) -> String {
    let number = entry.r#type.unwrap_or_default();
    let (kind, content) = match EntryType::try_from(number) {
        Ok(kind @ EntryType::EntryNormal) => {
            (kind.as_str_name().to_owned(), compat::strconv::quote_bytes(entry.data()))
        }
        Ok(kind @ EntryType::EntryConfChange) => {
            let change = ConfChange::decode(entry.data()).map(|change| show_changes(&to_v2(&change).changes));
            (kind.as_str_name().to_owned(), change.unwrap_or_else(|error| error.to_string()))
        }
        Ok(kind @ EntryType::EntryConfChangeV2) => {
            let change = ConfChangeV2::decode(entry.data()).map(|change| show_changes(&change.changes));
            (kind.as_str_name().to_owned(), change.unwrap_or_else(|error| error.to_string()))
        }
        Err(_) => (number.to_string(), String::new()),
    };
    let separator = if content.is_empty() { "" } else { " " };
    format!("{}/{} {kind}{separator}{content}", entry.term(), entry.index())
}

/// One [`entry`] per line.
pub(super) fn entries(entries: &[Entry]) -> String {
    let mut text = String::new();
    for one in entries {
        push_fmt(&mut text, format_args!("{}\n", entry(one)));
    }
    text
}

fn push_fmt(text: &mut String, part: fmt::Arguments<'_>) {
    text.write_fmt(part).expect("writing to a String cannot fail");
}

/// `[1 2 3]`.
struct List<'a, T>(&'a [T]);

impl<T: Display> Display for List<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (nth, item) in self.0.iter().enumerate() {
            let separator = if nth > 0 { " " } else { "" };
            write!(f, "{separator}{item}")?;
        }
        f.write_str("]")
    }
}

//! Formats configurations and their changes as Go raft does in its log lines.

use std::fmt::{self, Display, Formatter, Write};

use api::pb::raftpb::{ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

/// Bytes in double quotes, as Go's `%q` writes them.
struct Quoted<'a>(&'a [u8]);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for ch in chunk.valid().chars() {
                match ch {
                    '"' => f.write_str("\\\"")?,
                    '\\' => f.write_str("\\\\")?,
                    '\x07' => f.write_str("\\a")?,
                    '\x08' => f.write_str("\\b")?,
                    '\x0c' => f.write_str("\\f")?,
                    '\n' => f.write_str("\\n")?,
                    '\r' => f.write_str("\\r")?,
                    '\t' => f.write_str("\\t")?,
                    '\x0b' => f.write_str("\\v")?,
                    control if control < ' ' || control == '\x7f' => write!(f, "\\x{:02x}", control as u32)?,
                    control if control.is_control() => write!(f, "\\u{:04x}", control as u32)?,
                    plain => f.write_char(plain)?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        f.write_char('"')
    }
}

/// A configuration change, with absent fields shown as their defaults.
pub(crate) fn conf_change(change: &ConfChangeV2) -> String {
    let transition = name_of(change.transition.unwrap_or_default(), ConfChangeTransition::as_str_name);
    let mut text = format!("transition:{transition}");
    for single in &change.changes {
        let kind = name_of(single.r#type.unwrap_or_default(), ConfChangeType::as_str_name);
        let _ = write!(text, " changes:{{type:{kind} node_id:{}}}", single.node_id.unwrap_or_default());
    }
    if let Some(context) = change.context.as_ref().filter(|context| !context.is_empty()) {
        let _ = write!(text, " context:{}", Quoted(context));
    }
    text
}

/// An enum's name, or its number if it has none.
fn name_of<E: TryFrom<i32>>(number: i32, name: impl Fn(&E) -> &'static str) -> String {
    E::try_from(number).map_or_else(|_| number.to_string(), |value| name(&value).to_owned())
}

/// A configuration in single-line protobuf text format: `voters:1 voters:2 learners:3`. Unset fields are omitted.
pub(crate) struct ProtoText<'a>(pub &'a ConfState);

impl Display for ProtoText<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let lists = [
            ("voters", &self.0.voters),
            ("learners", &self.0.learners),
            ("voters_outgoing", &self.0.voters_outgoing),
            ("learners_next", &self.0.learners_next),
        ];
        let mut separator = "";
        for (name, id) in lists.into_iter().flat_map(|(name, ids)| ids.iter().map(move |id| (name, id))) {
            write!(f, "{separator}{name}:{id}")?;
            separator = " ";
        }
        match self.0.auto_leave {
            Some(leave) => write!(f, "{separator}auto_leave:{leave}"),
            None => Ok(()),
        }
    }
}

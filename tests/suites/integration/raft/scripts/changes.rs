//! The text form of configuration changes in the scripts: `v1 l2 r3 u4`.

use std::fmt::Write;

use api::pb::raftpb::{ConfChangeSingle, ConfChangeType};

/// Parses `v1 l2 r3 u4`: add voter, add learner, remove, update.
///
/// # Errors
/// A token is not one of those letters followed by a node ID.
pub(crate) fn parse_changes(text: &str) -> Result<Vec<ConfChangeSingle>, String> {
    text.split_whitespace()
        .map(|token| {
            let mut letters = token.chars();
            let (letter, number) = (letters.next(), letters.as_str());
            if number.is_empty() {
                return Err(format!("unknown token {token}"));
            }
            let kind = match letter {
                Some('v') => ConfChangeType::ConfChangeAddNode,
                Some('l') => ConfChangeType::ConfChangeAddLearnerNode,
                Some('r') => ConfChangeType::ConfChangeRemoveNode,
                Some('u') => ConfChangeType::ConfChangeUpdateNode,
                _ => return Err(format!("unknown input: {token}")),
            };
            let id = number
                .parse()
                .map_err(|_| format!("strconv.ParseUint: parsing {number:?}: invalid syntax"))?;
            Ok(ConfChangeSingle {
                r#type: Some(kind as i32),
                node_id: Some(id),
            })
        })
        .collect()
}

/// Formats changes in the syntax of [`parse_changes`].
pub(crate) fn show_changes(changes: &[ConfChangeSingle]) -> String {
    let mut text = String::new();
    for change in changes {
        let separator = if text.is_empty() { "" } else { " " };
        let letter = match ConfChangeType::try_from(change.r#type.unwrap_or_default()) {
            Ok(ConfChangeType::ConfChangeAddNode) => "v",
            Ok(ConfChangeType::ConfChangeAddLearnerNode) => "l",
            Ok(ConfChangeType::ConfChangeRemoveNode) => "r",
            Ok(ConfChangeType::ConfChangeUpdateNode) => "u",
            Err(_) => "unknown",
        };
        let _ = write!(text, "{separator}{letter}{}", change.node_id.unwrap_or_default());
    }
    text
}

//! Text forms of changes: `v1 l2 r3 u4` in test scripts, and `ConfChangeAddNode(1)` for diagnostics.

use std::fmt::Write;

use api::pb::raftpb::{ConfChangeSingle, ConfChangeType};

use super::single;

/// An invalid token in a list of changes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseChangesError {
    #[error("unknown token {0}")]
    Token(String),
    #[error("unknown input: {0}")]
    Letter(String),
    #[error("strconv.ParseUint: parsing \"{0}\": invalid syntax")]
    Number(String),
}

/// Parses `v1 l2 r3 u4`: add voter, add learner, remove, update.
///
/// # Errors
/// A token is not one of those letters followed by a node ID.
pub fn parse_changes(text: &str) -> Result<Vec<ConfChangeSingle>, ParseChangesError> {
    text.split_whitespace()
        .map(|token| {
            let mut letters = token.chars();
            let (letter, number) = (letters.next(), letters.as_str());
            if number.is_empty() {
                return Err(ParseChangesError::Token(token.to_owned()));
            }
            let kind = match letter {
                Some('v') => ConfChangeType::ConfChangeAddNode,
                Some('l') => ConfChangeType::ConfChangeAddLearnerNode,
                Some('r') => ConfChangeType::ConfChangeRemoveNode,
                Some('u') => ConfChangeType::ConfChangeUpdateNode,
                _ => return Err(ParseChangesError::Letter(token.to_owned())),
            };
            let id = number.parse().map_err(|_| ParseChangesError::Number(number.to_owned()))?;
            Ok(single(kind, id))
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

//! Rewrites the two kinds of input on which libyaml-safer 0.3.0 panics. Release builds abort on a panic, so the caller
//! cannot catch it.

use libyaml_safer::{Encoding, EventData, Parser};

use super::MAX_DEPTH;

/// Ends a last line that has no line break. The parser keeps this break (LINE SEPARATOR) unchanged in a block scalar,
/// so the caller can tell it from the file's newlines, and remove it again.
pub(super) const PADDING: char = '\u{2028}';

/// Text on which the parser does not panic.
pub(super) struct Guarded {
    text: String,
    /// The byte offset after [`PADDING`], if that was added.
    pub padding_end: Option<u64>,
}

impl Guarded {
    pub(crate) fn new(text: &str) -> Guarded {
        let mut text = text.to_owned();
        let mut padding_end = None;
        // The parser panics if the file ends within a line of a block scalar, or within an escape sequence.
        if !text.ends_with(['\n', '\r', PADDING]) {
            text.push(PADDING);
            padding_end = Some(text.len() as u64);
        }
        // It also panics on `[!tag, value]`, but reports any other character after a tag as a syntax error.
        if let Some(offset) = first_tag_before_comma(&text) {
            text.replace_range(offset.., "!{\n");
        }
        Guarded { text, padding_end }
    }

    pub(crate) fn parser(&self) -> Parser<&[u8]> {
        parser(self.text.as_bytes())
    }
}

fn parser(text: &[u8]) -> Parser<&[u8]> {
    let mut parser = Parser::new();
    parser.set_encoding(Encoding::Utf8);
    parser.set_input(text);
    parser
}

/// Only the parser knows whether a `!` starts a tag, or belongs to a value or a comment. So it reads a copy with `@` in
/// place of each suspect `!`. That character is ordinary in values and comments, and an error at the start of a token.
fn first_tag_before_comma(text: &str) -> Option<usize> {
    let masked = mask_suspects(text);
    let mut parser = parser(&masked);
    let mut depth = 0;
    // The caller rejects deeper nesting, on which the parser takes quadratic time.
    while depth <= MAX_DEPTH + 1 {
        match parser.parse().map(|event| event.data) {
            Ok(EventData::StreamEnd) => break,
            Ok(EventData::SequenceStart { .. } | EventData::MappingStart { .. }) => depth += 1,
            Ok(EventData::SequenceEnd | EventData::MappingEnd) => depth -= 1,
            Ok(_) => {}
            Err(error) => {
                let offset = error.problem_mark()?.index as usize;
                return (masked.get(offset) != text.as_bytes().get(offset)).then_some(offset);
            }
        }
    }
    None
}

/// Replaces each `!` that a comma follows within the same word. A verbatim tag, `!<...>`, may contain commas.
fn mask_suspects(text: &str) -> Vec<u8> {
    let mut masked = text.as_bytes().to_vec();
    let mut comma_follows = false;
    let mut comma_follows_verbatim = false;
    for (offset, character) in text.char_indices().rev() {
        let rest = &text[offset..];
        match character {
            ',' => comma_follows = true,
            '>' => comma_follows_verbatim = rest.starts_with(">,"),
            '!' if rest.starts_with("!<") && !comma_follows_verbatim => {}
            '!' if comma_follows => masked[offset] = b'@',
            _ if character.is_whitespace() => {
                comma_follows = false;
                comma_follows_verbatim = false;
            }
            _ => {}
        }
    }
    masked
}

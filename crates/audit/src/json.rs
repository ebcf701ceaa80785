//! The fields of a JSON object that stays on one line, and is safe to print in a terminal.

use std::fmt::Display;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Keeps one request from filling the queue. No credentials are needed to send a denied request with a long key.
pub(crate) const MAX_TEXT_BYTES: usize = 4096;

/// Each field is followed by a comma, until [`Fields::close`].
#[derive(Clone, Default)]
pub(crate) struct Fields(pub Vec<u8>);

impl Fields {
    pub(crate) fn raw(&mut self, text: &str) -> &mut Fields {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    fn name(&mut self, name: &str) -> &mut Fields {
        self.raw("\"").raw(name).raw("\":")
    }

    pub(crate) fn number(&mut self, name: &str, value: impl Display) -> &mut Fields {
        let _ = write!(self.name(name).0, "{value},");
        self
    }

    /// For text that needs no escapes.
    pub(crate) fn plain(&mut self, name: &str, value: impl Display) -> &mut Fields {
        let _ = write!(self.name(name).0, "\"{value}\",");
        self
    }

    /// IDs are hexadecimal, as etcdctl prints them.
    pub(crate) fn id(&mut self, name: &str, id: u64) -> &mut Fields {
        self.plain(name, format_args!("{id:x}"))
    }

    /// Adds `NAME_length` if the text is truncated, and `NAME_base64` if it is not UTF-8.
    pub(crate) fn text(&mut self, name: &str, value: impl AsRef<[u8]>) -> &mut Fields {
        let value = value.as_ref();
        let kept = &value[..value.len().min(MAX_TEXT_BYTES)];
        self.name(name).raw("\"");
        if kept.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')) {
            self.0.extend_from_slice(kept);
            self.raw("\",");
        } else {
            let text = String::from_utf8_lossy(kept);
            text.chars().for_each(|c| self.escape(c));
            self.raw("\",");
            if text.as_bytes() != kept {
                self.plain(&format!("{name}_base64"), STANDARD.encode(kept));
            }
        }
        if kept.len() < value.len() {
            self.number(&format!("{name}_length"), value.len());
        }
        self
    }

    fn escape(&mut self, c: char) {
        // Beyond JSON's rules: C1 controls, line separators, and the marks that reorder text.
        let is_unsafe = c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let _ = match c {
            '"' | '\\' => write!(self.0, "\\{c}"),
            '\n' => write!(self.0, "\\n"),
            _ if is_unsafe => write!(self.0, "\\u{:04x}", u32::from(c)),
            _ => write!(self.0, "{c}"),
        };
    }

    pub(crate) fn open_array(&mut self, name: &str) -> &mut Fields {
        self.name(name).raw("[")
    }

    /// Ends an object or an array with this text.
    pub(crate) fn close(&mut self, end: &str) -> &mut Fields {
        self.0.pop_if(|last| *last == b',');
        self.raw(end)
    }
}

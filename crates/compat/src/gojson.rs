//! JSON as Go's `encoding/json` writes it. For protobuf messages, see [`crate::protojson::encode_struct`].

use serde::Serialize;

/// Encodes compact JSON, with Go's HTML-safe escaping of strings.
///
/// # Panics
/// If a map has keys that are not strings, which is a bug in the caller.
pub fn encode(value: &impl Serialize) -> String {
    let text = serde_json::to_string(value).expect("map keys are strings");
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            // In JSON, these can only occur inside strings.
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => out.push_str(&format!("\\u{:04x}", c as u32)),
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #[test]
    fn escapes_html_characters() {
        assert_eq!(
            super::encode(&("a<b>&\u{2028}\"é", 1u64, None::<u8>)),
            r#"["a\u003cb\u003e\u0026\u2028\"é",1,null]"#
        );
    }
}

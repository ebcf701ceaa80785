//! Lines like `"Revision" : 5`, which the tools print for `-w fields`.

use std::fmt::{Display, Write};

use crate::strconv::quote_bytes;

/// Appends a line with an unquoted value: a number, a boolean or an enum name.
pub fn plain(out: &mut String, name: &str, value: impl Display) {
    // Writing into a String cannot fail.
    let _ = writeln!(out, "\"{name}\" : {value}");
}

/// Appends a line with a string or bytes, quoted like Go's `%q`.
pub fn quoted(out: &mut String, name: &str, value: impl AsRef<[u8]>) {
    plain(out, name, quote_bytes(value.as_ref()));
}

#[cfg(test)]
mod tests {
    #[test]
    fn formats_plain_and_quoted_fields() {
        let mut out = String::new();
        super::plain(&mut out, "Revision", 5);
        super::quoted(&mut out, "Key", b"a\xff");
        assert_eq!(out, "\"Revision\" : 5\n\"Key\" : \"a\\xff\"\n");
    }
}

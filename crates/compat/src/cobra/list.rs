//! Parses a list flag as pflag does, as one CSV record: a quoted item may contain commas, and a newline ends the list.

const BARE_QUOTE: &str = "bare \" in non-quoted field";
const BAD_QUOTE: &str = "extraneous or missing \" in quoted-field";

/// Splits a list into its items.
///
/// # Errors
/// The message of Go's `encoding/csv`.
pub(crate) fn parse(text: &str) -> Result<Vec<String>, String> {
    let text = text.replace("\r\n", "\n");
    let text = text.strip_suffix('\r').unwrap_or(&text);
    let error_at = |at: usize, reason: &str| {
        let line = text[..at].matches('\n').count() + 1;
        let column = at - text[..at].rfind('\n').map_or(0, |newline| newline + 1) + 1;
        Err(format!("parse error on line {line}, column {column}: {reason}"))
    };
    let mut at = text.len() - text.trim_start_matches('\n').len();
    if at == text.len() {
        return Err("EOF".to_owned());
    }
    let mut items = Vec::new();
    loop {
        let mut item = String::new();
        if text[at..].starts_with('"') {
            at += 1;
            loop {
                let Some(quote) = text[at..].find('"') else {
                    return error_at(text.len(), BAD_QUOTE);
                };
                item.push_str(&text[at..at + quote]);
                at += quote + 1;
                match text[at..].chars().next() {
                    Some('"') => {
                        item.push('"');
                        at += 1;
                    }
                    Some(',' | '\n') | None => break,
                    Some(_) => return error_at(at - 1, BAD_QUOTE),
                }
            }
        } else {
            let end = text[at..].find([',', '\n']).map_or(text.len(), |end| at + end);
            item.push_str(&text[at..end]);
            if let Some(quote) = item.find('"') {
                return error_at(at + quote, BARE_QUOTE);
            }
            at = end;
        }
        items.push(item);
        if !text[at..].starts_with(',') {
            return Ok(items);
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_as_pflag() {
        for (text, want) in [
            ("a", Ok(vec!["a"])),
            ("a,b,", Ok(vec!["a", "b", ""])),
            ("a, b", Ok(vec!["a", " b"])),
            ("a:1\n", Ok(vec!["a:1"])),
            ("\n\na\r\n", Ok(vec!["a"])),
            ("a\nb", Ok(vec!["a"])),
            ("\"http://a:1\",b", Ok(vec!["http://a:1", "b"])),
            ("\"a,b\",\"c\"\"d\"", Ok(vec!["a,b", "c\"d"])),
            ("\n", Err("EOF")),
            ("a,b\"c\"", Err("parse error on line 1, column 4: bare \" in non-quoted field")),
            (
                "\"a\"b",
                Err("parse error on line 1, column 3: extraneous or missing \" in quoted-field"),
            ),
            (
                "\"ab",
                Err("parse error on line 1, column 4: extraneous or missing \" in quoted-field"),
            ),
        ] {
            let want = want.map(|items| items.into_iter().map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(parse(text), want.map_err(str::to_owned), "{text:?}");
        }
    }
}

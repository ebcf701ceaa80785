//! Reads and tokenizes the input lines of `txn` and `watch -i` as etcd's etcdctl does. Keys and values are bytes in any
//! encoding.

use std::ffi::OsString;
use std::io::{self, BufRead as _};
use std::os::unix::ffi::OsStringExt as _;

use compat::strconv::unquote_prefix;

use crate::exit::{Exit, INPUT};

/// Some editors put this before the first line of a file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Lines from stdin.
#[derive(Default)]
pub(crate) struct Lines {
    has_input: bool,
}

impl Lines {
    /// The next line, without its newline. `None` at the end of input, also if the last line has no newline.
    ///
    /// # Errors
    /// Stdin cannot be read.
    pub(crate) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        io::stdin().lock().read_until(b'\n', &mut line)?;
        let is_first = !self.has_input;
        self.has_input |= !line.is_empty();
        if is_first && line.starts_with(BYTE_ORDER_MARK) {
            line.drain(..BYTE_ORDER_MARK.len());
        }
        Ok((line.pop() == Some(b'\n')).then_some(line))
    }

    /// Whether any byte has been read.
    pub(crate) fn had_input(&self) -> bool {
        self.has_input
    }
}

/// Splits a line at ASCII whitespace. Quotes group words, and double quotes support Go's escapes.
///
/// # Errors
/// An escape is invalid in Go. The line is rejected, so that a partial value is never written.
pub(crate) fn split(line: &[u8]) -> Result<Vec<OsString>, Exit> {
    let mut words = Vec::new();
    let mut at = 0;
    while let Some(first) = line.get(at) {
        let rest = &line[at..];
        let (word, length) = match first {
            b'"' => match length_in_quotes(rest) {
                Some(length) => {
                    let (word, _) = unquote_prefix(rest).ok_or_else(|| Exit::new(INPUT, "invalid syntax"))?;
                    (Some(word), length)
                }
                // An unclosed quote is skipped.
                None => (None, 1),
            },
            b'\'' => match rest[1..].iter().position(|byte| *byte == b'\'') {
                Some(end) => (Some(rest[1..=end].to_vec()), end + 2),
                None => (None, 1),
            },
            blank if blank.is_ascii_whitespace() => (None, 1),
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                (Some(rest[..end].to_vec()), end)
            }
        };
        words.extend(word.map(OsString::from_vec));
        at += length;
    }
    Ok(words)
}

/// The length of a double-quoted string, including both quotes; `None` if it is not closed.
fn length_in_quotes(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// The parts of `"key") operator "value"`, as far as the text matches that form.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub key: Vec<u8>,
    pub operator: Vec<u8>,
    pub value: Option<Vec<u8>>,
}

/// Parses the part of a comparison after its opening parenthesis.
pub(crate) fn parse_comparison(text: &[u8]) -> Comparison {
    let mut comparison = Comparison::default();
    let Some((key, rest)) = quoted(trim_start(text)) else {
        return comparison;
    };
    comparison.key = key;
    let Some(rest) = rest.strip_prefix(b")") else { return comparison };
    let operator = trim_start(rest);
    if operator.len() < rest.len() {
        let (operator, rest) = operator.split_at(first_space(operator));
        comparison.operator = operator.to_vec();
        comparison.value = quoted(trim_start(rest)).map(|(value, _)| value);
    }
    comparison
}

/// A Go string in double quotes or backquotes, and what follows it.
fn quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let Some(raw) = text.strip_prefix(b"`") else {
        return unquote_prefix(text);
    };
    let end = raw.iter().position(|byte| *byte == b'`')?;
    Some((raw[..end].to_vec(), &raw[end + 1..]))
}

/// Trims Unicode whitespace, and tolerates invalid UTF-8.
pub(crate) fn trim(text: &[u8]) -> &[u8] {
    let text = trim_start(text);
    let last = text.utf8_chunks().last().filter(|chunk| chunk.invalid().is_empty());
    let space = last.map_or(0, |chunk| chunk.valid().len() - chunk.valid().trim_end().len());
    &text[..text.len() - space]
}

fn trim_start(text: &[u8]) -> &[u8] {
    let first = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    &text[first.len() - first.trim_start().len()..]
}

fn first_space(text: &[u8]) -> usize {
    let mut before = 0;
    for chunk in text.utf8_chunks() {
        if let Some(at) = chunk.valid().find(char::is_whitespace) {
            return before + at;
        }
        before += chunk.valid().len() + chunk.invalid().len();
    }
    before
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    /// The golden file has lines that `tests/suites/golden/words.go` generated, with the results of etcd's etcdctl: the words
    /// (`null` for a rejected line), or as much of a comparison's key, operator and value as it parsed.
    #[test]
    fn lines_parse_as_in_go() {
        let mut text = String::new();
        flate2::read::GzDecoder::new(&include_bytes!("../../../tests/data/golden/words.jsonl.gz")[..])
            .read_to_string(&mut text)
            .unwrap();
        let bytes = |value: &serde_json::Value| compat::protojson::base64_decode(value.as_str().unwrap()).unwrap();
        let mut checked = 0;
        for line in text.lines() {
            let step: serde_json::Value = serde_json::from_str(line).unwrap();
            let input = bytes(&step["line"]);
            // In double quotes, Go replaces each invalid UTF-8 byte with U+FFFD, whereas we keep it. So compare
            // lossily.
            let replaced = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            if let Some(want) = step.get("words") {
                let got = split(&input)
                    .ok()
                    .map(|words| words.into_iter().map(OsString::into_vec).collect::<Vec<_>>());
                let want = want.as_array().map(|words| words.iter().map(bytes).collect::<Vec<_>>());
                let texts = |words: &Option<Vec<Vec<u8>>>| {
                    words
                        .as_ref()
                        .map(|words| words.iter().map(|word| replaced(word)).collect::<Vec<_>>())
                };
                assert_eq!(texts(&got), texts(&want), "{}", replaced(&input));
            } else {
                let want = ["key", "operator", "value"].map(|name| step.get(name).map(|part| replaced(&bytes(part))));
                let got = parse_comparison(&input);
                let value = got.value.as_deref().map(replaced);
                let got = [Some(replaced(&got.key)), Some(replaced(&got.operator)), value];
                assert_eq!(got, want, "{}", replaced(&input));
            }
            checked += 1;
        }
        assert!(checked >= 1500, "{checked} lines");
    }

    #[test]
    fn invalid_utf8_is_preserved() {
        assert_eq!(
            split(b"put k \"caf\xe9\" caf\xe9").unwrap()[2..],
            [OsString::from_vec(b"caf\xe9".to_vec()), OsString::from_vec(b"caf\xe9".to_vec())]
        );
        assert_eq!(trim(b" \xe9 \xff "), b"\xe9 \xff");
    }
}

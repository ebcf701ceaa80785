//! The expected results are those of etcd 3.7.4 for the same input.

use world::Rng;

use super::*;

/// Formats a value in a JSON-like notation.
fn render(value: &Value) -> String {
    let join = |parts: Vec<String>| parts.join(",");
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Text(text) => format!("{text:?}"),
        Value::List(parts) => format!("[{}]", join(parts.iter().map(|part| render(&part.value)).collect())),
        Value::Map(map) => format!(
            "{{{}}}",
            join(map.iter().map(|(key, node)| format!("{key}:{}", render(&node.value))).collect())
        ),
    }
}

fn read_text(text: &str) -> String {
    match read(text.as_bytes()) {
        Ok(document) => render(&document.root.value),
        Err(error) => error.to_string(),
    }
}

#[test]
fn scalars() {
    for (text, value) in [
        ("8_589_934_592", "8589934592"),
        ("0x10", "16"),
        ("010", "8"),
        ("0o10", "8"),
        ("0b101", "5"),
        ("-0b1", "-1"),
        ("09", "9.0"),
        ("1_", "1"),
        ("_1", "\"_1\""),
        ("+7", "7"),
        ("0X1F", "31"),
        ("1e3", "1000.0"),
        ("1.", "1.0"),
        (".5", "0.5"),
        ("1:30", "\"1:30\""),
        ("1,000", "\"1,000\""),
        ("18446744073709551615", "18446744073709551615"),
        ("99999999999999999999", "1e20"),
        ("2024-01-01", "\"2024-01-01\""),
        ("'7'", "\"7\""),
        ("!!int '7'", "7"),
        ("!!float 7", "7.0"),
        ("!!str 7", "\"7\""),
        ("! 7", "\"7\""),
        ("!x 7", "\"7\""),
        ("Yes", "true"),
        ("oFF", "\"oFF\""),
        ("n", "false"),
        ("~", "null"),
        ("'~'", "\"~\""),
        ("a#b", "\"a#b\""),
        ("|-\n  abc", "\"abc\""),
        ("|\n  abc", "\"abc\""),
        ("|+\n  abc", "\"abc\""),
        ("|\n  abc\n", "\"abc\\n\""),
        ("|\n  abc\n  ", "\"abc\\n\""),
        (".inf", "json: unsupported value: +Inf"),
        ("!!int yes", "yaml: cannot decode !!bool `yes` as a !!int"),
        ("!!binary Nw==", "yaml: !!binary is not supported; use plain text"),
    ] {
        assert_eq!(read_text(text), value, "{text}");
    }
}

/// A file that is truncated at any point yields a value or an error.
#[test]
fn truncated_input_does_not_panic() {
    let text = "%YAML 1.1\n--- # first\na: &a !!str 'it''s'\n\"b\\x41\\\n  c\": *a\nc: |+2\n   text\n\n  more\nd: \
                 >-\r\n  folded\r\n  é\n? [x, {y: 'z'}, \"q\"]\n: - 1\n  - <<: {k: ~}\n...\n---\n- !<tag:x> last\n";
    for (end, _) in text.char_indices() {
        read_text(&text[..end]);
    }
}

#[test]
fn a_block_scalar_may_end_the_file_without_a_newline() {
    for (text, value) in [
        ("# für\n|\n  abc", "abc"),
        (">\n  é", "é"),
        ("|\n  abc\u{2028}", "abc\u{2028}"),
        ("|\n  abc\n    ", "abc\n  "),
        ("|\n  abc\n  \t", "abc\n\t"),
        ("|\n  abc\n  \u{a0}", "abc\n\u{a0}"),
        ("|+\n  abc\n  ", "abc\n"),
        ("|-\n  abc\n  ", "abc"),
    ] {
        assert_eq!(read_text(text), format!("{value:?}"), "{text:?}");
    }
}

#[test]
fn a_tag_before_a_comma_is_a_syntax_error() {
    // Unless the tag is verbatim, etcd reads the comma as a part of it, and reports a later syntax error.
    for value in ["[!<a>, b]", "[!a,b]", "{é: !!str, b: c}", "[!,]", "['!a,',!<a,b>,]"] {
        let error = read(format!("# no!, no\nname: {value}").as_bytes()).unwrap_err();
        assert_eq!(error.to_string(), "yaml: line 2: did not find expected whitespace or line break");
    }
    for (text, value) in [
        ("a: x!y,z # [!a,b]", r#"{a:"x!y,z"}"#),
        ("[a!,'[!b,', !!str 1,2]", r#"["a!","[!b,","1",2]"#),
        ("|-\n  [!a,b]\n", r#""[!a,b]""#),
        ("[!<tag:yaml.org,2002:str> 7]", r#"["7"]"#),
        ("a: 1\n---\n[!a,b]", "{a:1}"),
    ] {
        assert_eq!(read_text(text), value, "{text}");
    }
}

#[test]
fn random_punctuation_does_not_panic() {
    let parts = [
        "!", "!!", "!<", ">", ",", "[", "]", "{", "}", "a", "é", ": ", "- ", "? ", " ", "  ", "\t", "\n", "\r", "|",
        "|\n ", "+", "2", "'", "\"", "\\", "#", "&", "*", "%", "@", "%TAG ", "\n---\n", "\n...\n", "\u{85}", "\u{a0}",
        "\u{feff}",
    ];
    let mut rng = world::SplitMix(1);
    for _ in 0..50_000 {
        let text: String = (0..=rng.below(12)).map(|_| parts[rng.below(parts.len() as u64) as usize]).collect();
        assert!(std::panic::catch_unwind(|| read_text(&text)).is_ok(), "{text:?}");
    }
}

#[test]
fn merge_keys_apply_in_document_order() {
    for (text, value) in [
        ("a: &a {x: 1, z: 2}\n<<: *a\nx: 3\n", "{a:{x:1,z:2},x:3,z:2}"),
        ("x: 3\n<<: {x: 1}\n", "{x:1}"),
        ("a: &a {x: 1}\nb: &b {x: 2, z: 5}\n<<: [*a, *b]\n", "{a:{x:1},b:{x:2,z:5},x:1,z:5}"),
        ("a: &a {x: 1}\nb: &b {<<: *a, z: 2}\n<<: *b\n", "{a:{x:1},b:{x:1,z:2},x:1,z:2}"),
        ("'<<': {x: 1}\n", "{<<:{x:1}}"),
        ("<<: 7\n", "yaml: map merge requires map or sequence of maps as the value"),
        (
            "a: &a 5\n<<: [*a]\n",
            "yaml: map merge requires map or sequence of maps as the value",
        ),
        ("a: &a 1\nb: &a 2\nc: *a\n", "{a:1,b:2,c:2}"),
        ("a: *b\n", "yaml: unknown anchor 'b' referenced"),
        ("a: &a [*a]\n", "yaml: anchor 'a' value contains itself"),
        ("a: &a {<<: *a}\n", "yaml: anchor 'a' value contains itself"),
        ("x: 1\nx: 2\n7: a\non: b\n", "{7:\"a\",true:\"b\",x:2}"),
    ] {
        assert_eq!(read_text(text), value, "{text}");
    }
}

#[test]
fn reads_only_the_first_document() {
    for (text, rest) in [
        ("a: 1\n", None),
        ("a: 1\n---\n", None),
        ("---\na: 1\n...\n", None),
        ("a: 1\n---\na: 2\n", Some(3)),
        ("a: 1\n...\nb: 2\n", Some(3)),
        ("a: 1\n---\n[\n", Some(3)),
    ] {
        let document = read(text.as_bytes()).unwrap();
        assert_eq!((render(&document.root.value).as_str(), document.rest), ("{a:1}", rest), "{text}");
    }
    assert_eq!(read_text("---\n---\na: 1\n"), "null");
    assert_eq!(read_text(""), "null");
    assert_eq!(read_text("# nothing\n"), "null");
}

#[test]
fn encodings() {
    let utf16 = |bom: [u8; 2], unit: fn(u16) -> [u8; 2]| {
        bom.into_iter().chain("a: ü\r\n".encode_utf16().flat_map(unit)).collect::<Vec<u8>>()
    };
    for bytes in [
        "\u{feff}a: ü\n".as_bytes().to_vec(),
        utf16([0xff, 0xfe], u16::to_le_bytes),
        utf16([0xfe, 0xff], u16::to_be_bytes),
    ] {
        assert_eq!(render(&read(&bytes).unwrap().root.value), "{a:\"ü\"}", "{bytes:x?}");
    }
    for (bytes, line, text) in [
        (&b"a: 1\n# f\xfcr\n"[..], Some(2), "yaml: invalid leading UTF-8 octet"),
        (b"a: 1\na: t\xf6k\n", Some(2), "yaml: incomplete UTF-8 octet sequence"),
        (b"\xff\xfea\0b", None, "yaml: unexpected low surrogate area"),
        (b"a: \0\n", None, "yaml: control characters are not allowed"),
    ] {
        let error = read(bytes).unwrap_err();
        assert_eq!((error.line, error.to_string().as_str()), (line, text), "{bytes:x?}");
    }
}

#[test]
fn syntax_errors_have_a_line() {
    for (text, line, message) in [
        ("name: [unclosed\n", 2, "yaml: line 1: did not find expected ',' or ']'"),
        ("\tname: x\n", 1, "yaml: found character that cannot start any token"),
        ("a: 1\nb:tok\nc: 2\n", 3, "yaml: line 3: could not find expected ':'"),
        ("a: 1\nb: c: d\n", 2, "yaml: line 2: mapping values are not allowed in this context"),
    ] {
        let error = read(text.as_bytes()).unwrap_err();
        assert_eq!((error.line, error.to_string().as_str()), (Some(line), message), "{text}");
    }
}

#[test]
fn limits_alias_expansion_and_depth() {
    let mut text = "a: &a [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for (one, next) in ('a'..'j').zip('b'..='j') {
        text.push_str(&format!(
            "{next}: &{next} [*{one},*{one},*{one},*{one},*{one},*{one},*{one},*{one},*{one},*{one}]\n"
        ));
    }
    assert_eq!(read_text(&text), "yaml: document contains excessive aliasing");
    assert_eq!(read_text(&"[".repeat(5000)), "yaml: exceeded max depth of 100");
}

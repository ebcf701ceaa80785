//! Parses and runs scripts in Go's datadriven format: a directive, `----`, and the expected output.
//!
//! A directive is one line, `command key key=value key=(value, value)`, which a trailing backslash continues. The lines
//! between it and `----` are its input. The expected output ends at a blank line. If it begins with a second `----`, it
//! ends at two such lines instead. `#` starts a comment line.

use std::fmt::Write;
use std::path::Path;
use std::str::FromStr;

/// One directive and its expected output.
pub(crate) struct Case {
    /// The directive's line number, starting at 1.
    pub line: usize,
    pub command: String,
    pub args: Vec<Arg>,
    pub input: String,
    pub expected: String,
    /// The zero-based lines of the expected output, including its separators.
    expected_lines: std::ops::Range<usize>,
}

/// `key`, `key=value` or `key=(value, value)`.
#[derive(Debug)]
pub(crate) struct Arg {
    pub key: String,
    pub values: Vec<String>,
}

impl Arg {
    pub(crate) fn value<T: FromStr>(&self) -> T {
        let [value] = self.values.as_slice() else {
            panic!("{} takes one value, not {:?}", self.key, self.values);
        };
        parse(value)
    }

    pub(crate) fn list<T: FromStr>(&self) -> Vec<T> {
        self.values.iter().map(|value| parse(value)).collect()
    }
}

/// Parses a script argument. Panics if it is invalid, because scripts are trusted test data.
pub(crate) fn parse<T: FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("can't read {text:?} in a script"))
}

impl Case {
    /// Parses the key of the argument at position `nth`.
    pub(crate) fn key<T: FromStr>(&self, nth: usize) -> T {
        parse(
            &self
                .args
                .get(nth)
                .unwrap_or_else(|| panic!("{} lacks an argument", self.command))
                .key,
        )
    }

    /// All arguments without values.
    pub(crate) fn keys<T: FromStr>(&self) -> Vec<T> {
        self.args
            .iter()
            .filter(|arg| arg.values.is_empty())
            .map(|arg| parse(&arg.key))
            .collect()
    }

    pub(crate) fn arg(&self, key: &str) -> Option<&Arg> {
        self.args.iter().find(|arg| arg.key == key)
    }
}

/// Reads a whole script.
pub(crate) fn read(file: &Path) -> Vec<Case> {
    let text = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let lines: Vec<&str> = text.lines().collect();
    let mut cases = Vec::new();
    let mut at = 0;
    while at < lines.len() {
        let line = at + 1;
        let mut directive = lines[at].trim().to_owned();
        at += 1;
        if directive.is_empty() || directive.starts_with('#') {
            continue;
        }
        while directive.ends_with('\\') && at < lines.len() {
            directive.pop();
            directive = format!("{} {}", directive, lines[at].trim());
            at += 1;
        }
        let input_at = at;
        while at < lines.len() && lines[at] != "----" {
            at += 1;
        }
        let input = lines[input_at..at].join("\n").trim().to_owned();
        let separator = at;
        let expected = read_expected(&lines, &mut at);
        let (command, args) = parse_directive(&directive);
        let expected_lines = separator.min(lines.len())..at;
        cases.push(Case {
            line,
            command,
            args,
            input,
            expected,
            expected_lines,
        });
    }
    cases
}

/// Reads the expected output that starts with the separator at `at`, and advances `at` past it.
fn read_expected(lines: &[&str], at: &mut usize) -> String {
    *at += 1;
    let mut expected = String::new();
    if lines.get(*at) == Some(&"----") {
        *at += 1;
        while *at < lines.len() && !(lines[*at] == "----" && lines.get(*at + 1) == Some(&"----")) {
            expected += lines[*at];
            expected.push('\n');
            *at += 1;
        }
        *at = (*at + 2).min(lines.len());
    } else {
        while *at < lines.len() && !lines[*at].trim().is_empty() {
            expected += lines[*at];
            expected.push('\n');
            *at += 1;
        }
    }
    *at = (*at).min(lines.len());
    expected
}

fn parse_directive(text: &str) -> (String, Vec<Arg>) {
    let (command, mut rest) = text.split_once(' ').unwrap_or((text, ""));
    let mut args = Vec::new();
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return (command.to_owned(), args);
        }
        let end = rest.find([' ', '=']).unwrap_or(rest.len());
        let (key, after) = rest.split_at(end);
        let mut values = Vec::new();
        rest = after;
        if let Some(value) = after.strip_prefix('=') {
            if let Some(list) = value.strip_prefix('(') {
                let (list, after) = list.split_once(')').unwrap_or_else(|| panic!("unclosed list in {text:?}"));
                values.extend(list.split(',').map(|value| value.trim().to_owned()));
                rest = after;
            } else {
                let end = value.find(' ').unwrap_or(value.len());
                values.push(value[..end].to_owned());
                rest = &value[end..];
            }
        }
        args.push(Arg {
            key: key.to_owned(),
            values,
        });
    }
}

/// Runs a script. `handle` returns each case's output. Returns a report for every case whose output differs.
pub(crate) fn run(file: &Path, mut handle: impl FnMut(&Case) -> String) -> Vec<String> {
    let cases = read(file);
    assert!(!cases.is_empty(), "{} holds no case", file.display());
    let mut mismatches = Vec::new();
    let mut outputs = Vec::new();
    for case in &cases {
        let mut actual = handle(case);
        if !actual.is_empty() && !actual.ends_with('\n') {
            actual.push('\n');
        }
        if actual != case.expected {
            mismatches.push(describe_mismatch(file, case, &actual));
        }
        outputs.push(actual);
    }
    if !mismatches.is_empty()
        && std::env::var_os("RAFT_SCRIPTS_REWRITE").is_some()
        && file.starts_with(env!("CARGO_MANIFEST_DIR"))
    {
        rewrite(file, &cases, &outputs);
    }
    mismatches
}

/// Shows the expected and the actual output, from two lines before the first difference.
fn describe_mismatch(file: &Path, case: &Case, actual: &str) -> String {
    let same = case
        .expected
        .lines()
        .zip(actual.lines())
        .take_while(|(one, other)| one == other)
        .count();
    let show = |text: &str| {
        text.lines()
            .skip(same.saturating_sub(2))
            .take(12)
            .fold(String::new(), |mut shown, line| {
                let _ = writeln!(shown, "    {line}");
                shown
            })
    };
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    format!(
        "{name}:{}: {} differs at line {} of its text\n  expected\n{}  printed\n{}",
        case.line,
        case.command,
        same + 1,
        show(&case.expected),
        show(actual)
    )
}

/// Replaces the script's expected outputs with the actual ones.
fn rewrite(file: &Path, cases: &[Case], outputs: &[String]) {
    let text = std::fs::read_to_string(file).expect("read before");
    let lines: Vec<&str> = text.lines().collect();
    let mut rewritten = String::new();
    let mut at = 0;
    for (case, actual) in cases.iter().zip(outputs) {
        for line in &lines[at..case.expected_lines.start] {
            rewritten += line;
            rewritten.push('\n');
        }
        let fence = if actual.contains("\n\n") { "----\n" } else { "" };
        let _ = write!(rewritten, "----\n{fence}{actual}{fence}{fence}");
        at = case.expected_lines.end;
    }
    for line in &lines[at..] {
        rewritten += line;
        rewritten.push('\n');
    }
    std::fs::write(file, rewritten).expect("the script is writable");
}

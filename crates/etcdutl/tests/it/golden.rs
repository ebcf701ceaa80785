//! Replays the golden script of etcd 3.7.1's `etcdutl` against our binary. Exit status, stdout and stderr must be
//! equal.
//!
//! The script's steps that need a running member are skipped. Instead, the snapshot is a fixture, and `m0` is restored
//! from it.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use etcdutl::restore;
use serde_json::Value;

use crate::fixtures::{data, disk, gunzip, restore_request};

/// The steps that differ on purpose, with the reason.
const KNOWN_DIFFERENCES: &[(&str, &str)] = &[
    ("status.11", "ours says that the file is empty"),
    ("restore.21", "--bump-revision implies --mark-compacted"),
    ("restore.22", "--mark-compacted takes the default bump"),
    ("restored.1", "a restore raises the revision by default"),
    ("restored.2", "restore.21 has succeeded"),
    ("spoiled.5", "Go's hashkv writes into the snapshot that it reads, ours does not"),
];

/// Sizes in the golden file, and ours: our database with the same content is smaller.
const SIZES: &[(&str, &str)] = &[("28672", "20480"), ("29 kB", "20 kB")];

/// A line of the script: options in brackets, then words.
struct Line {
    options: Vec<String>,
    words: Vec<String>,
}

impl Line {
    fn parse(text: &str) -> Line {
        let mut rest = text;
        let mut options = Vec::new();
        while let Some((option, after)) = rest.strip_prefix('[').and_then(|rest| rest.split_once("] ")) {
            options.push(option.to_owned());
            rest = after;
        }
        let text = rest.replace("$PE0", "http://127.0.0.1:13501");
        let words = match text.split_once('"') {
            Some((before, quoted)) => {
                let content = quoted.trim_end_matches('"').replace("\\n", "\n");
                before.split_whitespace().map(str::to_owned).chain([content]).collect()
            }
            None => text.split_whitespace().map(str::to_owned).collect(),
        };
        Line { options, words }
    }
}

/// Status, stdout, stderr.
type Outcome = (i64, Option<String>, Option<String>);

fn run_step(line: &Line, dir: &Path) -> Outcome {
    if line.words[0] == "tree" {
        return (0, Some(tree(&dir.join(&line.words[1]), "")), None);
    }
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .args(&line.words[1..])
        .current_dir(dir)
        .env("ETCDCTL_TABLE_STYLE", "unicode")
        .output()
        .unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    let is_kept = |text: &str| {
        line.options.iter().all(|option| match option.split_once(':') {
            Some(("keep", "^Error")) => text.starts_with("Error"),
            Some(("drop", word)) => !text.contains(word),
            _ => true,
        })
    };
    let stderr = normalize(&stderr.split_inclusive('\n').filter(|line| is_kept(line)).collect::<String>());
    let only_status = line.options.iter().any(|option| option == "rc");
    let is_compared = |name: &str| !only_status && !line.options.iter().any(|option| option == name);
    (
        output.status.code().unwrap_or(-1).into(),
        is_compared("nostdout").then(|| normalize(without_quorate_version(&String::from_utf8(output.stdout).unwrap()))),
        is_compared("nostderr").then_some(stderr),
    )
}

fn tree(dir: &Path, prefix: &str) -> String {
    let mut entries: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()).collect();
    entries.sort_by_key(|entry| entry.file_name());
    let mut out = String::new();
    for entry in entries {
        let (name, found) = (entry.file_name().into_string().unwrap(), entry.metadata().unwrap());
        let mode = found.permissions().mode() & 0o777;
        if found.is_dir() {
            let prefix = format!("{prefix}{name}/");
            out += &format!("{mode:o} {prefix}\n{}", tree(&entry.path(), &prefix));
        } else {
            out += &format!("{mode:o} {prefix}{name}\n");
        }
    }
    out
}

/// Replaces variable text with the placeholders of the golden file.
fn normalize(text: &str) -> String {
    let mut out = String::new();
    for line in text.split_inclusive('\n') {
        if line.starts_with("Usage:") {
            // Usage after an error, or help on request.
            return if out.starts_with("Error: ") {
                out + "$USAGE\n"
            } else {
                "$HELP\n".into()
            };
        }
        if line.starts_with("panic: ") {
            return out + line + "$TRACE\n";
        }
        let parts: Vec<&str> = line.splitn(4, '\t').collect();
        match parts[..] {
            [_, level @ ("info" | "warn"), _, rest] => out += &format!("$TS\t{level}\t$CALLER\t{rest}"),
            _ if line.contains("expected sha256 [") => out += "Error: expected sha256 $SHA, got $SHA\n",
            _ => out += line,
        }
    }
    out
}

fn recorded(step: &Value) -> Outcome {
    let text = |key: &str| {
        let text = step.get(key)?.as_str()?.to_owned();
        Some(SIZES.iter().fold(text, |text, (theirs, ours)| text.replace(theirs, ours)))
    };
    (step["rc"].as_i64().unwrap(), text("stdout"), text("stderr"))
}

/// Runs a script line that only prepares files.
fn prepare(words: &[String], dir: &Path) {
    let path = |at: usize| dir.join(&words[at]);
    let number = |at: usize| words[at].parse::<i64>().unwrap();
    let from_end = |at: i64, len: u64| if at < 0 { len.strict_add_signed(at) } else { at as u64 };
    let open = || {
        let file = OpenOptions::new().write(true).open(path(1)).unwrap();
        let len = file.metadata().unwrap().len();
        (file, len)
    };
    match words[0].as_str() {
        "file" => fs::write(path(1), words.get(2).map_or("", String::as_str)).unwrap(),
        "mkdir" => fs::create_dir(path(1)).unwrap(),
        "copy" if path(1).is_dir() => {
            let copied = Command::new("cp").arg("-r").arg(path(1)).arg(path(2)).status().unwrap();
            assert!(copied.success());
        }
        "copy" => drop(fs::copy(path(1), path(2)).unwrap()),
        "truncate" => {
            let (file, len) = open();
            file.set_len(from_end(number(2), len)).unwrap();
        }
        "patch" => {
            let (file, len) = open();
            let hex = words[3].as_bytes().chunks(2);
            let bytes: Vec<u8> = hex
                .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
                .collect();
            file.write_all_at(&bytes, from_end(number(2), len)).unwrap();
        }
        "wipe" => drop(fs::remove_dir_all(dir.join("m0"))),
        "ports" | "cluster" | "stop" => {}
        other => panic!("unknown script command {other}"),
    }
}

#[test]
fn output_matches_the_golden_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("snap.db"), gunzip("golden/etcdutl-snap.db.gz")).unwrap();
    restore(
        &disk(),
        &restore_request(&dir.join("snap.db"), &dir.join("m0")),
        etcdutl::log_nowhere,
    )
    .unwrap();
    let read = |name: &str| fs::read_to_string(data(name)).unwrap();
    let steps = read("../suites/golden/etcdutl.jsonl");
    let steps = steps.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let steps: HashMap<String, Value> = steps.map(|step| (step["id"].as_str().unwrap().to_owned(), step)).collect();
    let (mut section, mut count, mut steps_run, mut mismatches) = ("top".to_owned(), 0, 0, Vec::new());
    for text in read("../suites/golden/scripts/etcdutl.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if let Some(name) = text.strip_prefix("= ") {
            (section, count) = (name.to_owned(), 0);
            continue;
        }
        let line = Line::parse(text);
        match line.words[0].as_str() {
            "etcdctl" => count += 1,
            "etcdutl" | "tree" => {
                (count, steps_run) = (count + 1, steps_run + 1);
                let id = format!("{section}.{count}");
                let (ours, theirs) = (run_step(&line, dir), recorded(&steps[&id]));
                let is_known = KNOWN_DIFFERENCES.iter().any(|(different, _)| *different == id);
                if (ours == theirs) == is_known {
                    mismatches.push(format!(
                        "{id} {text} (known to differ: {is_known})\n  theirs {theirs:?}\n  ours   {ours:?}"
                    ));
                }
            }
            _ => prepare(&line.words, dir),
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert!(steps_run > 110, "only {steps_run} steps ran");
}

/// `version` ends with a line that etcd lacks.
fn without_quorate_version(stdout: &str) -> &str {
    stdout.split_once("Quorate version: ").map_or(stdout, |(etcd_lines, _)| etcd_lines)
}

//! Replays the command lines on which etcd exits at startup. The exit status, log line and plain output must match the
//! golden file `server.jsonl`.
//!
//! Other tests cover successful starts, and failures that need another running server or an existing data directory.

use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Sections of the golden file whose steps are independent of each other.
const SECTIONS: &[&str] = &["flags", "values", "tls", "cluster", "config-file", "env", "subcommands"];

/// Sections whose steps depend on a data directory from an earlier step.
const STATEFUL_SECTIONS: &[&str] = &["in-use", "damaged"];

/// Here, a member that finds no cluster to join waits for it, unless it has `--strict-bootstrap=false`.
const WAITING: &[&str] = &["cluster.11", "cluster.12"];

fn read_golden(name: &str) -> String {
    let path = format!("{}/../../tests/suites/golden/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Creates the files that the script declares as `file NAME "content"`.
fn make_files(directory: &Path) {
    for line in read_golden("scripts/server.txt").lines() {
        if let Some((name, content)) = line.strip_prefix("file ").and_then(|rest| rest.split_once(' ')) {
            let content = content.trim_matches('"').replace("\\n", "\n").replace("\\t", "\t");
            std::fs::write(directory.join(name), content).unwrap();
        }
    }
    std::fs::create_dir(directory.join("d")).unwrap();
}

/// The result of a start, in the form of the golden file.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    status: i64,
    log: Option<Value>,
    panic: Option<String>,
    stderr: String,
    stdout: String,
}

/// Replaces help with a placeholder, because its wording differs from etcd's.
fn without_help(text: String) -> String {
    if text.contains("Usage:\n") { "$HELP\n".to_owned() } else { text }
}

fn start(step: &Value, directory: &Path) -> Outcome {
    let binary = env!("CARGO_BIN_EXE_etcd-failpoints");
    let mut command = Command::new(binary);
    command
        .env_clear()
        .current_dir(directory)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.args(
        step["argv"]
            .as_array()
            .unwrap()
            .iter()
            .skip(1)
            .map(|argument| argument.as_str().unwrap()),
    );
    for (name, value) in step["env"].as_object().into_iter().flatten() {
        command.env(name, value.as_str().unwrap());
    }
    if WAITING.contains(&step["id"].as_str().unwrap()) {
        command.arg("--strict-bootstrap=false");
    }
    let mut child = command.spawn().unwrap();
    let deadline = Instant::now() + Duration::from_secs(10);
    while child.try_wait().unwrap().is_none() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(2));
    }
    let _ = child.kill();
    let output = child.wait_with_output().unwrap();
    let mut outcome = Outcome {
        status: output.status.code().unwrap_or(-1).into(),
        ..Outcome::default()
    };
    let mut plain = Vec::new();
    let (mut severe, mut with_error, mut any) = (None, None, None);
    for line in String::from_utf8(output.stderr).unwrap().lines() {
        let Ok(entry) = serde_json::from_str::<Value>(line) else {
            plain.push(line.to_owned());
            continue;
        };
        if entry.get("error").is_some() {
            with_error = Some(entry.clone());
        }
        if matches!(entry["level"].as_str(), Some("error" | "fatal" | "panic" | "dpanic")) {
            severe = Some(entry.clone());
        }
        any = Some(entry);
    }
    outcome.log = severe.or(with_error).or(any).map(|mut entry| {
        for key in ["ts", "caller", "logger"] {
            entry.as_object_mut().unwrap().remove(key);
        }
        serde_json::from_str(&entry.to_string().replace(binary, "$BIN/etcd")).unwrap()
    });
    outcome.panic = plain.iter().find(|line| line.starts_with("panic: ")).cloned();
    let text = plain.join("\n");
    outcome.stderr = text.split("panic: ").next().unwrap().split("Usage:").next().unwrap().to_owned();
    outcome.stdout = without_help(String::from_utf8(output.stdout).unwrap());
    outcome
}

fn recorded(step: &Value) -> Outcome {
    let text = |key: &str| step.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    Outcome {
        status: step["rc"].as_i64().unwrap(),
        log: step.get("log").cloned(),
        panic: step.get("panic").and_then(Value::as_str).map(str::to_owned),
        stderr: text("stderr"),
        stdout: text("stdout"),
    }
}

/// Masks the lines of `--version` that describe the build.
fn without_build_info(mut outcome: Outcome) -> Outcome {
    let lines = outcome.stdout.lines().map(|line| match line.split_once(": ") {
        Some((key @ ("Git SHA" | "Go Version" | "Go OS/Arch"), _)) => format!("{key}: $\n"),
        Some(("Quorate version", _)) => String::new(),
        _ => format!("{line}\n"),
    });
    outcome.stdout = lines.collect();
    outcome
}

#[test]
fn startup_errors_match_etcd() {
    let directory = tempfile::tempdir().unwrap();
    make_files(directory.path());
    let text = read_golden("server.jsonl");
    let steps: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut mismatches = Vec::new();
    let mut replayed = 0;
    for step in steps.iter().filter(|step| step["rc"].is_i64()) {
        let id = step["id"].as_str().unwrap();
        let section = id.split('.').next().unwrap();
        assert!(
            SECTIONS.contains(&section) || STATEFUL_SECTIONS.contains(&section),
            "an unclassified section: {section}"
        );
        // Unlike etcd 3.7, Quorate accepts the flags of 3.5 and 3.6.
        if !SECTIONS.contains(&section) || step["argv"][1] == "--experimental-initial-corrupt-check" {
            continue;
        }
        replayed += 1;
        let (ours, theirs) = (
            without_build_info(start(step, directory.path())),
            without_build_info(recorded(step)),
        );
        if ours != theirs {
            mismatches.push(format!("{id}\n  theirs {theirs:?}\n  ours   {ours:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert!(replayed > 140, "only {replayed} starts were replayed");
}

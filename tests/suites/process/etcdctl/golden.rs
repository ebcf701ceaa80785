//! Compares the output of `etcdctl` with a golden file that was recorded from etcd's binaries.
//!
//! The file is a subset of the one that `.ci/run` replays: it omits steps that are slow or need other processes.

use std::ffi::OsString;
use std::io::{BufRead as _, Read as _, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::process::Stdio;

use compat::protojson::base64_decode;
use serde_json::Value;
use testkit::member::{Member, MemberSpec};

use super::etcdctl;

/// Steps with a truncated transaction. etcd reports only "EOF"; Quorate also says which line is missing.
const TRUNCATED_TXN_STEPS: &[&str] = &["basic.13", "basic.14", "basic.15", "basic.16", "interactive.11"];

#[test]
fn matches_the_golden_file() {
    let compressed = include_bytes!("../../../data/golden/etcdctl.jsonl.gz");
    let mut text = String::new();
    flate2::read::GzDecoder::new(&compressed[..]).read_to_string(&mut text).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut running: Option<(Member, String, String)> = None;
    let (mut replayed, mut mismatches) = (0, Vec::new());
    for (number, line) in text.lines().enumerate() {
        let step: Value = serde_json::from_str(line).unwrap();
        if let Some(port) = step["port"].as_u64() {
            let step_dir = dir.path().join(number.to_string());
            std::fs::create_dir(&step_dir).unwrap();
            let member = start(&step_dir, port, &step["flags"]);
            let ours = member.endpoint.clone();
            running = Some((member, format!("127.0.0.1:{port}"), ours));
            continue;
        }
        let (_, recorded, ours) = running.as_ref().expect("the golden file begins with a member");
        let wanted = serde_json::from_str(&line.replace(recorded, ours)).unwrap();
        replayed += 1;
        mismatches.extend(differences(&wanted, dir.path()));
    }
    assert!(replayed > 100, "the golden file has only {replayed} steps");
    println!("{replayed} steps played, {} differences", mismatches.len());
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Starts a member with the same IDs as the recorded one. IDs derive from the advertised URLs, not the listen URLs.
fn start(step_dir: &std::path::Path, port: u64, flags: &Value) -> Member {
    let mut spec = MemberSpec::new(step_dir);
    let peer_url = format!("http://127.0.0.1:{}", port + 1);
    let mut arguments = vec![
        "--name=m0".to_owned(),
        format!("--data-dir={}", spec.data.display()),
        format!("--listen-client-urls=http://127.0.0.1:{}", spec.client_port),
        format!("--advertise-client-urls=http://127.0.0.1:{port}"),
        format!("--listen-peer-urls=http://127.0.0.1:{}", spec.peer_port),
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=m0={peer_url}"),
        "--initial-cluster-token=golden".to_owned(),
        "--unsafe-no-fsync".to_owned(),
    ];
    arguments.extend(flags.as_array().unwrap().iter().map(|flag| flag.as_str().unwrap().to_owned()));
    spec.arguments = Some(arguments);
    spec.start()
}

/// Runs one step, and returns how its exit status and output differ from the golden file.
fn differences(step: &Value, dir: &std::path::Path) -> Vec<String> {
    let mut command = etcdctl();
    command.env_remove("PATH").current_dir(dir);
    command.args(step["argv"].as_array().unwrap()[1..].iter().map(argument));
    let variables = step["env"].as_object().into_iter().flatten();
    command.envs(variables.map(|(name, value)| (name, value.as_str().unwrap())));
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let input = recorded_bytes(step, "stdin").unwrap_or_default();
    let mut stdin = child.stdin.take().unwrap();
    let stdin_writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    stdin_writer.join().unwrap();
    let id = format!("{} {}", step["id"], step["argv"]);
    let mut found = Vec::new();
    let status = output.status.code().map(i64::from);
    if status != step["rc"].as_i64() {
        found.push(format!("{id}: status {status:?}, wanted {}", step["rc"]));
    }
    for (name, got) in [("stdout", output.stdout), ("stderr", output.stderr)] {
        let Some(wanted) = recorded_bytes(step, name) else { continue };
        let (got, wanted) = (normalize(&got), normalize(&wanted));
        let is_truncated_txn =
            name == "stderr" && TRUNCATED_TXN_STEPS.contains(&step["id"].as_str().unwrap_or_default());
        let is_right = match is_truncated_txn {
            true => got.starts_with(b"Error: EOF: an empty line must follow"),
            false if wanted.starts_with(b"etcdctl version:") => {
                // The binary adds its commit, which this test executable does not know.
                let version = format!("Quorate version: {}+", api::release::VERSION);
                let start = [wanted.as_slice(), version.as_bytes()].concat();
                got.starts_with(&start) && got.lines().count() == wanted.lines().count() + 1
            }
            false => got == wanted,
        };
        if !is_right {
            let show = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(2000)]).into_owned();
            found.push(format!("{id}: {name}\n  wanted {:?}\n  got    {:?}", show(&wanted), show(&got)));
        }
    }
    found
}

fn argument(value: &Value) -> OsString {
    match value.as_str() {
        Some(text) => OsString::from_vec(expand_repeats(text)),
        None => OsString::from_vec(base64_decode(value["b64"].as_str().unwrap()).unwrap()),
    }
}

/// Returns a recorded stream. Data that is not text is stored in `NAME_b64`.
fn recorded_bytes(step: &Value, name: &str) -> Option<Vec<u8>> {
    let encoded = step[format!("{name}_b64")].as_str();
    encoded
        .map(|text| base64_decode(text).unwrap())
        .or_else(|| step[name].as_str().map(expand_repeats))
}

/// Expands the golden file's run-length notation: `%x*1000%` is 1000 times `x`.
fn expand_repeats(text: &str) -> Vec<u8> {
    let expand = || {
        let (before, rest) = text.split_once('%')?;
        let (count, after) = rest.get(2..)?.split_once('%')?;
        let letters = rest.get(..1)?.repeat(rest[1..].strip_prefix('*').and(count.parse().ok())?);
        Some([before.as_bytes(), letters.as_bytes(), &expand_repeats(after)].concat())
    };
    expand().unwrap_or_else(|| text.as_bytes().to_vec())
}

/// Removes what may differ from etcd's output: times and addresses in log lines, and the wording of help texts.
fn normalize(bytes: &[u8]) -> Vec<u8> {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return bytes.to_vec();
    };
    if let Some(at) = text.find("Usage:\n") {
        let help = if text.starts_with("Error: ") {
            format!("{}$USAGE\n", &text[..at])
        } else {
            "$HELP\n".to_owned()
        };
        return help.into_bytes();
    }
    let line = |line: &str| match serde_json::from_str::<Value>(&line.replace(":$N", ":0")) {
        Ok(log) if log["msg"].is_string() => {
            let fields = ["level", "logger", "msg", "method", "error", "environment-variable"];
            fields.map(|name| log[name].to_string()).join(" ") + "\n"
        }
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(line).collect::<String>().into_bytes()
}

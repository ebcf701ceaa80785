//! Go raft's data-driven scripts, and our own in the same format.
//!
//! Go raft's 41 scripts are this crate's oracle: the same commands must print the same output. They are not in this
//! repository, and are read from the Go module that `tests/harness/reference/go.mod` pins. Those tests need Go, so they are
//! ignored by default; `.ci/run raft-scripts` runs them. Our own scripts are in `data`, and their expected output also
//! comes from Go raft. After an intended change, `RAFT_SCRIPTS_REWRITE=1` updates it.

mod changes;
mod confchange;
mod datadriven;
mod interaction;
mod quorum;

use std::path::{Path, PathBuf};
use std::process::Command;

use datadriven::{Case, run};

/// The source of Go raft in Go's module cache. Downloads it if necessary.
fn go_raft_dir() -> PathBuf {
    let go = |arguments: &[&str]| {
        let output = Command::new("go")
            .args(arguments)
            .arg("go.etcd.io/raft/v3")
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../harness/reference"))
            .output()
            .expect("go is on PATH");
        assert!(
            output.status.success(),
            "go {arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("the output is UTF-8")
    };
    go(&["mod", "download"]);
    PathBuf::from(go(&["list", "-m", "-f", "{{.Dir}}"]).trim_end())
}

/// The scripts in a directory of Go raft, sorted by name. Asserts that there are `count` of them.
fn go_scripts(directory: &str, count: usize) -> Vec<PathBuf> {
    let dir = go_raft_dir().join(directory);
    let files = scripts_in(&dir);
    assert_eq!(files.len(), count, "scripts in {}", dir.display());
    files
}

fn scripts_in(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    files
}

/// Runs each script with a new handler, and reports all mismatches together. `RAFT_SCRIPT` filters by path.
fn run_all<H: FnMut(&Case) -> String>(files: &[PathBuf], mut new_handler: impl FnMut() -> H) {
    let only = std::env::var("RAFT_SCRIPT").ok();
    let mut mismatches = Vec::new();
    for file in files
        .iter()
        .filter(|file| only.as_deref().is_none_or(|only| file.to_string_lossy().contains(only)))
    {
        println!("running {}", file.display());
        mismatches.extend(run(file, new_handler()));
    }
    assert!(
        mismatches.is_empty(),
        "{} cases differ\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
}

#[test]
#[ignore = "needs Go"]
fn needs_go_quorum_scripts() {
    let files = go_scripts("quorum/testdata", 4);
    run_all(&files, || quorum::handle);
}

#[test]
#[ignore = "needs Go"]
fn needs_go_confchange_scripts() {
    let files = go_scripts("confchange/testdata", 9);
    run_all(&files, || {
        let mut env = confchange::Environment::new();
        move |case: &Case| env.handle(case)
    });
}

#[test]
#[ignore = "needs Go"]
fn needs_go_interaction_scripts() {
    let files = go_scripts("testdata", 28);
    run_all(&files, interaction_handler);
}

#[test]
fn local_interaction_scripts() {
    let files = scripts_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("raft/scripts/data"));
    assert!(!files.is_empty(), "no scripts in tests/scripts/data");
    run_all(&files, interaction_handler);
}

fn interaction_handler() -> impl FnMut(&Case) -> String {
    let mut env = interaction::Environment::default();
    move |case| env.handle(case)
}

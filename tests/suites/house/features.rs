//! Checks what Cargo builds: `cargo run` and `cargo test` share their crates, and only the tests get failpoints.

use std::collections::BTreeSet;
use std::process::Command;

use crate::{read, root, rust_source};

const WITHOUT_TESTS: &str = "--edges=normal,build";

/// One line for each crate of a build, which ends with the crate's features.
fn crates(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix=none", "--color=never", "--format={p} {f}"])
        .args(arguments)
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("the output is UTF-8");
    text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn has_failpoints(arguments: &[&str]) -> bool {
    let crates = crates(arguments);
    let mut words = crates.iter().flat_map(|line| line.split([' ', ',']));
    words.any(|word| ["gofail", "failpoints"].contains(&word))
}

#[test]
fn cargo_test_recompiles_only_the_server_after_cargo_run() {
    let changed = Vec::from_iter(&crates(&[WITHOUT_TESTS]) - &crates(&[]));
    assert!(
        matches!(&changed[..], [only] if only.starts_with("etcd ")),
        "the tests add features to {changed:#?}; enable those in tests/suites/integration/Cargo.toml"
    );
}

#[test]
fn only_the_tests_enable_failpoints() {
    assert!(has_failpoints(&[]), "cargo test");
    assert!(!has_failpoints(&[WITHOUT_TESTS]), "cargo run");
    assert!(!has_failpoints(&[WITHOUT_TESTS, "--package=etcd"]), "cargo install");
}

/// Manifests turn off empty test executables, which would silently skip a test that is added later.
#[test]
fn no_test_is_in_a_target_whose_tests_are_off() {
    for entry in std::fs::read_dir(root().join("crates")).expect("a directory") {
        let dir = entry.expect("an entry").path();
        let manifest: toml::Table = toml::from_str(&read(dir.join("Cargo.toml"))).expect("a manifest");
        let is_off = |key| manifest.get("lib").and_then(|lib| lib.get(key)?.as_bool()) == Some(false);
        let source = rust_source(dir.join("src"));
        assert!(!(is_off("test") && source.contains("test]")), "{dir:?}: remove `test = false`");
        let has_example = source.split("```").skip(1).step_by(2).any(|block| !block.starts_with("text"));
        assert!(!(is_off("doctest") && has_example), "{dir:?}: remove `doctest = false`");
        let main = dir.join("src/main.rs");
        assert!(
            !(main.exists() && read(&main).contains("test]")),
            "{main:?}: move its tests to the library"
        );
    }
}

#[test]
fn no_crate_has_debug_assertions_that_its_profile_turns_off() {
    let manifest: toml::Table = toml::from_str(&read("Cargo.toml")).expect("a manifest");
    for (name, settings) in manifest["profile"]["dev"]["package"].as_table().expect("a table") {
        let dir = root().join("crates").join(name);
        assert!(
            !(dir.exists() && settings.get("debug-assertions").is_some() && rust_source(dir).contains("debug_assert")),
            "{name}: remove its `debug-assertions = false` from Cargo.toml"
        );
    }
}

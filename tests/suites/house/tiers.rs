//! Every story runs in some tier of CI. `tests/lab` checks the same for its scenarios.

use std::process::Command;

use crate::{read, root, rust_source};

/// The text between the first two double quotes.
fn quoted(text: &str) -> Option<&str> {
    text.split('"').nth(1)
}

#[test]
fn every_story_of_the_kubeadm_lab_has_a_stage() {
    let listing = Command::new(root().join(".ci/run")).arg("--list").output().expect("CI starts");
    let (listing, stages) = (String::from_utf8_lossy(&listing.stdout), read(".ci/stages.sh"));
    let commands = stages.lines().filter(|line| line.contains("tests/suites/kubelab/run "));
    let arguments: Vec<&str> = commands.flat_map(|line| line.split([' ', ';'])).collect();
    let script = read("tests/suites/kubelab/run");
    let table = script
        .lines()
        .skip_while(|line| *line != "STORIES = {")
        .take_while(|line| *line != "}");
    let stories: Vec<&str> = table.filter_map(quoted).collect();
    assert!(stories.len() > 10, "found only {stories:?}");
    for story in stories {
        let has_stage = listing.contains(&format!("\nlab-{story} ")) || arguments.contains(&story);
        assert!(has_stage, "no stage in .ci/stages.sh runs the story {story}");
    }
}

#[test]
fn every_story_of_the_api_server_has_a_stage() {
    let source = read("tests/suites/kubernetes/main.go") + &read("tests/suites/kubernetes/soak.go");
    let variables: Vec<&str> = source.split("os.Getenv(").skip(1).filter_map(quoted).collect();
    assert!(!variables.is_empty());
    for variable in variables {
        assert!(read(".ci/stages.sh").contains(&format!(" {variable}=")), "no stage sets {variable}");
    }
}

/// The stage `long-tests` skips every test with this word in its name.
#[test]
fn every_long_test_has_a_stage() {
    let source = rust_source("crates") + &rust_source("tests/suites");
    let signatures = source
        .split("\n#[ignore = \"long\"]")
        .skip(1)
        .filter_map(|rest| rest.split('(').next());
    let skipped: Vec<&str> = signatures
        .filter(|text| text.contains("needs_") && !text.contains("fn needs_"))
        .collect();
    assert!(skipped.is_empty(), "rename these tests: {skipped:?}");
}

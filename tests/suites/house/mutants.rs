//! Keeps the list of guards in `tests/suites/mutants` in step with the source, between the runs of the mutants.

use std::collections::{BTreeMap, BTreeSet};

use crate::{read, root, rust_source};

#[derive(serde::Deserialize)]
struct Mutant {
    file: String,
    find: String,
    replace: String,
    test: String,
}

#[test]
fn every_mutant_finds_its_guard_and_its_test() {
    let source = rust_source("crates") + &rust_source("tests/suites");
    let functions: BTreeSet<&str> = source.split("fn ").filter_map(|rest| rest.split('(').next()).collect();
    let mut names = BTreeSet::new();
    let mut problems = Vec::new();
    for entry in std::fs::read_dir(root().join("tests/suites/mutants")).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.extension().is_none_or(|extension| extension != "toml") {
            continue;
        }
        let mutants: BTreeMap<String, Mutant> = toml::from_str(&read(&path)).expect("a table of mutants");
        for (name, mutant) in mutants {
            let count = read(&mutant.file).matches(&mutant.find).count();
            if count != 1 {
                problems.push(format!("{name}: {} has its text {count} times instead of once", mutant.file));
            }
            if !mutant.replace.contains("MUTANT") {
                problems.push(format!("{name}: its replacement does not depend on MUTANT"));
            }
            if !functions.contains(mutant.test.rsplit("::").next().unwrap_or_default()) {
                problems.push(format!("{name}: the test {} does not exist", mutant.test));
            }
            assert!(names.insert(name.clone()), "two mutants are named {name}");
        }
    }
    assert!(names.len() >= 60, "only {} mutants were found", names.len());
    assert!(problems.is_empty(), "update tests/suites/mutants:\n{}", problems.join("\n"));
}

#[test]
fn the_product_has_no_switch_for_mutants() {
    assert!(!rust_source("crates").contains("MUTANT"));
}

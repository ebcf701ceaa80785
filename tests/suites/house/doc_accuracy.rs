//! Checks the documentation against the source: the paths in ARCHITECTURE.md and README.md, the numbers in
//! `docs/internals/limits.md`, and the ignored flags in `docs/reference/differences.md`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::read;
use crate::root;
use crate::rust_source;

/// Words in backticks that look like a path of this repository.
fn paths(text: &str) -> Vec<&str> {
    const TOP_LEVEL_DIRS: [&str; 9] = [
        "crates/",
        "tests/",
        "proto/",
        "packaging/",
        "xtask/",
        "fuzz/",
        ".ci/",
        "monitoring/",
        "examples/",
    ];
    text.split('`')
        .skip(1)
        .step_by(2)
        .filter(|word| TOP_LEVEL_DIRS.iter().any(|dir| word.starts_with(dir)) && !word.contains(' '))
        .collect()
}

#[test]
fn every_named_path_exists() {
    let documents = [
        "ARCHITECTURE.md",
        "README.md",
        "CONTRIBUTING.md",
        "docs/internals/consensus.md",
        "docs/internals/lifecycle.md",
        "docs/internals/serving.md",
        "docs/internals/storage.md",
        "docs/internals/testing.md",
    ];
    for document in documents {
        let text = read(document);
        let missing: Vec<_> = paths(&text).into_iter().filter(|path| !root().join(path).exists()).collect();
        assert!(missing.is_empty(), "{document} names paths that do not exist: {missing:?}");
    }
}

/// Parses the start of a text such as `256 MiB`, `5 s` or `1024 responses`, as bytes, milliseconds or a count.
fn parse_amount(text: &str) -> Option<u64> {
    let mut words = text.split_whitespace();
    let number: u64 = words.next()?.parse().ok()?;
    Some(match words.next().map(|unit| unit.trim_end_matches([',', ';', ':'])) {
        Some("KiB") => number << 10,
        Some("MiB") => number << 20,
        Some("s") => number * 1000,
        _ => number,
    })
}

/// Evaluates a constant or field in `source` that is a product or shift of literals. Durations are in milliseconds.
fn constant_values(source: &str, name: &str) -> Vec<u64> {
    let marker = format!("{name}: ");
    let definitions = source.lines().filter_map(|line| line.split_once(&marker));
    let text = definitions.filter_map(|(_, rest)| match rest.split_once("= ") {
        Some((_, value)) => value.strip_suffix(';'),
        None => rest.strip_suffix(','),
    });
    let number = |text: &str| text.trim().replace('_', "").parse::<u64>().ok();
    text.filter_map(|text| {
        let text = text
            .replace("Duration::from_secs(", "1000 * ")
            .replace("Duration::from_millis(", "");
        let text = text.trim_end_matches(')');
        match text.split_once("<<") {
            Some((left, right)) => Some(number(left)? << number(right)?),
            None => text.split('*').map(number).product(),
        }
    })
    .collect()
}

#[test]
fn documented_limits_match_the_source() {
    let text = read("docs/internals/limits.md");
    let rows = text.lines().filter(|line| line.starts_with("| ") && line.contains('`'));
    let mut checked = 0;
    for row in rows {
        let cells: Vec<&str> = row.split(" | ").collect();
        let [limit, location, _] = cells[..] else {
            panic!("expected three cells: {row}")
        };
        let words: Vec<&str> = location.split('`').skip(1).step_by(2).collect();
        assert!(root().join(words[0]).exists(), "{} does not exist", words[0]);
        if let Some(name) = words.get(1) {
            let found = constant_values(&rust_source(words[0]), name);
            let amount = parse_amount(&limit[2..]).expect("an amount");
            assert!(found.contains(&amount), "{name} in {} is {found:?}, not {amount}", words[0]);
            checked += 1;
        }
    }
    assert!(checked >= 15, "too few limits were found in docs/internals/limits.md");
}

/// Flags that no code reads are still accepted, so that existing scripts work. `docs/reference/differences.md` must
/// list them.
#[test]
fn ignored_flags_are_documented() {
    fn collect(dir: &Path, code: &mut String) {
        for entry in std::fs::read_dir(dir).expect("a source directory") {
            let path = entry.expect("an entry").path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            if name == "flags" || name.contains("tests") {
                continue;
            } else if path.is_dir() {
                collect(&path, code);
            } else {
                *code += &read(&path);
            }
        }
    }
    let mut code = String::new();
    for name in ["config", "service", "server"] {
        collect(&root().join("crates").join(name).join("src"), &mut code);
    }
    let used: BTreeSet<&str> = code
        .split('.')
        .map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default())
        .collect();
    let settings = read("crates/config/src/settings.rs");
    let names = settings.lines().filter_map(|line| line.strip_prefix("    pub ")?.split_once(": "));
    let names: Vec<&str> = names.map(|(name, _)| name).filter(|name| !name.contains(' ')).collect();
    assert!(names.len() > 100, "too few settings were found in settings.rs");
    // `v2_deprecation` has no effect in etcd either.
    let unused = names.iter().filter(|name| !used.contains(*name) && **name != "v2_deprecation");
    let flags: Vec<String> = unused.map(|name| format!("`--{}`", name.replace('_', "-"))).collect();
    let page = read("docs/reference/differences.md");
    let undocumented: Vec<&String> = flags.iter().filter(|flag| !page.contains(*flag)).collect();
    assert!(
        !flags.is_empty() && undocumented.is_empty(),
        "docs/reference/differences.md lacks {undocumented:?}"
    );
}

#[test]
fn every_request_path_step_names_a_source_path() {
    let text = read("ARCHITECTURE.md");
    let steps: Vec<&str> = text
        .lines()
        .filter(|line| line.starts_with("| ") && line[2..].starts_with(|c: char| c.is_ascii_digit()))
        .collect();
    assert!(steps.len() >= 10, "too few request path steps were found");
    for step in steps {
        assert!(!paths(step).is_empty(), "no path in: {step}");
    }
}

/// The stage `clippy` compiles that file.
#[test]
fn the_embedding_example_is_the_compiled_one() {
    let example = read("examples/embedded/examples/manual.rs");
    assert!(read("docs/reference/embedding.md").contains(&format!("```rust\n{example}```")));
}

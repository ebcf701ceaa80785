//! Architecture rules: the allowed dependencies in ARCHITECTURE.md, no OS access in core crates, and no module cycle in
//! `member`, `lifecycle` or `service`.

use std::collections::{BTreeMap, BTreeSet};

use crate::{read, root};

/// Parses the `may-use` block of ARCHITECTURE.md. A rule is `crate -> crate, crate`. Rules on one line are separated by
/// four spaces.
fn allowed_dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let text = read("ARCHITECTURE.md");
    let block = text
        .split("<!-- may-use -->")
        .nth(1)
        .expect("ARCHITECTURE.md has a block between <!-- may-use --> markers");
    let mut table = BTreeMap::new();
    for rule in block
        .lines()
        .flat_map(|line| line.trim().split("    "))
        .filter(|rule| rule.contains("->"))
    {
        let (from, to) = rule.split_once("->").expect("just checked");
        let uses = to
            .split(',')
            .map(|name| name.trim().to_owned())
            .filter(|name| !name.is_empty() && name != "nothing")
            .collect();
        table.insert(from.trim().to_owned(), uses);
    }
    table
}

#[derive(serde::Deserialize)]
struct Manifest {
    /// The directory's name, which the table uses. It can differ from the package's: `crates/server` is the package
    /// `etcd`.
    #[serde(skip)]
    folder: String,
    #[serde(default)]
    dependencies: BTreeMap<String, toml::Value>,
}

fn manifests() -> Vec<Manifest> {
    let files: Vec<_> = std::fs::read_dir(root().join("crates"))
        .expect("crates/")
        .map(|entry| entry.expect("an entry").path().join("Cargo.toml"))
        .filter(|file| file.exists())
        .collect();
    files
        .iter()
        .map(|file| {
            let manifest: Manifest =
                toml::from_str(&read(file)).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            let dir = file.parent().and_then(|dir| dir.file_name()).expect("a directory");
            Manifest {
                folder: dir.to_string_lossy().into_owned(),
                ..manifest
            }
        })
        .collect()
}

#[test]
fn crate_dependencies_match_the_architecture_table() {
    let table = allowed_dependencies();
    let manifests = manifests();
    let ours: BTreeSet<&str> = manifests.iter().map(|m| m.folder.as_str()).collect();
    let mut violations = Vec::new();
    for manifest in &manifests {
        let name = &manifest.folder;
        let Some(allowed) = table.get(name) else {
            violations.push(format!("{name} has no rule in ARCHITECTURE.md's dependency table"));
            continue;
        };
        for used in manifest
            .dependencies
            .keys()
            .filter(|used| ours.contains(used.as_str()) && !allowed.contains(*used))
        {
            violations.push(format!("{name} uses {used}, which the table does not allow"));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// A file up to its inline test module. A test module in a file of its own is declared at the top, before the code.
fn without_unit_tests(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

/// The simulator runs the core in one thread from one seed, so the core must not use clocks, threads, sockets, files or
/// runtimes.
#[test]
fn core_crates_use_no_os_apis() {
    const CORE: [&str; 7] = ["raft", "wal", "bolt", "backend", "mvcc", "member", "lifecycle"];
    const FORBIDDEN: [&str; 9] = [
        "std::fs",
        "std::net",
        "std::thread",
        "Instant::now",
        "SystemTime",
        "tokio",
        "rustix",
        "libc",
        "thread::spawn",
    ];
    let mut violations = Vec::new();
    for name in CORE {
        let mut dirs = vec![root().join("crates").join(name).join("src")];
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(&dir).expect("a source directory") {
                let path = entry.expect("an entry").path();
                // Test code is exempt.
                if path.file_stem().is_some_and(|stem| stem.to_string_lossy().contains("test")) {
                    continue;
                }
                if path.is_dir() {
                    dirs.push(path);
                    continue;
                }
                let text = read(&path);
                let code = without_unit_tests(&text);
                for (number, line) in code.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"))
                {
                    for word in FORBIDDEN.iter().filter(|word| line.contains(**word)) {
                        violations.push(format!("{}:{}: {word}", path.display(), number + 1));
                    }
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn the_modules_of_member_have_no_cycle() {
    assert_no_module_cycle("member", "apply", "lessor");
}

#[test]
fn the_modules_of_lifecycle_have_no_cycle() {
    assert_no_module_cycle("lifecycle", "machine", "bootstrap");
}

#[test]
fn the_modules_of_service_have_no_cycle() {
    assert_no_module_cycle("service", "run", "node");
}

/// `user` is known to import `used`, which shows that the imports are found.
fn assert_no_module_cycle(name: &str, user: &str, used: &str) {
    let source = root().join("crates").join(name).join("src");
    let mut uses: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut paths = vec![source.clone()];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(
                std::fs::read_dir(&path)
                    .expect("a directory")
                    .map(|entry| entry.expect("an entry").path()),
            );
            continue;
        }
        let top = path.strip_prefix(&source).expect("below src").iter().next().expect("a name");
        let module = top.to_string_lossy().trim_end_matches(".rs").to_owned();
        let is_test = path
            .strip_prefix(&source)
            .is_ok_and(|path| path.to_string_lossy().contains("tests"));
        if is_test {
            continue;
        }
        // Links in comments and the imports of unit tests are no dependencies.
        let file = read(&path);
        let mut text: String = without_unit_tests(&file)
            .split_inclusive('\n')
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        if path == source.join(top) || path == source.join(top).join("mod.rs") {
            text = text.replace("super::", "crate::");
        }
        assert!(!text.contains("crate::{"), "{}: import each module separately", path.display());
        let name = |rest: &str| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
        let used: Vec<String> = text.split("crate::").skip(1).map(name).filter(|used| *used != module).collect();
        uses.entry(module).or_default().extend(used);
    }
    assert!(uses[user].contains(used), "the imports were not found");
    while let Some(leaf) = uses
        .keys()
        .find(|name| uses[*name].iter().all(|used| !uses.contains_key(used)))
        .cloned()
    {
        uses.remove(&leaf);
    }
    assert!(uses.is_empty(), "these modules are in a cycle, or depend on one: {uses:#?}");
}

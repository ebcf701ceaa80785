//! Checks the flags, variables and metrics that the documentation mentions against the real tables.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use compat::cobra::Command;
use config::flags;
use proxy::ETCD;
use telemetry::metrics::{IDLE, is_idle};

/// The flags of every command, by its full name.
type Commands = BTreeMap<String, BTreeSet<&'static str>>;

fn commands() -> Commands {
    fn add<R>(path: &str, inherited: &BTreeSet<&'static str>, command: &'static Command<R>, all: &mut Commands) {
        let persistent = command.persistent.iter().map(|flag| flag.name);
        let persistent_flags: BTreeSet<_> = inherited.iter().copied().chain(persistent).collect();
        for subcommand in command.commands {
            add(&format!("{path} {}", subcommand.name()), &persistent_flags, subcommand, all);
        }
        let own = command.flags.iter().map(|flag| flag.name);
        all.entry(path.to_owned())
            .or_default()
            .extend(persistent_flags.iter().copied().chain(own));
    }
    let mut all = Commands::new();
    let help = BTreeSet::from(["help"]);
    add("etcd", &help, &ETCD, &mut all);
    add("etcdctl", &help, &etcdctl::ROOT, &mut all);
    add("etcdutl", &help, &etcdutl::ETCDUTL, &mut all);
    all.entry("etcd".to_owned()).or_default().extend(flags::all().map(|flag| flag.name));
    all
}

fn pages() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dirs = [
        "",
        "docs",
        "docs/getting-started",
        "docs/operating",
        "docs/reference",
        "docs/internals",
        "monitoring",
    ]
    .map(|dir| root.join(dir));
    let files = dirs
        .iter()
        .flat_map(|dir| std::fs::read_dir(dir).expect("the directory is readable"));
    let paths = files.map(|file| file.expect("a file").path());
    let pages = paths.filter(|path| path.extension().is_some_and(|end| end == "md"));
    pages
        .map(|path| {
            let text = std::fs::read_to_string(&path).expect("a page");
            (path, text)
        })
        .collect()
}

/// Extracts a page's inline code and the lines of its code blocks, with backslash continuations joined.
fn code(text: &str) -> Vec<String> {
    let mut code = Vec::new();
    let mut fenced = false;
    for line in text.replace("\\\n", " ").lines() {
        if line.starts_with("```") {
            fenced = !fenced;
        } else if fenced || line.starts_with("    ") {
            code.push(line.trim().to_owned());
        } else {
            code.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    code
}

/// The flags in `line` that the command before them does not have.
fn unknown(line: &str, commands: &Commands) -> Vec<String> {
    let mut unknown = Vec::new();
    let mut command: Option<String> = None;
    let mut before = "";
    for word in line.split_whitespace() {
        // A flag's value may be the name of a command.
        let is_value = before.starts_with("--") && !before.contains('=') || word.starts_with("--");
        before = word;
        let bare = word.trim_matches(['"', '\'', '(', ')', '[', ']', ';']);
        let name = bare.rsplit('/').next().unwrap_or(bare);
        if ["etcd", "etcdctl", "etcdutl"].contains(&name) && !is_value {
            command = Some(name.to_owned());
        } else if word == "--" && command.as_ref().is_some_and(|path| path.starts_with("etcdutl re")) {
            // `recover` and `rejoin` take a member's flags there.
            command = Some("etcd".to_owned());
        } else if word.starts_with(['|', '&', '#']) {
            command = None;
        } else if let Some(path) = &mut command {
            let subcommand = format!("{path} {bare}");
            if let Some(flag) = bare.strip_prefix("--").filter(|flag| !flag.is_empty()) {
                let flag = flag.split('=').next().unwrap_or(flag);
                let is_known = commands.get(path).is_some_and(|flags| flags.contains(flag));
                unknown.extend((!is_known).then(|| format!("{path} --{flag}")));
            } else if commands.contains_key(&subcommand) {
                *path = subcommand;
            }
        }
        if word.ends_with(';') {
            command = None;
        }
    }
    unknown
}

#[test]
fn documented_flags_exist() {
    let commands = commands();
    let everywhere: BTreeSet<&str> = commands.values().flatten().copied().collect();
    let mut errors = Vec::new();
    for (page, text) in pages() {
        for line in code(&text) {
            let mut found = unknown(&line, &commands);
            // A flag without a command may belong to any of ours. These pages also have those of Cargo and the test tools.
            let about_tests = ["CONTRIBUTING.md", "internals/testing.md"];
            let is_about_tests = about_tests.iter().any(|name| page.ends_with(name));
            if !is_about_tests && let Some(flag) = line.strip_prefix("--").filter(|flag| !flag.is_empty()) {
                let flag = flag.split([' ', '=']).next().unwrap_or(flag);
                found.extend((!everywhere.contains(flag)).then(|| format!("--{flag}")));
            }
            errors.extend(
                found
                    .iter()
                    .map(|unknown_flag| format!("{}: there is no {unknown_flag}", page.display())),
            );
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn detects_unknown_flags() {
    let commands = commands();
    let line = "etcdctl --endpoints x member add m --learner --voter";
    assert_eq!(unknown(line, &commands), ["etcdctl member add --voter"]);
    assert_eq!(unknown("sudo /usr/bin/etcd --nmae=a; ls --all", &commands), ["etcd --nmae"]);
    assert_eq!(unknown("faults --etcd target/etcd --rounds 2", &commands), [""; 0]);
    assert_eq!(code("a `b` c\n\n    d \\\n      e\n"), ["b", "d        e"]);
}

fn differences() -> String {
    let mut pages = pages().into_iter();
    pages
        .find(|(page, _)| page.ends_with("docs/reference/differences.md"))
        .expect("the page")
        .1
}

/// Some metrics exist only so that etcd's dashboards find them. The page must say which ones never change.
#[test]
fn differences_page_lists_constant_metrics() {
    let page = differences();
    let row = page.lines().find(|line| line.starts_with("| `go_memstats_*` |")).expect("a row");
    let contract = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/contract/metrics-runtime.tsv");
    let contract = std::fs::read_to_string(contract).expect("etcd's metrics");
    let names = contract
        .lines()
        .filter_map(|line| line.split('\t').next()?.strip_prefix("go_memstats_"));
    let wrong: Vec<&str> = names
        .filter(|name| row.contains(&format!("`{name}`")) == is_idle(&format!("go_memstats_{name}")))
        .collect();
    assert!(
        wrong.is_empty(),
        "docs/reference/differences.md is wrong on go_memstats_: {wrong:?}"
    );
    // The proxy's metrics are zero on etcd members too.
    let documented = ["go_memstats_", "go_gc_", "etcd_debugging_store_", "etcd_grpc_proxy_"];
    let names = IDLE.iter().flat_map(|(_, names)| *names);
    let undocumented: Vec<_> = names
        .filter(|name| !documented.iter().any(|prefix| name.starts_with(prefix)))
        .collect();
    assert!(undocumented.is_empty(), "docs/reference/differences.md lacks {undocumented:?}");
}

#[test]
fn documented_variables_exist() {
    let known: BTreeSet<String> = flags::all().map(flags::Flag::variable).collect();
    for (page, text) in pages() {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let variables = words.filter(|word| word.starts_with("ETCD_") && word.len() > "ETCD_".len());
        let is_known = |word: &str| known.contains(word) || word == "ETCD_EXPERIMENTAL_";
        let missing: Vec<&str> = variables.filter(|word| !is_known(word)).collect();
        assert!(
            missing.is_empty(),
            "{} names variables that no flag has: {missing:?}",
            page.display()
        );
    }
}

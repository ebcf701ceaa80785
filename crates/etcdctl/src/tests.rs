//! Compares the command tree with the contract tables of etcd 3.7.4.

use std::collections::{BTreeMap, BTreeSet};

use compat::cobra::{Command, Flag};

use crate::{ROOT, Run};

fn table(name: &str) -> Vec<Vec<String>> {
    let path = format!("{}/../../tests/data/contract/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    text.lines()
        .skip(1)
        .map(|line| line.split('\t').map(str::to_owned).collect())
        .collect()
}

/// Every command by its path.
fn commands() -> BTreeMap<String, &'static Command<Run>> {
    fn add(path: &str, command: &'static Command<Run>, all: &mut BTreeMap<String, &'static Command<Run>>) {
        for subcommand in command.commands {
            let path = format!("{path} {}", subcommand.name());
            add(&path, subcommand, all);
            all.insert(path, subcommand);
        }
    }
    let mut all = BTreeMap::new();
    add(ROOT.name(), &ROOT, &mut all);
    all
}

#[test]
fn commands_match_etcd() {
    let ours = commands();
    let mut unmatched: BTreeSet<&String> = ours.keys().collect();
    for row in table("etcdctl-commands.tsv") {
        let [path, usage, group, hidden, ..] = &row[..] else {
            panic!("{row:?}")
        };
        if row[12] == "cobra built-in" {
            continue;
        }
        let command = ours.get(path).unwrap_or_else(|| panic!("{path} is missing"));
        let parent = path.rsplit_once(' ').unwrap().0;
        assert_eq!(&format!("{parent} {}", command.usage), usage);
        assert_eq!(command.hidden, hidden == "yes", "{path}");
        assert_eq!(command.run.is_some(), row[6] == "yes", "{path}");
        let heading = match group.as_str() {
            "kv" => "Key-value commands:".to_owned(),
            "" => String::new(),
            other => other[..1].to_uppercase() + &other[1..] + " commands:",
        };
        assert_eq!(command.group, heading, "{path}");
        unmatched.remove(path);
    }
    // Quorate's own commands, and those that runbooks use but 3.7 has removed.
    let extra: Vec<&String> = unmatched.into_iter().collect();
    assert_eq!(extra, EXTRA_COMMANDS, "commands that etcd's etcdctl does not have");
}

const EXTRA_COMMANDS: &[&str] = &[
    "etcdctl backup",
    "etcdctl backup now",
    "etcdctl backup status",
    "etcdctl chart",
    "etcdctl chart check-expiry",
    "etcdctl chart prepare-upgrade",
    "etcdctl chart prepare-volume",
    "etcdctl chart record-founding",
    "etcdctl console",
    "etcdctl doctor",
    "etcdctl history",
    "etcdctl member ok-to-stop",
    "etcdctl member prune",
    "etcdctl member replace",
    "etcdctl quota",
    "etcdctl quota list",
    "etcdctl quota remove",
    "etcdctl quota set",
    "etcdctl snapshot import",
    "etcdctl snapshot restore",
    "etcdctl snapshot status",
    "etcdctl top",
    "etcdctl undo",
];

#[test]
fn added_commands_keep_etcd_abbreviations() {
    for (word, path) in [("t", "etcdctl txn"), ("top", "etcdctl top")] {
        assert_eq!(ROOT.call(&[word.into()]).ok().map(|call| call.path).as_deref(), Some(path));
    }
    assert!(ROOT.call(&["u".into(), "list".into()]).is_ok());
    assert!(ROOT.call(&["do".into(), "cancel".into()]).is_ok());
    assert!(
        ROOT.call(&["member".into(), "pr".into()])
            .is_ok_and(|call| call.path.ends_with("promote"))
    );
}

#[test]
fn flags_match_etcd() {
    let ours = commands();
    let mut expected: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for row in table("etcdctl-flags.tsv") {
        let [command, name, letter, kind, default, required, scope, ..] = &row[..] else {
            panic!("{row:?}")
        };
        if !scope.starts_with("env") {
            let line = format!("{name} {letter} {kind} {default} {required} {scope}");
            expected.entry(command.clone()).or_default().insert(line);
        }
    }
    let line = |scope: &'static str| {
        move |flag: &Flag| {
            let letter = flag.letter.map(String::from).unwrap_or_default();
            let required = if flag.required { "yes" } else { "no" };
            format!("{} {letter} {} {} {required} {scope}", flag.name, flag.kind.name(), flag.default)
        }
    };
    let global: BTreeSet<String> = ROOT.persistent.iter().map(line("persistent")).collect();
    assert_eq!(Some(&global), expected.get("(global)"));
    for (path, command) in ours.iter().filter(|(path, _)| !EXTRA_COMMANDS.contains(&path.as_str())) {
        let flags = command.flags.iter().filter(|flag| flag.name != "if-not-exists").map(line("local"));
        let flags: BTreeSet<String> = flags.chain(command.persistent.iter().map(line("persistent"))).collect();
        assert_eq!(flags, expected.get(path).cloned().unwrap_or_default(), "{path}");
    }
}

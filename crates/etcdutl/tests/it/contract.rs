//! Compares the commands and flags with the contract tables of etcd 3.7.1.

use std::collections::BTreeSet;

use compat::cobra::{Command, Flag};
use etcdutl::{ETCDUTL, Run};

use crate::fixtures::data;

fn rows(name: &str) -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(data(&format!("contract/{name}"))).unwrap();
    text.lines()
        .skip(1)
        .map(|line| line.split('\t').map(str::to_owned).collect())
        .collect()
}

fn flag_row(command: &str, flag: &Flag) -> [String; 6] {
    let zero = match flag.kind.name() {
        "bool" => "false",
        "int64" | "uint64" => "0",
        _ => "",
    };
    let default = if flag.default.is_empty() { zero } else { flag.default };
    let letter = flag.letter.map(String::from).unwrap_or_default();
    let required = if flag.required { "yes" } else { "no" };
    [command, flag.name, &letter, flag.kind.name(), default, required].map(str::to_owned)
}

fn collect(command: &Command<Run>, parent: &str, usages: &mut BTreeSet<String>, flags: &mut BTreeSet<[String; 6]>) {
    let path = format!("{parent}{}", command.name());
    usages.insert(format!("{parent}{}", command.usage));
    flags.extend(command.flags.iter().map(|flag| flag_row(&path, flag)));
    for subcommand in command.commands {
        collect(subcommand, &format!("{path} "), usages, flags);
    }
}

/// Quorate's additions: commands, and flags of etcd's commands.
const OWN_COMMANDS: &[&str] = &[
    "etcdutl backup",
    "etcdutl cluster",
    "etcdutl disk-test",
    "etcdutl recover",
    "etcdutl rejoin",
    "etcdutl snapshot usage",
];
const OWN_FLAGS: &[&str] = &["identity", "start-revision", "to-index", "to-revision", "to-time"];

#[test]
fn commands_and_flags_match_etcd() {
    let (mut usages, mut flags) = (BTreeSet::new(), BTreeSet::new());
    collect(&ETCDUTL, "", &mut usages, &mut flags);
    flags.extend(ETCDUTL.persistent.iter().map(|flag| flag_row("(global)", flag)));
    let is_own = |path: &str| OWN_COMMANDS.iter().any(|own| path.starts_with(own));
    flags.retain(|row| !is_own(&row[0]) && !OWN_FLAGS.contains(&row[1].as_str()));
    usages.retain(|usage| !is_own(usage));
    let with_our_default = |mut row: [String; 6]| {
        if row[1] == "bump-revision" {
            row[4] = "1000000000".to_owned();
        }
        row
    };
    let theirs: BTreeSet<[String; 6]> = rows("etcdutl-flags.tsv")
        .into_iter()
        .map(|row| with_our_default(std::array::from_fn(|at| row[at].clone())))
        .collect();
    assert_eq!(flags, theirs);
    // cobra adds `help` and `__complete` itself.
    let theirs = rows("etcdutl-commands.tsv").into_iter().map(|row| row[1].clone());
    let theirs: BTreeSet<String> = theirs.filter(|usage| !usage.contains(" help") && !usage.contains("__")).collect();
    usages.remove("etcdutl");
    assert_eq!(usages, theirs);
}

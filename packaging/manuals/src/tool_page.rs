//! The man page and completion scripts of a tool, generated from its command tree.

use compat::cobra::{self, Command, Flag};
use config::ETCD_VERSION;

use crate::roff::Page;

/// The tool's files, by path relative to `/usr/share`. `prefix` is that of the environment variables that set its
/// global flags, if it has any.
pub(crate) fn files<R>(root: &Command<R>, summary: &str, prefix: Option<&str>) -> Vec<(String, String)> {
    let name = root.name();
    let script = |shell| cobra::script(name, shell).expect("a shell that cobra knows");
    vec![
        (format!("man/man1/{name}.1"), page(root, summary, prefix)),
        (format!("bash-completion/completions/{name}"), script("bash")),
        (format!("zsh/vendor-completions/_{name}"), script("zsh")),
        (format!("fish/vendor_completions.d/{name}.fish"), script("fish")),
    ]
}

fn page<R>(root: &Command<R>, summary: &str, prefix: Option<&str>) -> String {
    let mut page = Page::new(root.name(), ETCD_VERSION, summary);
    page.section("Synopsis");
    page.text(&format!("{} [--FLAG=VALUE]... COMMAND [ARGUMENT]...", root.name()));
    if !root.persistent.is_empty() {
        page.section("Global options");
        if let Some(prefix) = prefix {
            page.text(&format!(
                "Each can also be set with an environment variable: --dial-timeout is {prefix}DIAL_TIMEOUT. Setting \
                 both the flag and its variable is an error."
            ));
        }
        flags(&mut page, root.persistent);
    }
    page.section("Commands");
    root.commands.iter().for_each(|command| describe(&mut page, "", command));
    page.section("See also");
    let others = ["etcd", "etcdctl", "etcdutl"].iter().filter(|name| **name != root.name());
    page.text(&others.map(|name| format!("{name}(1)")).collect::<Vec<_>>().join(", "));
    page.finish()
}

/// Adds a command and its subcommands, each with its flags. `parent_path` is the text that precedes its name.
pub(crate) fn describe<R>(page: &mut Page, parent_path: &str, command: &Command<R>) {
    if command.hidden {
        return;
    }
    if command.run.is_some() {
        page.subsection(&format!("{parent_path}{}", command.usage));
        page.text(if command.long.is_empty() { command.short } else { command.long });
        flags(page, command.flags);
    }
    let path = format!("{parent_path}{} ", command.name());
    command.commands.iter().for_each(|subcommand| describe(page, &path, subcommand));
}

fn flags(page: &mut Page, flags: &[Flag]) {
    for flag in flags {
        let letter = flag.letter.map_or(String::new(), |letter| format!("-{letter}, "));
        let default = match flag.default {
            "" | "false" => String::new(),
            default => format!("(default {default})"),
        };
        page.entry(&format!("{letter}--{}", flag.name), &default, flag.help);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The visible, runnable commands in a contract table.
    fn commands(table: &str) -> Vec<String> {
        let path = format!("{}/../../tests/data/contract/{table}.tsv", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let rows = text.lines().skip(1).map(|line| line.split('\t').collect::<Vec<_>>());
        let for_users = rows.filter(|row| row[3] == "no" && row[6] == "yes" && row[12] != "cobra built-in");
        for_users
            .filter_map(|row| row[0].split_once(' ').map(|(_, command)| command.to_owned()))
            .collect()
    }

    #[test]
    fn every_command_has_a_section() {
        let pages = [
            ("etcdctl-commands", 40, page(&etcdctl::ROOT, "", Some("ETCDCTL_"))),
            ("etcdutl-commands", 5, page(&etcdutl::ETCDUTL, "", None)),
        ];
        for (table, min_commands, page) in pages {
            let commands = commands(table);
            assert!(commands.len() > min_commands, "{commands:?}");
            for command in commands {
                assert!(page.contains(&format!("\n.SS {}", command.replace('-', "\\-"))), "{command}");
            }
        }
    }
}

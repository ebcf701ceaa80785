//! Help texts, in cobra's layout.

use super::flag::{Flag, Kind};
use super::{Command, Printout};
use crate::strconv::quote;

/// The full command name, such as `etcdctl member list`.
pub(super) fn path<R>(path: &[&'static Command<R>]) -> String {
    path.iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
}

/// The output of `--help`.
pub(super) fn help<R>(path: &[&'static Command<R>]) -> Printout {
    let command = path.last().expect("the path includes the root");
    let about = if command.long.is_empty() { command.short } else { command.long };
    Printout {
        stdout: format!("{}\n\n{}", about.trim_end(), usage(path)),
        ..Printout::default()
    }
}

/// The usage text, which follows the description in help and the message in a usage error.
pub(super) fn usage<R>(commands: &[&'static Command<R>]) -> String {
    let (command, ancestors) = commands.split_last().expect("the path includes the root");
    let name = path(commands);
    let mut text = String::from("Usage:");
    if command.run.is_some() {
        let arguments = &command.usage[command.name().len()..];
        text += &format!("\n  {name}{arguments} [flags]");
    }
    if command.commands.iter().any(|subcommand| !subcommand.hidden) {
        text += &format!("\n  {name} [command]");
        text += &subcommand_list(command, ancestors.is_empty());
    }
    let own_help = Flag::new("help", Kind::Bool, "", "").letter('h');
    let about_help = format!("help for {}", command.name());
    let own = command.flags.iter().chain(command.persistent).map(|flag| (*flag, flag.help));
    text += &section("Flags", own.chain([(own_help, about_help.as_str())]).collect());
    if !ancestors.is_empty() {
        // If the tool has an `options` command, the root's flags are listed there instead of under every command.
        let has_options_command = ancestors[0].commands.iter().any(|command| command.name() == "options");
        let inherited = ancestors[usize::from(has_options_command)..]
            .iter()
            .flat_map(|ancestors| ancestors.persistent);
        text += &section("Global Flags", inherited.map(|flag| (*flag, flag.help)).collect());
    }
    text += "\n";
    if command.commands.iter().any(|subcommand| !subcommand.hidden) {
        text += &format!("\nUse \"{name} [command] --help\" for more information about a command.\n");
    }
    let root = commands[0];
    if !ancestors.is_empty() && root.commands.iter().any(|command| command.name() == "options") {
        text += &format!("\nUse \"{} options\" for a list of the global flags.\n", root.name());
    }
    text
}

/// Lists the subcommands under their group headings.
fn subcommand_list<R>(command: &'static Command<R>, is_root: bool) -> String {
    let mut lines: Vec<(&str, &str, &str)> = command
        .commands
        .iter()
        .filter(|subcommand| !subcommand.hidden)
        .map(|subcommand| (subcommand.group, subcommand.name(), subcommand.short))
        .collect();
    if is_root {
        lines.push((command.groups.last().unwrap_or(&""), "help", "Help about any command"));
    }
    lines.sort_unstable();
    let width = lines.iter().map(|(_, name, _)| name.len()).max().unwrap_or_default().max(11);
    let mut text = String::new();
    let headings = command.groups.iter().map(|heading| (*heading, *heading));
    for (group, heading) in headings.chain([("", "Available Commands:")]) {
        let mut under = lines.iter().filter(|(of, ..)| *of == group).peekable();
        if under.peek().is_some() {
            text += &format!("\n\n{heading}");
        }
        for (_, name, short) in under {
            text += &format!("\n  {name:width$} {short}");
        }
    }
    text
}

fn section(heading: &str, mut flags: Vec<(Flag, &str)>) -> String {
    flags.sort_unstable_by_key(|(flag, _)| flag.name);
    match list(&flags) {
        lines if lines.is_empty() => lines,
        lines => format!("\n\n{heading}:\n{}", lines.trim_end()),
    }
}

/// Formats one line per flag, in the given order, as `pflag` does.
pub(super) fn list(flags: &[(Flag, &str)]) -> String {
    let heads: Vec<String> = flags.iter().map(|(flag, _)| head(flag)).collect();
    let width = heads.iter().map(String::len).max().unwrap_or_default();
    let line = |(head, (flag, help)): (&String, &(Flag, &str))| format!("{head:width$}   {help}{}\n", default(flag));
    heads.iter().zip(flags).map(line).collect()
}

fn head(flag: &Flag) -> String {
    let letter = match flag.letter {
        Some(letter) => format!("  -{letter}, "),
        None => " ".repeat(6),
    };
    format!("{letter}--{} {}", flag.name, flag.kind.placeholder()).trim_end().to_owned()
}

fn default(flag: &Flag) -> String {
    let zero =
        flag.default.is_empty() || flag.kind != Kind::Text && flag.kind.parse(flag.default) == Ok(flag.kind.zero());
    match flag.kind {
        _ if zero => String::new(),
        Kind::Text => format!(" (default {})", quote(flag.default)),
        Kind::List => format!(" (default [{}])", flag.default),
        _ => format!(" (default {})", flag.default),
    }
}

impl<R> Command<R> {
    /// Formats the persistent flags, one per line, sorted by name.
    pub fn list_persistent(&self) -> String {
        let mut flags: Vec<(Flag, &str)> = self.persistent.iter().map(|flag| (*flag, flag.help)).collect();
        flags.sort_unstable_by_key(|(flag, _)| flag.name);
        list(&flags)
    }
}

//! The output of `etcd --help` and `etcd --version`.

use super::flags::{Bind, Flag, GROUPS};
use crate::feature_gates::GATES;
use std::fmt::Write;

/// The etcd version that Quorate is compatible with, and reports.
pub const ETCD_VERSION: &str = "3.7.4";

/// The synopsis, which is printed to stderr for `--help` and after every command-line error.
pub(crate) const USAGE: &str = "Usage:

  etcd [flags]
    Start a server.

  etcd --version
    Print the version.

  etcd -h | --help
    Print all flags.

  etcd --config-file FILE
    Start a server from a YAML configuration file; other flags and variables are ignored, except for protections.
";

/// The help for all flags, by group.
pub(crate) fn flags_text() -> String {
    let mut out = String::new();
    for (group, flags) in GROUPS.iter().filter(|(group, _)| *group != "ignored") {
        let mut letters = group.chars();
        let title: String = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
        // Writing into a String cannot fail.
        let _ = writeln!(out, "{title}:");
        for flag in *flags {
            entry(flag, &mut out);
        }
        out.push('\n');
    }
    out
}

fn entry(flag: &Flag, out: &mut String) {
    let default = match flag.bind {
        Bind::Bool(_)
        | Bind::Int(_)
        | Bind::Size(_)
        | Bind::Uint(_)
        | Bind::Uint32(_)
        | Bind::Uint64(_)
        | Bind::Duration(_)
        | Bind::Period(_) => {
            format!(" '{}'", flag.default)
        }
        Bind::Removed => String::new(),
        _ => format!(" '{}'", flag.default.replace('\'', "")),
    };
    let _ = writeln!(out, "  --{}{default}\n    {}", flag.name, flag.help);
    if matches!(flag.bind, Bind::Gates(_)) {
        for gate in GATES {
            let (stage, default) = (gate.stage.title(), gate.default());
            let _ = writeln!(out, "    {}=true|false ({stage} - default={default})", gate.name);
        }
    }
}

/// The output of `--version`: etcd's four lines, of which tools parse the first, then Quorate's version.
pub(crate) fn version_text() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: quorate-{}\nGo Version: none (Rust)\nGo OS/Arch: {}/{}\n{}",
        api::release::build(),
        std::env::consts::OS,
        arch(),
        api::release::version_line()
    )
}

/// The CPU architecture, by its `GOARCH` name.
pub(crate) fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags;

    #[test]
    fn help_lists_all_but_ignored_flags() {
        let text = flags_text();
        for flag in flags::all() {
            let named =
                text.contains(&format!("\n  --{} ", flag.name)) || text.contains(&format!("\n  --{}\n", flag.name));
            assert_eq!(named, !matches!(flag.bind, Bind::Ignored), "--{}", flag.name);
        }
        assert!(text.contains("PriorityRequest=true|false (ALPHA - default=false)"));
    }

    #[test]
    fn version_starts_with_etcds_first_line() {
        assert!(version_text().starts_with("etcd Version: 3.7.4\nGit SHA: "));
    }
}

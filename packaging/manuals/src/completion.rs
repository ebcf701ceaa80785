//! bash, zsh and fish completion for `etcd`. The scripts of `etcdctl` and `etcdutl` come from `compat::cobra`.

use std::fmt::Write;

use compat::cobra::{self, Kind};
use config::flags::{self, Bind};
use proxy::ETCD;

/// The scripts, by path relative to `/usr/share`.
pub(crate) fn server() -> Vec<(String, String)> {
    vec![
        ("bash-completion/completions/etcd".to_owned(), bash()),
        ("zsh/vendor-completions/_etcd".to_owned(), zsh()),
        ("fish/vendor_completions.d/etcd.fish".to_owned(), fish()),
    ]
}

struct Flag {
    name: &'static str,
    help: &'static str,
    is_bool: bool,
    /// The allowed values, space-separated, if there is a fixed set.
    choices: Option<String>,
}

/// The server's flags, except for the ignored ones.
fn server_flags() -> Vec<Flag> {
    let offered = flags::all().filter(|flag| !matches!(flag.bind, Bind::Ignored));
    let flag = |flag: &'static flags::Flag| Flag {
        name: flag.name,
        help: flag.help,
        is_bool: flag.is_bool(),
        choices: match flag.bind {
            Bind::Choice(choices, _) | Bind::Choices(choices, _) => Some(choices.join(" ")),
            Bind::Bool(_) => Some("true false".to_owned()),
            _ => None,
        },
    };
    offered.map(flag).collect()
}

/// `gateway` and `grpc-proxy`, each with the flags of its `start` subcommand.
fn commands() -> impl Iterator<Item = (&'static str, Vec<Flag>)> {
    let flag = |flag: &'static cobra::Flag| Flag {
        name: flag.name,
        help: flag.help,
        is_bool: flag.kind == Kind::Bool,
        choices: (flag.kind == Kind::Bool).then(|| "true false".to_owned()),
    };
    let all = ETCD.commands.iter();
    all.map(move |command| (command.name(), command.commands[0].flags.iter().map(flag).collect()))
}

fn names() -> String {
    commands().map(|(name, _)| name).collect::<Vec<_>>().join(" ")
}

fn bash() -> String {
    let dashed = |flags: &[Flag]| flags.iter().map(|flag| format!("--{}", flag.name)).collect::<Vec<_>>().join(" ");
    let (mut cases, mut others) = (String::new(), String::new());
    // Writing into a String cannot fail.
    for flag in server_flags() {
        if let Some(choices) = flag.choices {
            let _ = writeln!(cases, "    --{}) words='{choices}' ;;", flag.name);
        }
    }
    for (name, flags) in commands() {
        let _ = writeln!(others, "    {name}) flags='{}' ;;", dashed(&flags));
    }
    format!(
        r#"# Completes the flags of etcd. `--flag=value` comes as three words.
_etcd() {{
  local word=${{COMP_WORDS[COMP_CWORD]}} flag=${{COMP_WORDS[COMP_CWORD-1]}} words= flags=
  [[ $word == = ]] && word=
  [[ $flag == = ]] && flag=${{COMP_WORDS[COMP_CWORD-2]}}
  [[ ${{COMP_WORDS[COMP_CWORD]}} == = ]] && flag=${{COMP_WORDS[COMP_CWORD-1]}}
  case $flag in
{cases}    etcd) words='{}' ;;
    {}) (( COMP_CWORD == 2 )) && words=start ;;
  esac
  case ${{COMP_WORDS[1]}} in
{others}    *) flags='{}' ;;
  esac
  [[ $word == -* ]] && words=$flags
  COMPREPLY=($(compgen -W "$words" -- "$word"))
}}
complete -o default -F _etcd etcd
"#,
        names(),
        names().replace(' ', "|"),
        dashed(&server_flags())
    )
}

/// Removes or replaces the characters that would end a description in zsh.
fn plain(text: &str) -> String {
    text.replace('\'', "").replace('[', "(").replace(']', ")").replace(':', "")
}

fn zsh() -> String {
    let arguments = |word: &str, flags: Vec<Flag>| {
        let mut out = format!("_arguments '1::command:({word})'");
        for flag in flags {
            let values = flag.choices.map_or("_files".to_owned(), |choices| format!("({choices})"));
            let optional = if flag.is_bool { ":" } else { "" };
            let _ = write!(out, " \\\n  '--{}=-[{}]:{optional}value:{values}'", flag.name, plain(flag.help));
        }
        out + "\n"
    };
    let mut out = "#compdef etcd\ncase $words[2] in\n".to_owned();
    for (name, flags) in commands() {
        let _ = write!(out, "{name}) shift words; (( CURRENT-- ))\n{};;\n", arguments("start", flags));
    }
    out + "*) " + &arguments(&names(), server_flags()) + ";;\nesac\n"
}

fn fish() -> String {
    let (names, mut out) = (names(), String::new());
    let mut add = |condition: &str, flags: Vec<Flag>| {
        for flag in flags {
            let values = match flag.choices {
                Some(_) if flag.is_bool => String::new(),
                Some(choices) => format!(" -x -a '{choices}'"),
                None => " -r".to_owned(),
            };
            let about = plain(flag.help);
            let _ = writeln!(out, "complete -c etcd -n '{condition}' -l {}{values} -d '{about}'", flag.name);
        }
    };
    add(&format!("not __fish_seen_subcommand_from {names}"), server_flags());
    for (name, flags) in commands() {
        add(&format!("__fish_seen_subcommand_from {name}"), flags);
    }
    out + &format!(
        "complete -c etcd -n __fish_use_subcommand -a '{names}'\ncomplete -c etcd -n '__fish_seen_subcommand_from \
         {names}' -a start\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the script in bash, for flags, values and subcommands.
    #[test]
    fn bash_completes() {
        let complete = |words: &str, at: usize| {
            let script = format!("{}COMP_WORDS=({words}); COMP_CWORD={at}; _etcd; echo \"${{COMPREPLY[*]}}\"", bash());
            let output = std::process::Command::new("bash")
                .args(["-c", &script])
                .output()
                .expect("bash runs");
            assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8(output.stdout).expect("text")
        };
        assert_eq!(complete("etcd --snapshot-c", 1), "--snapshot-count --snapshot-catchup-entries\n");
        assert_eq!(complete("etcd --initial-cluster-state = e", 3), "existing\n");
        assert_eq!(complete("etcd --initial-cluster-state =", 2), "new existing\n");
        assert_eq!(complete("etcd --initial-cluster-state ex", 2), "existing\n");
        assert_eq!(complete("etcd --name =", 2), "\n");
        assert_eq!(complete("etcd g", 1), "gateway grpc-proxy\n");
        assert_eq!(complete("etcd gateway ''", 2), "start\n");
        assert_eq!(complete("etcd gateway start --li", 3), "--listen-addr\n");
        assert_eq!(complete("etcd gateway start ''", 3), "\n");
    }
}

use std::ffi::OsString;

use super::{Arguments, Command, Flag, Kind, SHELLS, script};

type Run = &'static str;

static TOOL: Command<Run> = Command {
    groups: &["Key-value commands:", "Utility commands:"],
    persistent: &[
        Flag::new("endpoints", Kind::List, "127.0.0.1:2379", "gRPC endpoints"),
        Flag::new("write-out", Kind::Text, "simple", "set the output format").letter('w'),
        Flag::new("hex", Kind::Bool, "false", "print bytes as hex"),
    ],
    commands: &[
        Command {
            flags: &[
                Flag::new("prefix", Kind::Bool, "false", "Get keys with matching prefix"),
                Flag::new("limit", Kind::Int64, "0", "Maximum number of results"),
            ],
            run: Some("get"),
            group: "Key-value commands:",
            ..Command::new("get [options] <key>", "Gets keys")
        },
        Command {
            run: Some("put"),
            group: "Key-value commands:",
            ..Command::new("put <key> <value>", "Puts a key")
        },
        Command {
            run: Some("defrag"),
            flags: &[Flag::new("data-dir", Kind::Text, "", "Where").required()],
            ..Command::new("defrag", "Defragments")
        },
        Command {
            run: Some("del"),
            ..Command::new("del", "Removes keys")
        },
        Command {
            persistent: &[Flag::new("cluster", Kind::Bool, "false", "all members")],
            commands: &[Command {
                run: Some("health"),
                ..Command::new("health", "Checks")
            }],
            ..Command::new("endpoint <subcommand>", "Endpoint commands")
        },
        Command {
            arguments: Arguments::OneOf(SHELLS),
            run: Some("completion"),
            group: "Utility commands:",
            ..Command::new("completion [bash|zsh|fish|powershell]", "Completion script")
        },
        Command {
            hidden: true,
            run: Some("secret"),
            ..Command::new("secret", "Not for all")
        },
    ],
    ..Command::new("tool", "A tool.")
};

fn words(line: &str) -> Vec<OsString> {
    line.split_whitespace()
        .map(|word| if word == "''" { OsString::new() } else { word.into() })
        .collect()
}

/// The resolved command and its arguments, or the first line of output.
fn call(line: &str) -> String {
    match TOOL.call(&words(line)) {
        Ok(call) => {
            let arguments: Vec<_> = call.arguments.iter().map(|a| a.to_string_lossy()).collect();
            format!("{} {}", call.run, arguments.join(" ")).trim_end().to_owned()
        }
        Err(output) => format!("{}{}", output.stdout, output.stderr)
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned(),
    }
}

#[test]
fn finds_commands_as_cobra() {
    for (line, want) in [
        ("get a b", "get a b"),
        ("ge a", "get a"),
        ("--hex get a", "get a"),
        ("-w json get a --limit 5", "get a"),
        ("get get", "get get"),
        ("get a -- --prefix", "get a --prefix"),
        ("end h", "health"),
        ("endpoint --cluster health x", "health x"),
        ("endpoint nosuch", "Endpoint commands"),
        ("''", "A tool."),
        ("", "A tool."),
        ("help get", "Gets keys"),
        ("h ge", "Gets keys"),
        ("help nosuch", "Unknown help topic [`nosuch`]"),
        ("get --help", "Gets keys"),
        ("--help get", "Gets keys"),
        ("secret", "secret"),
        ("nosuch", "Error: unknown command \"nosuch\" for \"tool\""),
        // An unknown flag takes the next argument as its value, even a command's name.
        ("--nosuch get a", "Error: unknown command \"a\" for \"tool\""),
        ("get --nosuch", "Error: unknown flag: --nosuch"),
        ("defrag", "Error: required flag(s) \"data-dir\" not set"),
        ("completion", "Error: accepts 1 arg(s), received 0"),
        ("completion csh", "Error: invalid argument \"csh\" for \"tool completion\""),
        ("completion bash", "completion bash"),
    ] {
        assert_eq!(call(line), want, "{line}");
    }
}

#[test]
fn suggests_similar_commands() {
    let output = TOOL.call(&words("de a")).unwrap_err();
    let want = "Error: unknown command \"de\" for \"tool\"\n\nDid you mean this?\n\tget\n\tdefrag\n\tdel\n\nRun 'tool \
                --help' for usage.\n";
    assert_eq!((&*output.stdout, &*output.stderr), ("", want));
    let error = output.error.unwrap();
    assert_eq!((error.first_line(), &error.usage), ("unknown command \"de\" for \"tool\"", &None));
}

#[test]
fn reads_flags() {
    let call = TOOL
        .call(&words("get --endpoints a,b a --endpoints=c --prefix --limit=-0x10 -- x"))
        .unwrap();
    assert_eq!(call.flags.list("endpoints"), ["a", "b", "c"]);
    assert_eq!((call.flags.int("limit"), call.flags.flag("prefix")), (-16, true));
    assert_eq!((call.flags.text("write-out"), call.flags.given("write-out")), ("simple", false));
    assert_eq!((call.before_dashes, call.path.as_str()), (Some(1), "tool get"));
    let names: Vec<&str> = call.flags.inherited().iter().map(|(flag, _)| flag.name).collect();
    assert_eq!(names, ["endpoints", "hex", "write-out"]);
}

#[test]
fn keeps_non_utf8_arguments() {
    use std::os::unix::ffi::OsStringExt;
    let key = OsString::from_vec(vec![b'k', 0xff]);
    let call = TOOL.call(&["get".into(), key.clone()]).unwrap();
    assert_eq!(call.arguments, [key]);
}

#[test]
fn help_has_cobras_layout() {
    let root = "\
A tool.

Usage:
  tool [command]

Key-value commands:
  get         Gets keys
  put         Puts a key

Utility commands:
  completion  Completion script
  help        Help about any command

Available Commands:
  defrag      Defragments
  del         Removes keys
  endpoint    Endpoint commands

Flags:
      --endpoints strings   gRPC endpoints (default [127.0.0.1:2379])
  -h, --help                help for tool
      --hex                 print bytes as hex
  -w, --write-out string    set the output format (default \"simple\")

Use \"tool [command] --help\" for more information about a command.
";
    assert_eq!(TOOL.call(&[]).unwrap_err().stdout, root);
    let get = "\
Gets keys

Usage:
  tool get [options] <key> [flags]

Flags:
  -h, --help        help for get
      --limit int   Maximum number of results
      --prefix      Get keys with matching prefix

Global Flags:
      --endpoints strings   gRPC endpoints (default [127.0.0.1:2379])
      --hex                 print bytes as hex
  -w, --write-out string    set the output format (default \"simple\")
";
    assert_eq!(TOOL.call(&words("get -h")).unwrap_err().stdout, get);
}

#[test]
fn completes() {
    for (line, want) in [
        ("''", "completion\ndefrag\ndel\nendpoint\nget\nput\n:4\n"),
        ("ge", "get\n:4\n"),
        ("get --pre", "--prefix\n:4\n"),
        ("get ''", ":0\n"),
        ("get -w ''", ":0\n"),
        ("-w ''", ":0\n"),
        ("endpoint ''", "health\n:4\n"),
        ("endpoint nosuch ''", ":4\n"),
        ("-w json endpoint ''", "health\n:4\n"),
        ("completion z", "zsh\n:4\n"),
        ("help p", "put\n:4\n"),
    ] {
        let line = format!("__completeNoDesc {line}");
        assert_eq!(TOOL.call(&words(&line)).unwrap_err().stdout, want, "{line}");
    }
    assert_eq!(TOOL.call(&words("__complete ge")).unwrap_err().stdout, "get\tGets keys\n:4\n");
}

/// Runs only the bash script, because the other shells may not be installed.
#[test]
fn bash_script_completes_flags() {
    let script = script("tool", "bash").unwrap();
    let test = r#"
        tool() { [[ "$*" == "__completeNoDesc get --endpoints http://a:1,b --pre" ]] && printf '%s\n' --prefix --prev-kv :4; }
        COMP_LINE='tool get --endpoints http://a:1,b --pre'; COMP_POINT=${#COMP_LINE}
        _tool; echo "${COMPREPLY[*]}""#;
    let out = std::process::Command::new("bash")
        .args(["-c", &format!("{script}{test}")])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&out.stdout), "--prefix --prev-kv\n", "{out:?}");
    assert!(SHELLS.iter().all(|shell| super::script("tool", shell).is_some()));
}

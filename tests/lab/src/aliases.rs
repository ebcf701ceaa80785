//! Translates the commands of earlier releases' manuals into arguments of `faults run`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};

const SWITCHES: [&str; 5] = ["tls", "passwords", "production", "strict", "keep-going"];

pub fn translate(arguments: &[String]) -> anyhow::Result<Vec<String>> {
    let (mut flags, mut names) = (BTreeMap::new(), Vec::new());
    let mut words = arguments.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word.trim_start_matches('-') {
            name if name == word => names.push(name),
            name if SWITCHES.contains(&name) => drop(flags.insert(name, "true")),
            name => drop(flags.insert(name, words.next().with_context(|| format!("{word} needs a value"))?)),
        }
    }
    let command = if arguments[0].starts_with('-') { "" } else { names.remove(0) };
    let mut run = Vec::new();
    let scenario = match command {
        "endurance" => {
            run.extend([set("rate", "3000"), set("random", "{}")].concat());
            "endurance"
        }
        "" => {
            names.extend(flags.remove("faults").into_iter().flat_map(|list| list.split(',')));
            match (flags.remove("production"), &names[..]) {
                (Some(_), _) => {
                    // That profile includes TLS.
                    flags.remove("tls");
                    "production"
                }
                (None, ["damage"]) => "damage",
                (None, _) => "smoke",
            }
        }
        "gray" => "gray",
        "differential" if flags.contains_key("tls") || flags.contains_key("passwords") => "shipped-clients",
        "differential" => "all-clients",
        _ => bail!("unknown command {command:?}; see faults --help"),
    };
    for (name, value) in flags {
        run.extend(translate_flag(command, name, value)?);
    }
    if names.is_empty() {
        run.push(scenario.to_owned());
        if scenario == "all-clients" {
            run.extend(["all-endpoints", "shipped-clients", "shipped-clients-compacted"].map(String::from));
        }
    }
    for name in names {
        run.push(match name {
            "faults" | "smoke" | "damage" => scenario.to_owned(),
            "slow-follower" | "slow-leader" | "flap" | "zones" => name.to_owned(),
            "cut-link" => format!("{scenario}/link"),
            "large-to-follower" => format!("{scenario}/large-in"),
            "large-from-leader" => format!("{scenario}/leader-large-out"),
            "large-to-leader" => format!("{scenario}/leader-large-in"),
            _ if name.starts_with("calm-") => format!("calm/{name}"),
            _ => format!("{scenario}/{name}"),
        });
    }
    Ok(run)
}

fn set(key: &str, value: &str) -> Vec<String> {
    vec!["--set".to_owned(), format!("{key}={value}")]
}

fn translate_flag(command: &str, name: &str, value: &str) -> anyhow::Result<Vec<String>> {
    let pass = |flag: &str, value: &str| vec![format!("--{flag}"), value.to_owned()];
    let directory = |binary: &str| Path::new(binary).with_file_name(".").display().to_string();
    let list = |words: &str| format!("{:?}", words.split(',').collect::<Vec<_>>());
    Ok(match (command, name) {
        ("endurance", "bin" | "etcd" | "previous" | "faketime") => pass(name, value),
        ("endurance", "members") => set(name, &format!("{:?}", vec!["ours"; value.parse()?])),
        ("endurance", "minutes" | "window" | "windows" | "from-window" | "keep-going") => {
            set(&format!("random.{name}"), value)
        }
        ("endurance", "only") => set("random.only", &list(value)),
        ("", "etcd") | (_, "ours") => pass("bin", &directory(value)),
        (_, "etcd" | "go") => pass("etcd", &directory(value)),
        ("", "members") => set(name, &list(&value.replace("go", "etcd"))),
        ("gray", "members") => {
            let binaries: Vec<&str> = value.split(',').collect();
            let releases = binaries.iter().map(|binary| if *binary == binaries[0] { "ours" } else { "etcd" });
            let other = binaries.iter().find(|binary| **binary != binaries[0]).unwrap_or(&binaries[0]);
            let members = set(name, &format!("{:?}", releases.collect::<Vec<_>>()));
            [pass("bin", &directory(binaries[0])), pass("etcd", &directory(other)), members].concat()
        }
        (_, "seed" | "keep" | "parallel") => pass(name, value),
        (_, "rate" | "rounds" | "runs") => set(name, value),
        (_, "tls" | "passwords") => set("profile", name),
        (_, "clients") => set(name, &list(value)),
        (_, "grace") => {
            let seconds = value.trim_end_matches('s');
            set("checks", &format!(r#"[{{"undisturbed-after":{seconds}}}, "streams-survive"]"#))
        }
        (_, "installed") => pass("clients", value),
        (_, "save-etcd" | "load-etcd") => pass("control", value),
        // The first names this program, and a violation now always fails the run.
        (_, "faults" | "strict") => Vec::new(),
        _ => bail!("{name} is no longer an option; see faults --help"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::profile::Profile;
    use crate::options::Options;

    fn parse(line: &str) -> Options {
        let arguments: Vec<String> = line.split(' ').map(String::from).collect();
        Options::parse(translate(&arguments).unwrap().into_iter()).unwrap()
    }

    #[test]
    fn each_documented_command_selects_its_scenarios() {
        for (line, expected) in [
            ("--etcd /etcd --production --faults kill-leader,kill-follower", "production: 2"),
            ("--etcd /etcd --faults damage", "damage: 1"),
            (
                "--etcd /etcd --faults cut-link,large-to-follower,large-from-leader,large-to-leader",
                "smoke: 4",
            ),
            (
                "gray -faults F -members /etcd,/etcd,/etcd -tls -strict faults slow-leader",
                "gray: 13, slow-leader: 1",
            ),
            (
                "differential -ours /etcd -load-etcd J -runs 1 -clients nginx-one pause-4s slow-disk",
                "all-clients: 2",
            ),
            (
                "endurance --bin / --etcd / --members 5 --minutes 60 --seed 7 --keep /run",
                "endurance: 0",
            ),
        ] {
            let selected = parse(line)
                .scenarios
                .into_iter()
                .map(|(name, it)| format!("{name}: {}", it.schedules.len()));
            assert_eq!(selected.collect::<Vec<_>>().join(", "), expected);
        }
        assert_eq!(
            parse("differential -ours /etcd -passwords").scenarios[0].1.profile,
            Profile::Passwords
        );
        assert_eq!(parse("--etcd /etcd --tls --production").scenarios[0].1.profile, Profile::Production);
        let (_, endurance) = parse("endurance --bin / --members 5 --minutes 9").scenarios.remove(0);
        let random = endurance.random.as_ref().unwrap();
        assert_eq!((endurance.size(), random.minutes, random.window), (5, 9, 180));
    }
}

//! The command line of `faults run`.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::hosts::host::Release;
use crate::scenario::{GROUPS, Scenario, Tier, read_group};

pub(crate) const HELP: &str = "\
  faults run --bin DIR [OPTION...] [SCENARIO[/SCHEDULE]...]

Runs scenarios of tests/lab/scenarios, each member in its own network namespace. It needs root.

  --bin DIR           the directory of etcd, etcdctl and etcdutl
  --etcd DIR          the same for etcd 3.7
  --etcd36 DIR        the same for etcd 3.6
  --etcd35 DIR        the same for etcd 3.5
  --previous DIR      the same for the previous release; a random schedule starts on it, and upgrades
  --faketime LIB      libfaketimeMT.so.1, for clock steps; static binaries ignore it
  --clients DIR       where to install the clients' libraries (default: target/ci/clients)
  --group NAME        also run the scenarios of this file and of --tier
  --tier TIER         default (the default) or release
  --set KEY=VALUE     change a field of each scenario, as in runs=5 or random.minutes=60; may be repeated
  --parallel N        number of clusters at once (default 6)
  --seed N            RNG seed (default 1)
  --control FILE      reuse etcd's results from this file, and add the missing ones
  --keep DIR          keep data and logs in DIR instead of memory. A random schedule resumes there;
                      create DIR/stop to end it after its current window
  --list              print the selected scenarios and schedules, or all, and run nothing
";

/// What a trial needs from the command line.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Paths {
    pub bin: PathBuf,
    pub etcd: Option<PathBuf>,
    pub etcd36: Option<PathBuf>,
    pub etcd35: Option<PathBuf>,
    pub previous: Option<PathBuf>,
    pub faketime: Option<PathBuf>,
    pub clients: PathBuf,
}

impl Paths {
    pub(crate) fn of(&self, release: Release) -> anyhow::Result<&Path> {
        match release {
            Release::Current => Ok(&self.bin),
            Release::Etcd => self.etcd.as_deref().context("it needs --etcd"),
            Release::Etcd36 => self.etcd36.as_deref().context("it needs --etcd36"),
            Release::Etcd35 => self.etcd35.as_deref().context("it needs --etcd35"),
            Release::Previous => self.previous.as_deref().context("it needs --previous"),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub paths: Paths,
    pub scenarios: Vec<(String, Scenario)>,
    pub parallel: usize,
    pub seed: u64,
    pub control: Option<PathBuf>,
    pub keep: Option<PathBuf>,
    pub only_lists: bool,
    /// The arguments that repeat a trial, apart from its scenario and its seed.
    pub shared_arguments: Vec<String>,
}

impl Options {
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Options> {
        let mut options = Options {
            parallel: 6,
            seed: 1,
            ..Options::default()
        };
        options.paths.clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/ci/clients");
        let mut selection = Selection::default();
        while let Some(name) = arguments.next() {
            if name == "--list" {
                options.only_lists = true;
            } else if name.starts_with('-') {
                let value = arguments.next().with_context(|| format!("{name} needs a value"))?;
                options
                    .set(&name, &value, &mut selection)
                    .with_context(|| format!("{name} {value}"))?;
                if !["--group", "--tier", "--seed", "--keep"].contains(&name.as_str()) {
                    options.shared_arguments.extend([name, value]);
                }
            } else {
                selection.names.push(name);
            }
        }
        selection.is_everything = options.only_lists && selection.names.is_empty() && selection.group.is_none();
        options.scenarios = selection.load()?;
        ensure!(
            options.only_lists || options.paths.bin.is_absolute(),
            "--bin is required: pass the directory of the binaries"
        );
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str, selection: &mut Selection) -> anyhow::Result<()> {
        let existing = || std::fs::canonicalize(value);
        match name {
            "--bin" => self.paths.bin = existing()?,
            "--etcd" => self.paths.etcd = Some(existing()?),
            "--etcd36" => self.paths.etcd36 = Some(existing()?),
            "--etcd35" => self.paths.etcd35 = Some(existing()?),
            "--previous" => self.paths.previous = Some(existing()?),
            "--faketime" => self.paths.faketime = Some(existing()?),
            "--clients" => self.paths.clients = std::path::absolute(value)?,
            "--control" => self.control = Some(value.into()),
            "--keep" => self.keep = Some(std::path::absolute(value)?),
            "--parallel" => self.parallel = value.parse::<std::num::NonZeroUsize>()?.get(),
            "--seed" => self.seed = value.parse()?,
            "--group" => selection.group = Some(value.to_owned()),
            "--tier" => selection.tier = Some(serde_json::from_value(value.into())?),
            "--set" => selection.changes.push(value.to_owned()),
            _ => bail!("not a known option; see faults --help"),
        }
        Ok(())
    }
}

#[derive(Default)]
struct Selection {
    names: Vec<String>,
    group: Option<String>,
    tier: Option<Tier>,
    is_everything: bool,
    changes: Vec<String>,
}

impl Selection {
    fn load(mut self) -> anyhow::Result<Vec<(String, Scenario)>> {
        let mut selected = Vec::new();
        for (group, text) in GROUPS {
            for (name, mut fields) in read_group(text)? {
                let is_named = |word: &mut String| word.split('/').next() == Some(&name);
                let named: Vec<String> = self.names.extract_if(.., is_named).collect();
                let is_in_tier = fields["tier"] == serde_json::to_value(self.tier.unwrap_or(Tier::Default))?;
                let is_in_group = self.is_everything || self.group.as_deref() == Some(group) && is_in_tier;
                if named.is_empty() && !is_in_group {
                    continue;
                }
                let schedules: Vec<&str> = named.iter().filter_map(|word| Some(word.split_once('/')?.1)).collect();
                if !schedules.is_empty() {
                    fields["schedules"] = schedules.into();
                }
                let scenario = Scenario::new(fields, &self.changes).with_context(|| name.clone())?;
                selected.push((name, scenario));
            }
        }
        ensure!(self.names.is_empty(), "unknown scenarios: {:?}; --list shows them", self.names);
        ensure!(!selected.is_empty(), "no scenario is selected; --list shows them");
        Ok(selected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> anyhow::Result<Options> {
        Options::parse(line.split_whitespace().map(String::from))
    }

    #[test]
    fn a_name_selects_a_scenario_or_some_of_its_schedules() {
        let options = parse("--bin / --seed 7 --set runs=4 gray/link gray/kill --keep /run").unwrap();
        let [(name, scenario)] = &options.scenarios[..] else {
            panic!("{options:?}")
        };
        assert_eq!((&name[..], scenario.runs), ("gray", 4));
        assert_eq!(scenario.schedules, ["link", "kill"]);
        assert_eq!(options.shared_arguments, ["--bin", "/", "--set", "runs=4"]);
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let error = |line| format!("{:#}", parse(line).unwrap_err());
        assert_eq!(error("gray"), "--bin is required: pass the directory of the binaries");
        assert_eq!(error("--bin / grey"), "unknown scenarios: [\"grey\"]; --list shows them");
        assert_eq!(error("--bin / --group grey"), "no scenario is selected; --list shows them");
        assert!(error("--bin / gray/flod").contains("unknown step \"flod\""));
    }
}

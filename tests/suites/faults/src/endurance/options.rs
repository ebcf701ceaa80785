//! The command line of the endurance mode.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::schedule::Kind;

pub const HELP: &str = "\
  faults endurance --bin DIR [--members 3|5] [--minutes N] [--seed N] [--keep DIR]

Runs one cluster with mTLS and RBAC through overlapping faults and procedures, and checks safety, liveness and
restraint after each window. It needs loop devices.

  --bin DIR           the directory of etcd, etcdctl and etcdutl
  --previous DIR      the same for the previous release; a new cluster starts on it, and is upgraded
  --etcd DIR          the same for etcd 3.7, for which members are swapped
  --faketime LIB      libfaketime.so.1, for clock steps; static binaries ignore it
  --members N         number of voters (default 3)
  --windows N         end after this many windows (default: no limit)
  --minutes N         start no window that would end after this time, except the first (default 60)
  --window SECONDS    for how long each window starts faults (default 180)
  --rate N            maximum number of bulk writes per second (default 3000)
  --only LIST         choose only among these faults and procedures
  --seed N            RNG seed (default 1)
  --from-window N     the number of a new cluster's first window, to repeat its schedule (default 1)
  --keep DIR          keep data and logs in DIR, and resume if it holds a run; the default is memory.
                      Create DIR/stop to end the run after its current window
  --keep-going        continue after violations of liveness and restraint
";

#[derive(Clone, Debug)]
pub struct Options {
    pub bin: PathBuf,
    pub previous: Option<PathBuf>,
    pub etcd: Option<PathBuf>,
    pub faketime: Option<PathBuf>,
    pub members: u8,
    pub limit: Duration,
    pub windows: u64,
    pub window: Duration,
    pub rate: u32,
    /// The faults and procedures among which each window chooses.
    pub kinds: Vec<Kind>,
    pub seed: u64,
    pub first_window: u64,
    pub keep: Option<PathBuf>,
    pub keeps_going: bool,
    /// The arguments that determine the schedule, apart from the window's number.
    schedule_arguments: Vec<String>,
}

impl Options {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Options> {
        let mut options = Options {
            bin: PathBuf::new(),
            previous: None,
            etcd: None,
            faketime: None,
            members: 3,
            limit: Duration::from_secs(3600),
            windows: u64::MAX,
            window: Duration::from_secs(180),
            rate: 3000,
            kinds: Kind::all().collect(),
            seed: 1,
            first_window: 1,
            keep: None,
            keeps_going: false,
            schedule_arguments: Vec::new(),
        };
        while let Some(name) = arguments.next() {
            if name == "--keep-going" {
                options.keeps_going = true;
                continue;
            }
            let value = arguments
                .next()
                .with_context(|| format!("{name} needs a value; see faults --help"))?;
            options.set(&name, &value).with_context(|| format!("{name} {value}"))?;
            if !["--minutes", "--windows", "--keep", "--from-window"].contains(&name.as_str()) {
                options.schedule_arguments.extend([name, value]);
            }
        }
        ensure!(options.bin.is_absolute(), "--bin is required: pass the directory of the binaries");
        ensure!([3, 5].contains(&options.members), "--members must be 3 or 5");
        let kinds = std::mem::take(&mut options.kinds);
        options.kinds = kinds.into_iter().filter(|kind| options.missing_flag(*kind).is_none()).collect();
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> anyhow::Result<()> {
        let existing = || std::fs::canonicalize(value);
        match name {
            "--bin" => self.bin = existing()?,
            "--previous" => self.previous = Some(existing()?),
            "--etcd" => self.etcd = Some(existing()?),
            "--faketime" => self.faketime = Some(existing()?),
            "--keep" => self.keep = Some(std::path::absolute(value)?),
            "--members" => self.members = value.parse()?,
            "--minutes" => self.limit = Duration::from_secs(60) * value.parse()?,
            "--window" => self.window = Duration::from_secs(value.parse()?),
            "--windows" => self.windows = value.parse()?,
            "--rate" => self.rate = value.parse()?,
            "--seed" => self.seed = value.parse()?,
            "--from-window" => self.first_window = value.parse()?,
            "--only" => {
                let kind = |word| Kind::from_name(word).with_context(|| format!("unknown fault or procedure {word:?}"));
                self.kinds = value.split(',').map(kind).collect::<anyhow::Result<_>>()?;
            }
            _ => bail!("not a known option; see faults --help"),
        }
        Ok(())
    }

    /// The flag that this fault or procedure needs, if it was not given.
    pub fn missing_flag(&self, kind: Kind) -> Option<&'static str> {
        match kind {
            Kind::Clock if self.faketime.is_none() => Some("--faketime"),
            Kind::SwapForEtcd if self.etcd.is_none() => Some("--etcd"),
            Kind::SwapForPrevious if self.previous.is_none() => Some("--previous"),
            _ => None,
        }
    }

    /// The command that runs this window's schedule on a new cluster.
    pub fn command_for(&self, window: u64) -> String {
        let arguments = self.schedule_arguments.join(" ");
        format!("faults endurance {arguments} --from-window {window} --windows 1 --keep DIR")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> anyhow::Result<Options> {
        Options::parse(line.split_whitespace().map(String::from))
    }

    #[test]
    fn the_printed_command_repeats_the_schedule() {
        let options = parse("--bin / --minutes 90 --seed 7 --keep /run --only kill,clock --keep-going").unwrap();
        assert_eq!(options.kinds, [Kind::Kill], "a clock step needs --faketime");
        assert_eq!(
            options.command_for(12),
            "faults endurance --bin / --seed 7 --only kill,clock --from-window 12 --windows 1 --keep DIR"
        );
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let error = |line| format!("{:#}", parse(line).unwrap_err());
        assert_eq!(error("--bin / --members 4"), "--members must be 3 or 5");
        assert_eq!(error("--only flood"), "--only flood: unknown fault or procedure \"flood\"");
        assert_eq!(error(""), "--bin is required: pass the directory of the binaries");
    }
}

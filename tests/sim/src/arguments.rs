//! Parses the command line, and builds the command that replays a run.

use std::path::PathBuf;

use sim::cluster::{InjectedBug, Operations, PARTS, Settings};

const OPERATIONS: [(&str, Operations); 5] = [
    ("none", Operations::None),
    ("members", Operations::ChangeMembers),
    ("disks", Operations::PutDisksBack),
    ("forced", Operations::ForceNewCluster),
    ("restore", Operations::Restore),
];

pub(crate) struct Arguments {
    pub seeds: u64,
    pub from: u64,
    pub settings: Settings,
    pub backups: bool,
    pub keeps_going: bool,
    pub shrinks: bool,
    pub verbose: bool,
    /// How many times to search for each injected bug. With `--backups`, the number of runs per bug.
    pub canaries: usize,
    pub report: Option<PathBuf>,
}

pub(crate) fn usage() -> String {
    let names = |names: &mut dyn Iterator<Item = &'static str>| names.collect::<Vec<_>>().join("|");
    format!(
        "usage: sim [--seeds N] [--from S] [--report FILE] [--keep-going] [--shrink] [--verbose]\n\
         \x20          [--members 1..7] [--seconds VIRTUAL] [--until MICROSECONDS] [--operations {}] [--quota BYTES]\n\
         \x20          [--long-delays] [--gray] [--damage] [--without PART,...] [--planted BUG] [--canaries TIMES]\n\
         \x20      sim --backups [--seeds N] [--from S] [--keep-going] [--verbose] [--canaries RUNS]\n\
         parts: {}\n\
         bugs: {}",
        names(&mut OPERATIONS.iter().map(|(name, _)| *name)),
        PARTS.join(" "),
        names(&mut InjectedBug::ALL.iter().map(|(name, ..)| *name)).replace('|', " "),
    )
}

impl Arguments {
    /// Returns `None` for an unknown flag, or a missing or invalid value.
    pub(crate) fn parse(mut args: impl Iterator<Item = String>) -> Option<Arguments> {
        let mut parsed = Arguments {
            seeds: 100,
            from: 1,
            settings: Settings::default(),
            backups: false,
            keeps_going: false,
            shrinks: false,
            verbose: false,
            canaries: 0,
            report: None,
        };
        while let Some(name) = args.next() {
            match name.as_str() {
                "--backups" => parsed.backups = true,
                "--keep-going" => parsed.keeps_going = true,
                "--long-delays" => parsed.settings.long_delays = true,
                "--gray" => parsed.settings.gray = true,
                "--damage" => parsed.settings.damage = true,
                "--shrink" => parsed.shrinks = true,
                "--verbose" => parsed.verbose = true,
                _ => parsed.set_option(&name, &args.next()?)?,
            }
        }
        Some(parsed)
    }

    fn set_option(&mut self, name: &str, value: &str) -> Option<()> {
        let settings = &mut self.settings;
        match name {
            "--seeds" => self.seeds = value.parse().ok()?,
            "--from" => self.from = value.parse().ok()?,
            "--canaries" => self.canaries = value.parse().ok()?,
            "--report" => self.report = Some(value.into()),
            "--seconds" => settings.seconds = Some(value.parse().ok()?),
            "--until" => settings.until = Some(value.parse().ok()?),
            "--members" => settings.members = Some(value.parse().ok().filter(|members| (1..=7).contains(members))?),
            "--quota" => settings.quota = Some(value.parse().ok()?),
            "--planted" => settings.planted = Some(InjectedBug::from_name(value)?),
            "--operations" => settings.operations = Some(OPERATIONS.iter().find(|(known, _)| *known == value)?.1),
            "--without" => {
                for part in value.split(',') {
                    settings.without.push(PARTS.iter().find(|known| **known == part)?);
                }
            }
            _ => return None,
        }
        Some(())
    }
}

/// The shell command that replays `seed` with `settings`.
pub(crate) fn replay_command(seed: u64, settings: &Settings) -> String {
    let mut command = format!("cargo run --bin sim -- --from {seed} --seeds 1");
    if let Some(members) = settings.members {
        command += &format!(" --members {members}");
    }
    if let Some(seconds) = settings.seconds {
        command += &format!(" --seconds {seconds}");
    }
    if let Some(quota) = settings.quota {
        command += &format!(" --quota {quota}");
    }
    if let Some(until) = settings.until {
        command += &format!(" --until {until}");
    }
    if let Some((name, _)) = OPERATIONS.iter().find(|(_, operations)| Some(*operations) == settings.operations) {
        command += &format!(" --operations {name}");
    }
    if let Some((name, ..)) = InjectedBug::ALL.iter().find(|(_, bug, _)| Some(*bug) == settings.planted) {
        command += &format!(" --planted {name}");
    }
    if settings.long_delays {
        command += " --long-delays";
    }
    if settings.damage {
        command += " --damage";
    }
    if settings.gray {
        command += " --gray";
    }
    if !settings.without.is_empty() {
        command += &format!(" --without {}", settings.without.join(","));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_command_replays_the_same_run() {
        let settings = Settings {
            members: Some(5),
            seconds: Some(7),
            until: Some(1234),
            planted: Some(InjectedBug::CompactedTooMuch),
            operations: Some(Operations::Restore),
            quota: Some(4096),
            long_delays: true,
            gray: true,
            damage: true,
            without: PARTS[..2].to_vec(),
        };
        let command = replay_command(4711, &settings);
        let words = command.strip_prefix("cargo run --bin sim -- ").unwrap().split(' ');
        let parsed = Arguments::parse(words.map(str::to_owned)).unwrap();
        assert_eq!((parsed.from, parsed.seeds), (4711, 1));
        assert_eq!(format!("{:?}", parsed.settings), format!("{settings:?}"));
    }
}

//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::fault::Fault;
use crate::load::LoadConfig;

pub const HELP: &str = "\
Runs clusters of real processes, each member in its own network namespace, injects faults, and checks the
history that the clients observe.

  faults --etcd BIN [--go BIN] [--members ours,ours,ours] [--tls]
         [--faults LIST|smoke|all] [--rounds N] [--writes N] [--limit SECONDS]

  --etcd BIN          binary for `ours` members
  --go BIN            binary for `go` members
  --members LIST      comma-separated, one entry per member: ours or go (default ours,ours,ours)
  --tls               use mutual TLS (mTLS) on client and peer listeners
  --production        the production profile: mTLS, 2 ms round trip, 2 ms fsync, Kubernetes-shaped load
  --faults LIST       comma-separated fault names, `all`, or `smoke` (one of each basic kind; the default)
  --rounds N          minimum number of rounds per fault (default 3)
  --writes N          add rounds until N writes are acknowledged per fault (default 0: no minimum)
  --limit SECONDS     start no new round of a fault after this many seconds (default 3600)
  --workers N         number of clients that put, get, delete and compare-and-swap (default 6)
  --pause-ms N        a worker's delay after each call, in milliseconds (default 10)
  --probe-ms N        interval between open-loop probe writes, in milliseconds (default 5)
  --heartbeat-ms N    heartbeat interval, in milliseconds (default 100)
  --election-ms N     election timeout, in milliseconds (default 1000)
  --member-flag FLAG  passed to every member; may be repeated
  --rotate-leader     transfer leadership to the next member before each round
  --stale-reads       use serializable reads, to verify that the checker detects stale reads
  --failpoints        `ours` was built with the feature `failpoints` (for slow-disk)
  --faketime LIB      libfaketime.so.1, loaded into `ours` (for clock)
  --seed N            RNG seed (default 1)
  --keep DIR          keep data directories and logs in DIR
";

/// Which binary a member runs. The `Debug` output of the variants appears in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryKind {
    Ours,
    Go,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub etcd: Option<PathBuf>,
    pub go: Option<PathBuf>,
    pub members: Vec<BinaryKind>,
    pub is_tls: bool,
    pub is_production: bool,
    pub faults: Vec<Fault>,
    pub rounds: u32,
    pub writes: u64,
    pub limit: Duration,
    pub workers: u32,
    pub pause: Duration,
    pub probe: Duration,
    pub heartbeat: Duration,
    pub election: Duration,
    pub member_flags: Vec<String>,
    pub rotate_leader: bool,
    pub stale_reads: bool,
    pub has_failpoints: bool,
    pub faketime: Option<PathBuf>,
    pub seed: u64,
    pub keep: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            etcd: None,
            go: None,
            members: vec![BinaryKind::Ours; 3],
            is_tls: false,
            is_production: false,
            faults: Fault::SMOKE.to_vec(),
            rounds: 3,
            writes: 0,
            limit: Duration::from_secs(3600),
            workers: 6,
            pause: Duration::from_millis(10),
            probe: Duration::from_millis(5),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(1000),
            member_flags: Vec::new(),
            rotate_leader: false,
            stale_reads: false,
            has_failpoints: false,
            faketime: None,
            seed: 1,
            keep: None,
        }
    }
}

impl Options {
    /// Returns `None` for `--help`.
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Option<Options>> {
        let mut options = Options::default();
        while let Some(name) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{name} needs a value"));
            match name.as_str() {
                "-h" | "--help" => return Ok(None),
                "--tls" => options.is_tls = true,
                "--production" => (options.is_production, options.is_tls) = (true, true),
                "--rotate-leader" => options.rotate_leader = true,
                "--stale-reads" => options.stale_reads = true,
                "--failpoints" => options.has_failpoints = true,
                "--etcd" => options.etcd = Some(std::path::absolute(value()?)?),
                "--go" => options.go = Some(std::path::absolute(value()?)?),
                "--faketime" => options.faketime = Some(value()?.into()),
                "--keep" => options.keep = Some(std::path::absolute(value()?)?),
                "--members" => options.members = value()?.split(',').map(kind).collect::<anyhow::Result<_>>()?,
                "--faults" => options.faults = faults(&value()?)?,
                "--member-flag" => options.member_flags.push(value()?),
                "--rounds" => options.rounds = value()?.parse()?,
                "--writes" => options.writes = value()?.parse()?,
                "--workers" => options.workers = value()?.parse()?,
                "--seed" => options.seed = value()?.parse()?,
                "--limit" => options.limit = Duration::from_secs(value()?.parse()?),
                "--pause-ms" => options.pause = Duration::from_millis(value()?.parse()?),
                "--probe-ms" => options.probe = Duration::from_millis(value()?.parse::<u64>()?.max(1)),
                "--heartbeat-ms" => options.heartbeat = Duration::from_millis(value()?.parse()?),
                "--election-ms" => options.election = Duration::from_millis(value()?.parse()?),
                _ => bail!("{name} is not a known option; see --help"),
            }
        }
        for kind in &options.members {
            options.binary(*kind)?;
        }
        if !(1..=9).contains(&options.members.len()) {
            bail!("--members must list 1 to 9 members");
        }
        Ok(Some(options))
    }

    pub fn load_config(&self) -> LoadConfig {
        LoadConfig {
            workers: self.workers,
            failover_workers: 0,
            bulk_rate: 0,
            pause: self.pause,
            probe_interval: self.probe,
            seed: self.seed,
        }
    }

    pub fn binary(&self, kind: BinaryKind) -> anyhow::Result<&PathBuf> {
        let (binary, flag) = match kind {
            BinaryKind::Ours => (&self.etcd, "--etcd"),
            BinaryKind::Go => (&self.go, "--go"),
        };
        let binary = binary
            .as_ref()
            .with_context(|| format!("{flag} is required: pass the path of the binary to start"))?;
        if !binary.exists() {
            bail!("{flag} {} does not exist", binary.display());
        }
        Ok(binary)
    }
}

fn kind(word: &str) -> anyhow::Result<BinaryKind> {
    match word {
        "ours" => Ok(BinaryKind::Ours),
        "go" => Ok(BinaryKind::Go),
        _ => bail!("a member must be `ours` or `go`, not {word:?}"),
    }
}

fn faults(list: &str) -> anyhow::Result<Vec<Fault>> {
    match list {
        "smoke" => Ok(Fault::SMOKE.to_vec()),
        "all" => Ok(Fault::ALL.to_vec()),
        _ => list
            .split(',')
            .map(|word| Fault::from_name(word).with_context(|| format!("unknown fault {word:?}")))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> anyhow::Result<Option<Options>> {
        Options::parse(line.split_whitespace().map(String::from))
    }

    #[test]
    fn parses_a_mixed_cluster() {
        let this = std::env::current_exe().expect("the test's path");
        let binary = this.display();
        let line =
            format!("--etcd {binary} --go {binary} --members ours,go,ours --faults kill-any,slow-net --rounds 7 --tls");
        let options = parse(&line).expect("parses").expect("no help");
        assert_eq!(options.members, [BinaryKind::Ours, BinaryKind::Go, BinaryKind::Ours]);
        assert_eq!(options.faults, [Fault::KillAny, Fault::SlowNet]);
        assert_eq!((options.rounds, options.is_tls), (7, true));
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let error = |line: &str| parse(line).map(drop).expect_err("the arguments are rejected").to_string();
        assert_eq!(
            error("--members ours,go"),
            "--etcd is required: pass the path of the binary to start"
        );
        assert_eq!(error("--members python"), "a member must be `ours` or `go`, not \"python\"");
        assert_eq!(error("--faults flood"), "unknown fault \"flood\"");
        assert_eq!(error("--frob"), "--frob is not a known option; see --help");
        assert_eq!(error("--rounds"), "--rounds needs a value");
        assert!(parse("--help").expect("parses").is_none());
    }

    #[test]
    fn every_fault_has_one_name() {
        for fault in Fault::ALL {
            assert_eq!(Fault::from_name(fault.name()), Some(fault));
        }
    }
}

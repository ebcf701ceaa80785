//! Quorate and Go etcd side by side, in one run: started alternately, under the same load, and the ratios printed.
//!
//!     cargo run --release -p bench -- --go DIR --ours DIR [--rounds 3] [--seconds 10] [--quick] [--tls] [SCENARIO...]
//!
//! Each DIR holds an `etcd`. A scenario is a name of `--list` or the part before a `/`; those of `growth` run only if
//! named, also at other sizes (`growth/keys/50000000`). Every figure the project states comes from here. Costs of a
//! server are read from the operating system: CPU from the scheduler, memory as RssAnon and VmHWM.

#[path = "../../tests/process/authority.rs"]
#[expect(dead_code, reason = "the tests of processes need more of it")]
mod authority;
mod catch_up;
mod growth;
mod load;
mod ports;
mod process;
mod profile;
mod report;
mod scenario;
mod store;
mod tls;
mod unread;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use process::Side;
use scenario::Scale;

struct Arguments {
    go: PathBuf,
    ours: PathBuf,
    rounds: usize,
    scale: Scale,
    scenarios: Vec<String>,
    /// Clients and members show each other certificates.
    tls: bool,
}

fn arguments() -> anyhow::Result<Arguments> {
    let mut scale = Scale {
        length: Duration::from_secs(10),
        keys: 100_000,
        start_keys: 1_000_000,
        defrag_bytes: 1 << 30,
    };
    let (mut go, mut ours, mut rounds, mut tls, mut wanted) = (None, None, 3, false, Vec::new());
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut value = || args.next().with_context(|| format!("{arg} needs a value"));
        match arg.as_str() {
            "--go" => go = Some(PathBuf::from(value()?)),
            "--ours" => ours = Some(PathBuf::from(value()?)),
            "--rounds" => rounds = value()?.parse()?,
            "--seconds" => scale.length = Duration::from_secs_f64(value()?.parse()?),
            "--tls" => tls = true,
            "--quick" => {
                scale = Scale {
                    length: Duration::from_secs(2),
                    keys: 10_000,
                    start_keys: 100_000,
                    defrag_bytes: 100 << 20,
                };
            }
            "--list" => {
                scenario::all().iter().for_each(|name| println!("{name}"));
                std::process::exit(0);
            }
            other if other.starts_with('-') => bail!("unknown flag {other}"),
            name => wanted.push(name.to_owned()),
        }
    }
    let mut known = scenario::all();
    let other_sizes = wanted.iter().filter(|name| growth::is_sized(name) && !known.contains(name));
    known.extend(other_sizes.cloned().collect::<Vec<String>>());
    let means = |wanted: &str, name: &str| {
        name.strip_prefix(wanted)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    for name in &wanted {
        if !known.iter().any(|k| means(name, k)) {
            bail!("no scenario {name}; see --list");
        }
    }
    let is_wanted = |name: &String| match wanted.is_empty() {
        true => !name.starts_with(growth::PREFIX) && (tls || name != profile::NAME),
        false => wanted.iter().any(|wanted| means(wanted, name)),
    };
    let scenarios = known.into_iter().filter(is_wanted).collect();
    ensure!(
        tls || !wanted.iter().any(|name| name == profile::NAME),
        "the production profile needs --tls"
    );
    let binary = |folder: Option<PathBuf>, flag: &str| {
        folder.with_context(|| format!("{flag} DIR is missing")).map(|dir| dir.join("etcd"))
    };
    Ok(Arguments {
        go: binary(go, "--go")?,
        ours: binary(ours, "--ours")?,
        rounds,
        scale,
        scenarios,
        tls,
    })
}

fn main() -> anyhow::Result<()> {
    let arguments = arguments()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let _certificates = arguments.tls.then(tls::turn_on).transpose()?;
    let mut report = report::Report::default();
    let mut failed = 0;
    for round in 0..arguments.rounds {
        for name in &arguments.scenarios {
            // Who goes first changes from round to round, so that a slow drift of the machine favours neither.
            let order = if round % 2 == 0 {
                [Side::Go, Side::Ours]
            } else {
                [Side::Ours, Side::Go]
            };
            let measure = |side: Side| {
                let folder = tempfile::tempdir()?;
                let binary = if side == Side::Go { &arguments.go } else { &arguments.ours };
                let measured = runtime.block_on(scenario::run(name, binary, folder.path(), arguments.scale));
                measured.map(|figures| (side, figures)).with_context(|| format!("on {side:?}"))
            };
            // Where one side fails, what the other gave counts all the same.
            let figures = order.map(|side| match measure(side) {
                Ok(figures) => Some(figures),
                Err(error) => {
                    eprintln!("round {round}: {name} failed {error:#}");
                    failed += 1;
                    None
                }
            });
            eprintln!("round {round}: {name} done");
            report.add(name, &figures);
        }
    }
    report.print();
    ensure!(failed == 0, "{failed} measurements failed");
    Ok(())
}

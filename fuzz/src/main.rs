//! A mutation fuzzer for every parser of external input.
//!
//! Run `cargo run -p fuzz -- TARGET [--iterations N] [--seconds S] [--seed N] [--from N]`. The target `all` runs every
//! target, and `list` prints their names.
//!
//! It works with the pinned stable toolchain, so it is not coverage-guided. Instead, targets know their formats, and
//! repair checksums so that mutations reach the code after them. The seed and the iteration alone determine an input.
//! Each target runs in a supervised child process. A panic, an abort, excessive memory use or a hang is a failure,
//! which is printed with the command that reproduces it.

mod corpus;
mod mutate;
mod targets;
mod worker;

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

/// The iterations to run. A worker is given only one limit: `iterations` if it is set, otherwise `time`.
#[derive(Clone, Debug)]
struct Plan {
    seed: u64,
    from: u64,
    iterations: u64,
    time: Duration,
}

/// An iteration that takes longer counts as a hang. The limit allows for a busy host.
const ITERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit on a worker's resident memory. It catches parsers that trust a length field in their input.
const MAX_MEMORY_BYTES: u64 = 4 << 30;

fn main() -> anyhow::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (name, plan, progress) = parse(&arguments)?;
    if let Some(progress) = progress {
        worker::run(targets::find(&name)?, &plan, Path::new(&progress))?;
        return Ok(ExitCode::SUCCESS);
    }
    if name == "list" {
        targets::ALL
            .iter()
            .for_each(|target| println!("{:14} {}", target.name, target.about));
        return Ok(ExitCode::SUCCESS);
    }
    let chosen = match name.as_str() {
        "all" => targets::ALL.iter().collect(),
        name => vec![targets::find(name)?],
    };
    let mut failures = 0;
    for target in chosen {
        failures += u32::from(!supervise(target.name, &plan)?);
    }
    if failures > 0 {
        println!("{failures} targets failed");
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the target's name, the plan, and the progress file, which only a worker process is given.
fn parse(arguments: &[String]) -> anyhow::Result<(String, Plan, Option<String>)> {
    let mut plan = Plan {
        seed: 1,
        from: 0,
        iterations: u64::MAX,
        time: Duration::from_secs(60),
    };
    let (mut name, mut progress) = (None, None);
    let mut remaining = arguments.iter();
    while let Some(argument) = remaining.next() {
        let mut value = || remaining.next().with_context(|| format!("{argument} needs a value"));
        match argument.as_str() {
            "--seed" => plan.seed = value()?.parse()?,
            "--from" => plan.from = value()?.parse()?,
            "--iterations" => {
                plan.iterations = value()?.parse()?;
                plan.time = Duration::MAX;
            }
            "--seconds" => plan.time = Duration::from_secs(value()?.parse()?),
            "--progress" => progress = Some(value()?.clone()),
            other if !other.starts_with('-') && name.is_none() => name = Some(other.to_owned()),
            other => bail!("unexpected argument: {other}"),
        }
    }
    Ok((name.context("no target given; run `fuzz list` to see the targets")?, plan, progress))
}

/// Runs a target in a child process, and returns whether it passed.
fn supervise(name: &str, plan: &Plan) -> anyhow::Result<bool> {
    let progress = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args([name, "--seed", &plan.seed.to_string(), "--from", &plan.from.to_string()]);
    if plan.iterations != u64::MAX {
        command.args(["--iterations", &plan.iterations.to_string()]);
    } else {
        command.args(["--seconds", &plan.time.as_secs().to_string()]);
    }
    let started = Instant::now();
    let mut worker = command
        .arg("--progress")
        .arg(progress.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()?;
    let (mut last, mut last_progress) = (None, Instant::now());
    let failure = loop {
        if let Some(status) = worker.try_wait()? {
            break if status.success() { None } else { Some(status.to_string()) };
        }
        if worker::memory_bytes(worker.id()) > MAX_MEMORY_BYTES {
            worker.kill()?;
            worker.wait()?;
            break Some(format!("more than {MAX_MEMORY_BYTES} bytes of memory"));
        }
        let current = worker::iteration(progress.path());
        if current != last {
            (last, last_progress) = (current, Instant::now());
        } else if last_progress.elapsed() > ITERATION_TIMEOUT {
            worker.kill()?;
            worker.wait()?;
            break Some(format!("timed out after {} s", ITERATION_TIMEOUT.as_secs()));
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let at = worker::iteration(progress.path()).unwrap_or(plan.from);
    match failure {
        None => println!(
            "{name:14} {} iterations in {:.1} s",
            at + 1 - plan.from,
            started.elapsed().as_secs_f64()
        ),
        Some(reason) => println!(
            "{name:14} FOUND at iteration {at}: {reason}\n    cargo run -p fuzz -- {name} --seed {} --from {at} \
             --iterations 1",
            plan.seed
        ),
    }
    Ok(worker.wait()?.success())
}

//! A mutation fuzzer for every parser of external input.
//!
//! Run `cargo run -p fuzz -- TARGET... [--iterations N] [--seconds S] [--seed N] [--from N]`. The target `all` runs
//! every target, and `list` prints their names.
//!
//! Targets know their formats, and repair checksums so that mutations reach the code after them. The seed and the
//! iteration alone determine an input, unless `fuzz/guided` builds and runs the fuzzer with coverage guidance.
//!
//! Each target runs in a supervised child process. A panic, an abort, excessive memory use or a hang is a failure,
//! which is printed with the command that reproduces it.

mod bounds;
mod corpus;
mod coverage;
mod input;
mod mutate;
mod protobuf;
mod search;
mod targets;
mod worker;

use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::input::Input;

/// The iterations to run. A worker is given only one limit: `iterations` if it is set, otherwise `time`.
#[derive(Clone, Debug)]
struct Plan {
    mode: Mode,
    seed: u64,
    from: u64,
    iterations: u64,
    time: Duration,
}

/// Where the inputs come from.
#[derive(Clone, Debug)]
enum Mode {
    Random,
    /// `--guided`: from earlier inputs that reached new code.
    Guided,
    /// `--baseline`: random, but with the edges counted, to show what the guidance adds.
    Baseline,
    /// `--replay INPUT`: the input with which one of those two has failed.
    Replay(Input),
}

struct Arguments {
    names: Vec<String>,
    plan: Plan,
    /// Only a worker process is given one.
    progress: Option<PathBuf>,
}

/// An iteration that takes longer counts as a hang. The limit allows for a busy host.
const ITERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit on a worker's resident memory. It catches parsers that trust a length field in their input.
const MAX_MEMORY_BYTES: u64 = 4 << 30;

fn main() -> anyhow::Result<ExitCode> {
    let Arguments { names, plan, progress } = parse(std::env::args().skip(1))?;
    if let Some(progress) = progress {
        worker::run(targets::find(&names[0])?, &plan, &progress)?;
        return Ok(ExitCode::SUCCESS);
    }
    if names == ["list"] {
        targets::ALL
            .iter()
            .for_each(|target| println!("{:15} {}", target.name, target.about));
        return Ok(ExitCode::SUCCESS);
    }
    if matches!(plan.mode, Mode::Guided | Mode::Baseline) {
        coverage::Coverage::new()?;
    }
    let chosen: Vec<_> = if names == ["all"] {
        targets::ALL.iter().collect()
    } else {
        names.iter().map(|name| targets::find(name)).collect::<Result<_, _>>()?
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

fn parse(mut remaining: impl Iterator<Item = String>) -> anyhow::Result<Arguments> {
    let mut plan = Plan {
        mode: Mode::Random,
        seed: 1,
        from: 0,
        iterations: u64::MAX,
        time: Duration::from_secs(60),
    };
    let (mut names, mut progress) = (Vec::new(), None);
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
            "--guided" => plan.mode = Mode::Guided,
            "--baseline" => plan.mode = Mode::Baseline,
            "--replay" => {
                plan.mode = Mode::Replay(serde_json::from_str(&value()?).context("--replay needs a printed input")?);
                plan.iterations = 1;
            }
            "--progress" => progress = Some(value()?.into()),
            other if !other.starts_with('-') => names.push(other.to_owned()),
            other => bail!("unexpected argument: {other}"),
        }
    }
    if names.is_empty() {
        match plan.mode {
            Mode::Guided | Mode::Baseline => names.push("all".to_owned()),
            Mode::Random | Mode::Replay(_) => bail!("no target given; run `fuzz list` to see the targets"),
        }
    }
    Ok(Arguments { names, plan, progress })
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
    match &plan.mode {
        Mode::Random => &mut command,
        Mode::Guided => command.arg("--guided"),
        Mode::Baseline => command.arg("--baseline"),
        Mode::Replay(input) => command.args(["--replay", &input.to_json()]),
    };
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
        // The first iteration includes the target's setup, which can take seconds of CPU time.
        let timeout = if current > Some(plan.from) {
            ITERATION_TIMEOUT
        } else {
            5 * ITERATION_TIMEOUT
        };
        if current != last {
            (last, last_progress) = (current, Instant::now());
        } else if last_progress.elapsed() > timeout {
            worker.kill()?;
            worker.wait()?;
            break Some(format!("timed out after {} s", timeout.as_secs()));
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let at = worker::iteration(progress.path()).unwrap_or(plan.from);
    let note = worker::note(progress.path());
    match failure {
        None => {
            let (iterations, seconds) = (at + 1 - plan.from, started.elapsed().as_secs_f64());
            println!("{name:15} {iterations} iterations in {seconds:.1} s{note}");
        }
        Some(reason) => {
            let arguments = match plan.mode {
                Mode::Random => format!("--seed {} --from {at} --iterations 1", plan.seed),
                _ => format!("--replay '{note}'"),
            };
            println!("{name:15} FOUND at iteration {at}: {reason}\n    cargo run -p fuzz -- {name} {arguments}");
        }
    }
    Ok(worker.wait()?.success())
}

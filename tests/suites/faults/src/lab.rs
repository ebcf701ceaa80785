//! The packet network and the slow disk of `testkit`, as commands for `tests/harness/go`.

use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail};
use testkit::network::{Link, Network};
use testkit::{sandbox, slow_fsync};

pub const HELP: &str = "
  faults network MEMBERS

Creates the network namespaces m1, m2... with the addresses 10.77.0.1, 10.77.0.2..., and forwards their packets. It must
run in new network and mount namespaces. It prints \"ok\" when it is ready, and after each line of its input:
FROM TO DELAY_MS LOST_PER_1000 MAX_PACKET_BYTES, which sets one direction of a link.

  faults disk FILE COMMAND...

Runs the command, and delays each of its fsyncs by the milliseconds that FILE holds at the time.
";

pub fn network(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<ExitCode> {
    let members = arguments.next().context("the number of members is missing")?.parse()?;
    sandbox::prepare()?;
    let network = Network::new(members, Duration::ZERO)?;
    println!("ok");
    for line in std::io::stdin().lines() {
        let numbers = line?.split_whitespace().map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        let [from, to, delay_ms, loss, max_bytes] = numbers[..] else {
            bail!("expected five numbers, got {numbers:?}");
        };
        let link = Link {
            delay: Duration::from_millis(delay_ms.into()),
            loss,
            max_bytes: Some(max_bytes as usize),
            ..Link::default()
        };
        network.set(link, |sender, receiver| (u32::from(sender), u32::from(receiver)) == (from, to));
        println!("ok");
    }
    Ok(ExitCode::SUCCESS)
}

pub fn disk(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<ExitCode> {
    let (file, program) = arguments
        .next()
        .zip(arguments.next())
        .context("the file or the command is missing")?;
    let delay = move || {
        let text = std::fs::read_to_string(&file).expect("the harness keeps the file");
        Duration::from_millis(text.parse().expect("the harness replaces the file atomically"))
    };
    let status = slow_fsync::spawn_with(Command::new(program).args(arguments), delay)?.wait()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

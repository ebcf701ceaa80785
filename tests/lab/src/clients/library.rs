//! A process that runs the sessions of one client library. It only reports what it sees, and the lab counts.
//!
//! Each line of its input and output begins with the name of a session. The commands are:
//!
//! ```text
//! open COPIES ENDPOINT,... TTL  connect, open the streams, and keep a lease of TTL seconds alive. A library that
//!                               balances streams in turn opens COPIES of each, so that every member gets one.
//!                               Only the libraries in Go take 0 copies, or a TTL other than 10
//! put NUMBER, get NUMBER        write 2000 bytes to the key "load", or read it, with a timeout of 5 s. A route can
//!                               name other methods of its library
//! ```
//!
//! The reports are:
//!
//! ```text
//! opened [ERROR]
//! done NUMBER [ERROR]
//! stream STREAM SOURCE          it watches the key "tick" or "quiet", or observes the "election". The name of
//!                               a watch that requires a leader begins with "leader"
//! event STREAM NUMBER           the key's version, or the proclaimed value
//! empty STREAM                  a watch response without events, which it did not ask for
//! stale DETAIL                  a linearizable call had an older revision than one that had ended before it began
//! ended STREAM REASON
//! lease ID, lost ID
//! ```

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::Sender;
use std::time::Instant;

use anyhow::{Context, bail};

use crate::hosts::pki::ROOT;
use crate::hosts::site::Site;

pub(crate) struct Library {
    name: &'static str,
    process: Child,
    log: PathBuf,
}

impl Library {
    /// Sends each report with the time of its arrival.
    pub(crate) fn start(
        site: &Site,
        name: &'static str,
        reports: Sender<(Instant, String)>,
    ) -> anyhow::Result<Library> {
        let log = site.dir.join(format!("{name}.log"));
        let mut process = Command::new(site.trial.paths.clients.join(name))
            // gRPC would obey the caller's proxy settings.
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("TMPDIR", &site.dir)
            // With one thread, Go's scheduler wastes no CPU time on spinning.
            .env("GOMAXPROCS", "1")
            .env("LAB_BIN", site.trial.paths.of(site.scenario().members[0])?)
            .envs(site.credentials(ROOT).into_iter().map(|(name, value)| (format!("LAB_{name}"), value)))
            .current_dir(&site.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(&log)?)
            .spawn()
            .with_context(|| format!("failed to start the {name} client"))?;
        let lines = BufReader::new(process.stdout.take().context("no output")?).lines();
        std::thread::spawn(move || {
            lines
                .map_while(Result::ok)
                .try_for_each(|line| reports.send((Instant::now(), line)))
        });
        Ok(Library { name, process, log })
    }

    /// Ignores errors, which [`Self::check_running`] explains better.
    pub(crate) fn send(&mut self, line: &str) {
        if let Some(input) = &mut self.process.stdin {
            let _ = input.write_all(format!("{line}\n").as_bytes());
        }
    }

    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        if let Some(status) = self.process.try_wait()? {
            let log = std::fs::read(&self.log)?;
            let end = String::from_utf8_lossy(&log[log.len().saturating_sub(2000)..]);
            bail!("the {} client has exited ({status}); its log ends with:\n{end}", self.name);
        }
        Ok(())
    }
}

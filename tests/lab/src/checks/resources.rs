//! Checks that the members' memory, threads, descriptors and disk use return to a flat level after each window.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::restraint::MAX_PURGE_TIME;
use crate::faults::files::wal_segments;
use crate::hosts::host::MAX_WALS;
use crate::hosts::journal::Event;
use crate::hosts::site::Site;

/// The most that a member may keep without clients, beyond what it needed after its first start.
const SLACK: Usage = Usage {
    memory_mib: 160,
    threads: 8,
    descriptors: 12,
    disk_mib: 450,
};

#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Usage {
    /// Resident, and not a cached file.
    pub memory_mib: u64,
    pub threads: u64,
    pub descriptors: u64,
    pub disk_mib: u64,
}

impl Usage {
    fn of(site: &Site, host: u8) -> anyhow::Result<Usage> {
        let host = site.host(host);
        let pid = host.pid().context("it does not run")?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let field = |name: &str| -> anyhow::Result<u64> {
            let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
            Ok(value.with_context(|| format!("{name} is missing"))?.parse()?)
        };
        // One more segment may have begun since the last purge.
        let segments = wal_segments(&host.data())?.len();
        ensure!(segments <= MAX_WALS + 1, "it keeps {segments} WAL segments");
        Ok(Usage {
            memory_mib: field("RssAnon:")? >> 10,
            threads: field("Threads:")?,
            descriptors: std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64,
            disk_mib: host.volume().used_bytes()? >> 20,
        })
    }

    /// The highest value of each resource among the members.
    pub(crate) fn highest(site: &Site) -> anyhow::Result<Usage> {
        let mut highest = Usage::default();
        for host in site.roster() {
            let usage = Usage::of(site, host).with_context(|| format!("m{host}"))?;
            highest = Usage {
                memory_mib: highest.memory_mib.max(usage.memory_mib),
                threads: highest.threads.max(usage.threads),
                descriptors: highest.descriptors.max(usage.descriptors),
                disk_mib: highest.disk_mib.max(usage.disk_mib),
            };
        }
        Ok(highest)
    }

    /// Waits until all members are within the limits, because they purge files and close connections on timers.
    pub(crate) fn await_flat(site: &Site, first: Usage) -> anyhow::Result<Usage> {
        site.retry("the use of resources to fall", || {
            let now = Usage::highest(site)?;
            let is_flat = now.memory_mib <= first.memory_mib + SLACK.memory_mib
                && now.threads <= first.threads + SLACK.threads
                && now.descriptors <= first.descriptors + SLACK.descriptors
                && now.disk_mib <= first.disk_mib + SLACK.disk_mib;
            ensure!(is_flat, "members use up to {now}, and at first used {first}");
            Ok(now)
        })
    }
}

/// Records each time that a process keeps surplus WAL segments for too long, until the run ends.
pub(crate) fn follow_purges(site: &Site, number: u8) {
    let mut oldest = None;
    let mut since = site.now();
    while !site.is_aborted() {
        let host = site.host(number);
        let segments = wal_segments(&host.data()).unwrap_or_default();
        let found = host.pid().zip(segments.first().cloned());
        drop(host);
        if found.is_none() || found != oldest || segments.len() <= MAX_WALS {
            since = site.now();
        } else if site.now() > since + MAX_PURGE_TIME {
            site.observe(number, Event::KeepsWal);
            since = site.now();
        }
        oldest = found;
        site.sleep(Duration::from_secs(1));
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} MiB of memory, {} threads, {} descriptors, {} MiB of disk",
            self.memory_mib, self.threads, self.descriptors, self.disk_mib
        )
    }
}

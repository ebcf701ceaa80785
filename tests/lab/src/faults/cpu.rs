//! Takes CPU time away from members.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use api::pb::etcdserverpb as pb;
use testkit::member::Signal;

use super::injection::Injection;
use crate::hosts::journal::{Effect, Span};

impl Injection<'_> {
    /// As a busy hypervisor does. A real hog would also starve the other trials.
    pub(crate) fn starve_cpu(&self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.target());
        let _span = self.begin(Span::new(Effect::Frozen, &[host]));
        self.hold_repeating(1, Duration::from_millis(30), || {
            site.host(host).signal(Signal::STOP);
            std::thread::sleep(Duration::from_millis(170));
            site.host(host).signal(Signal::CONT);
        });
        Ok(())
    }

    pub(crate) fn throttle_cpu(&self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.target());
        let (parent, file, limit) = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
            ("/sys/fs/cgroup", "cpu.max", "2000 100000")
        } else {
            ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "2000")
        };
        let pid = site.host(host).pid().context("the member does not run")?.to_string();
        let group = tempfile::Builder::new().prefix("quorate-").tempdir_in(parent)?.keep();
        let _span = self.begin(Span::new(Effect::Frozen, &[host]));
        let limited = fs::write(group.join(file), limit).and_then(|()| fs::write(group.join("cgroup.procs"), &pid));
        let read = pb::RangeRequest {
            key: "key".into(),
            serializable: true,
            ..Default::default()
        };
        if limited.is_ok() {
            self.hold_repeating(1, Duration::ZERO, || {
                drop(site.call(host, async |client| client.range(&read).await))
            });
            // It fails only if the member has exited.
            let _ = fs::write(Path::new(parent).join("cgroup.procs"), &pid);
        }
        fs::remove_dir(group)?;
        Ok(limited?)
    }

    pub(crate) fn occupy_cpus(&self) -> anyhow::Result<()> {
        let _span = self.begin(Span::new(Effect::None, &[]));
        self.hold_repeating(
            2 * std::thread::available_parallelism()?.get(),
            Duration::ZERO,
            std::hint::spin_loop,
        );
        Ok(())
    }
}

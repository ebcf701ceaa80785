//! The child process that runs one target's iterations.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use world::os::SplitMix;

use crate::Plan;
use crate::mutate::FuzzRng;
use crate::targets::Target;

/// Runs the plan's iterations, and writes each one's number to `progress` first. A panic aborts the process.
pub fn run(target: &Target, plan: &Plan, progress: &Path) -> anyhow::Result<()> {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        std::process::abort();
    }));
    let progress = File::options().write(true).open(progress)?;
    let mut run_iteration = (target.prepare)();
    let started = Instant::now();
    for iteration in plan.from..plan.from.saturating_add(plan.iterations) {
        if started.elapsed() > plan.time {
            break;
        }
        progress.write_all_at(&iteration.to_le_bytes(), 0)?;
        let mut seed = SplitMix(plan.seed ^ iteration.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        run_iteration(&mut FuzzRng::new(&mut seed));
    }
    Ok(())
}

/// The worker's current iteration, or `None` if it has not started one.
pub fn iteration(progress: &Path) -> Option<u64> {
    let bytes = std::fs::read(progress).ok()?;
    Some(u64::from_le_bytes(bytes.try_into().ok()?))
}

/// The worker's resident memory, assuming 4 KiB pages.
pub fn memory_bytes(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/statm")).unwrap_or_default();
    let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * 4096
}

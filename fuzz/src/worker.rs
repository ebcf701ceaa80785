//! The child process that runs one target's iterations.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use crate::input::Input;
use crate::mutate::FuzzRng;
use crate::search::Search;
use crate::targets::Target;
use crate::{Mode, Plan};

/// The progress file has the iteration's number in this many bytes, and then a line for [`note`].
const NUMBER_BYTES: usize = 8;

/// Runs the plan's iterations, and writes each one's number to `progress` first. A panic aborts the process.
pub(crate) fn run(target: &Target, plan: &Plan, progress: &Path) -> anyhow::Result<()> {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        std::process::abort();
    }));
    let progress = File::options().write(true).open(progress)?;
    let write_note = |note: &str| progress.write_all_at(format!("{note}\n").as_bytes(), NUMBER_BYTES as u64);
    let mut run_iteration = (target.prepare)();
    let mut search = match plan.mode {
        Mode::Guided | Mode::Baseline => Some(Search::new(plan.seed, matches!(plan.mode, Mode::Guided))?),
        Mode::Random | Mode::Replay(_) => None,
    };
    let started = Instant::now();
    for iteration in plan.from..plan.from.saturating_add(plan.iterations) {
        if started.elapsed() > plan.time {
            break;
        }
        progress.write_all_at(&iteration.to_le_bytes(), 0)?;
        let input = match (&mut search, &plan.mode) {
            (Some(search), _) => search.next_input(),
            (None, Mode::Replay(input)) => input.clone(),
            (None, _) => Input::random(plan.seed ^ iteration.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
        };
        if !matches!(plan.mode, Mode::Random) {
            write_note(&input.to_json())?;
        }
        let mut rng = FuzzRng::new(&input);
        run_iteration(&mut rng);
        if let Some(search) = &mut search {
            search.record(&input, rng.shape());
        }
    }
    write_note(&search.map_or_else(String::new, |search| format!("; {search}")))?;
    Ok(())
}

/// The worker's current iteration, or `None` if it has not started one.
pub(crate) fn iteration(progress: &Path) -> Option<u64> {
    let bytes = std::fs::read(progress).ok()?;
    Some(u64::from_le_bytes(*bytes.first_chunk::<NUMBER_BYTES>()?))
}

/// What a worker that has exited left behind: the input on which it failed, or the end of its line in the report.
pub(crate) fn note(progress: &Path) -> String {
    let bytes = std::fs::read(progress).unwrap_or_default();
    let text = String::from_utf8_lossy(bytes.get(NUMBER_BYTES..).unwrap_or_default());
    text.lines().next().unwrap_or_default().to_owned()
}

/// The worker's resident memory, assuming 4 KiB pages.
pub(crate) fn memory_bytes(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/statm")).unwrap_or_default();
    let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or(0) * 4096
}

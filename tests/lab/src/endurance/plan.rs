//! Derives a window's faults and procedures from the seed. Each kind has a timer of its own, so they overlap.

use std::time::Duration;

use sim::cluster::SimRng;

use crate::faults::catalogue::{Draw, Kind};
use crate::faults::step::{Aim, Step};

/// One window in this many is calm. Only there does a leader last long enough to show what it accumulates.
const CALM_PERIOD: u64 = 4;
/// In each period, the window with this number is about healing: it has few faults but those that destroy data, and
/// each of those comes with a second fault that hits the repair or the join.
const HEALING_WINDOW: u64 = 2;
const HEALING_INTERVAL: Duration = Duration::from_secs(15);
/// The procedures that those two windows choose from, apart from the required ones. They restart no member.
const CALM_KINDS: [Kind; 5] = [
    Kind::Compact,
    Kind::Defragment,
    Kind::ChangeUsers,
    Kind::Restore,
    Kind::RotateCertificates,
];

/// Every window that is not calm has each of these at least once, whatever its seed chooses.
const BASIC_KINDS: [Kind; 12] = [
    Kind::Kill,
    Kind::Term,
    Kind::Pause,
    Kind::PowerLoss,
    Kind::Isolate,
    Kind::FullDisk,
    Kind::CorruptDatabase,
    Kind::Compact,
    Kind::Defragment,
    Kind::MoveLeader,
    Kind::ChangeMembers,
    Kind::SwapForEtcd,
];

/// Chooses some of `kinds`, and returns their steps in the order of time.
///
/// A window with few kinds repeats their combinations often, which one with all kinds would rarely reach.
pub(crate) fn plan(seed: u64, window: u64, length: Duration, kinds: &[Kind]) -> Vec<Step> {
    let mut rng = SimRng::new(SimRng::new(seed).next_u64() ^ window);
    let percent = if kinds.len() < 8 { 100 } else { rng.between(40, 80) };
    let chosen: Vec<Kind> = kinds
        .iter()
        .copied()
        .filter(|kind| *kind == Kind::Compact || rng.percent(percent))
        .collect();
    let total_weight: u64 = chosen
        .iter()
        .map(|kind| if let Draw::Fault(weight) = kind.draw() { weight } else { 0 })
        .sum();
    let is_about_healing = window % CALM_PERIOD == HEALING_WINDOW;
    let faults_per_minute = if is_about_healing { 4 } else { rng.between(18, 36) };
    let is_calm = window.is_multiple_of(CALM_PERIOD);
    let mut steps = Vec::new();
    if is_calm && kinds.contains(&Kind::StarvedMember) {
        steps.push(Step {
            at: Duration::ZERO,
            kind: Kind::StarvedMember,
            amount: None,
            duration: length,
            aim: Aim::Any,
            seed: rng.next_u64(),
            is_required: false,
        });
    }
    for kind in chosen {
        let is_left_out = is_calm || is_about_healing && !kind.is_fault();
        if kind == Kind::StarvedMember || is_left_out && !CALM_KINDS.contains(&kind) {
            continue;
        }
        let mean_seconds = match kind.draw() {
            Draw::Fault(weight) => 60.0 * total_weight as f64 / (weight * faults_per_minute) as f64,
            Draw::Procedure(seconds) => seconds as f64,
            Draw::Never => continue,
        };
        let mut at = Duration::ZERO;
        loop {
            at += Duration::from_secs_f64(-mean_seconds * fraction(&mut rng).ln());
            if at >= length {
                break;
            }
            let aim = rng.pick(&[Aim::Any, Aim::Any, Aim::Any, Aim::Leader, Aim::Leader, Aim::Busy, Aim::Source]);
            steps.push(Step {
                at,
                kind,
                amount: None,
                duration: duration(kind, aim, &mut rng).min(length - at + Duration::from_secs(1)),
                aim,
                seed: rng.next_u64(),
                is_required: false,
            });
        }
    }
    if is_about_healing {
        steps.extend(
            interrupted_healings(length, &mut rng)
                .into_iter()
                .filter(|step| kinds.contains(&step.kind)),
        );
    }
    if !is_calm {
        for kind in BASIC_KINDS.into_iter().filter(|kind| kinds.contains(kind)) {
            require(kind, &mut steps, length, &mut rng);
        }
    }
    steps.sort_by_key(|step| step.at);
    steps
}

/// Marks an early step of this kind as required, or adds one.
fn require(kind: Kind, steps: &mut Vec<Step>, length: Duration, rng: &mut SimRng) {
    let latest = length / 2;
    if let Some(step) = steps.iter_mut().find(|step| step.kind == kind && step.at <= latest) {
        step.is_required = true;
        return;
    }
    let aim = rng.pick(&[Aim::Any, Aim::Leader]);
    steps.push(Step {
        at: latest.mul_f64(fraction(rng)),
        kind,
        amount: None,
        duration: duration(kind, aim, rng),
        aim,
        seed: rng.next_u64(),
        is_required: true,
    });
}

fn interrupted_healings(length: Duration, rng: &mut SimRng) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at = Duration::ZERO;
    while at < length {
        let loss = if rng.percent(70) {
            Kind::CorruptDatabase
        } else {
            rng.pick(&[Kind::UnreadableDatabase, Kind::LostDisk, Kind::LateVolume])
        };
        let interruption = match rng.below(3) {
            0 => rng.pick(&[Kind::Kill, Kind::PowerLoss, Kind::FullDisk, Kind::HungDisk, Kind::ThinLinks]),
            _ => rng.pick(&[Kind::Pause, Kind::Isolate]),
        };
        for (kind, aim) in [(loss, Aim::Any), (interruption, rng.pick(&[Aim::Source, Aim::Source, Aim::Busy]))] {
            let duration = duration(kind, aim, rng);
            let seed = rng.next_u64();
            steps.push(Step {
                at,
                kind,
                amount: None,
                duration,
                aim,
                seed,
                is_required: false,
            });
        }
        at += HEALING_INTERVAL;
    }
    steps
}

/// A number above 0, and at most 1.
fn fraction(rng: &mut SimRng) -> f64 {
    rng.between(1, 1_000_000) as f64 / 1e6
}

/// Most faults are short. Otherwise the cluster would have a majority too rarely for the liveness check.
fn duration(kind: Kind, aim: Aim, rng: &mut SimRng) -> Duration {
    let (shortest, longest): (f64, f64) = match (kind, rng.below(100)) {
        (Kind::PowerLossOfAll, _) => (0.5, 5.0),
        // A member that depends on its source shows that only if the fault outlasts the allowed pause.
        (_, 0..50) if aim == Aim::Source => (12.0, 20.0),
        (_, 0..70) => (0.5, 5.0),
        (_, 70..96) => (5.0, 25.0),
        _ => (25.0, 180.0),
    };
    Duration::from_secs_f64(shortest * (longest / shortest).powf(fraction(rng)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: Duration = Duration::from_secs(180);

    #[test]
    fn the_seed_and_the_window_determine_the_plan() {
        let kinds: Vec<Kind> = Kind::random().collect();
        assert_eq!(plan(1, 2, LENGTH, &kinds), plan(1, 2, LENGTH, &kinds));
        assert_ne!(plan(1, 2, LENGTH, &kinds), plan(2, 1, LENGTH, &kinds));
        assert_ne!(plan(1, 2, LENGTH, &kinds), plan(1, 3, LENGTH, &kinds));
    }

    #[test]
    fn every_seed_requires_the_basic_kinds_unless_the_window_is_calm() {
        let kinds: Vec<Kind> = Kind::random().collect();
        for (seed, window) in (0..200).zip((1..=CALM_PERIOD).cycle()) {
            let steps = plan(seed, window, LENGTH, &kinds);
            for kind in BASIC_KINDS {
                let is_required = steps.iter().any(|step| step.kind == kind && step.is_required && step.at < LENGTH);
                assert_eq!(is_required, window != CALM_PERIOD, "{kind:?} with seed {seed}");
            }
        }
        assert!(plan(1, 1, LENGTH, &[Kind::Pause]).iter().all(|step| step.kind == Kind::Pause));
    }

    #[test]
    fn three_hours_have_every_kind_and_faults_from_half_a_second_to_minutes() {
        let kinds: Vec<Kind> = Kind::random().collect();
        let steps: Vec<Step> = (1..=60).flat_map(|window| plan(1, window, LENGTH, &kinds)).collect();
        for kind in kinds {
            assert!(steps.iter().any(|step| step.kind == kind), "{kind:?} is missing");
        }
        let durations = steps
            .iter()
            .filter(|step| step.kind.is_fault())
            .map(|step| step.duration.as_millis());
        assert!((500..600).contains(&durations.clone().min().unwrap()));
        assert!(durations.max().unwrap() > 120_000);
    }
}

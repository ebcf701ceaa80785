//! One step of a schedule, and its text: `KIND[=AMOUNT] [AIM] [DURATION] [at TIME]`.

use std::time::Duration;

use anyhow::{Context, ensure};
use sim::cluster::SimRng;

use super::catalogue::Kind;

/// Which member a fault hits. The cluster's state at that time decides which host that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aim {
    Any,
    Leader,
    /// The member after the leader. The other end of a single link is then the leader.
    Follower,
    Host(u8),
    /// Every link between members. A condition that all of them share explains no automatic action.
    All,
    /// The next member that begins a repair, a join or the receipt of a snapshot.
    Busy,
    /// The member that sends it the data.
    Source,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// From the start of its window or group.
    pub at: Duration,
    pub kind: Kind,
    /// The strength, in the unit that the catalogue names. Without it, the seed decides.
    pub amount: Option<u32>,
    pub duration: Duration,
    pub aim: Aim,
    /// For all further choices.
    pub seed: u64,
    /// A required step waits for a free target, even beyond the window's end. Any other one is dropped without one.
    pub is_required: bool,
}

/// Commas separate groups, and plus signs the steps of one group.
pub(crate) fn parse_schedule(text: &str, seed: u64) -> anyhow::Result<Vec<Vec<Step>>> {
    let mut rng = SimRng::new(seed);
    let parse_group = |group: &str| group.split('+').map(|step| parse_step(step, rng.next_u64())).collect();
    text.split(',').map(parse_group).collect()
}

fn parse_step(text: &str, seed: u64) -> anyhow::Result<Step> {
    let (text, at) = text.split_once(" at ").unwrap_or((text, "0s"));
    let mut words = text.split_whitespace();
    let first = words.next().context("an empty step")?;
    let (name, amount) = first.split_once('=').map_or((first, None), |(name, amount)| (name, Some(amount)));
    let mut step = Step {
        at: parse_duration(at.trim()).with_context(|| format!("{at:?} is no time"))?,
        kind: Kind::from_name(name)?,
        amount: amount
            .map(str::parse)
            .transpose()
            .context("an amount is a whole number, without a sign or a unit")?,
        duration: Duration::ZERO,
        aim: Aim::Any,
        seed,
        is_required: true,
    };
    for word in words {
        match parse_duration(word) {
            Some(duration) => step.duration = duration,
            None => {
                step.aim = parse_aim(word)
                    .with_context(|| format!("{word:?} is no member, and no duration such as 3s or 500ms"))?
            }
        }
    }
    ensure!(
        step.aim != Aim::All || step.kind.impairs_links(),
        "only a fault of links can hit all members"
    );
    ensure!(!step.kind.impairs_links() || !step.duration.is_zero(), "{name} needs a duration");
    Ok(step)
}

fn parse_duration(word: &str) -> Option<Duration> {
    match word.strip_suffix("ms") {
        Some(number) => number.parse().ok().map(Duration::from_millis),
        None => word.strip_suffix('s')?.parse().ok().map(Duration::from_secs),
    }
}

fn parse_aim(word: &str) -> Option<Aim> {
    match word {
        "any" => Some(Aim::Any),
        "leader" => Some(Aim::Leader),
        "follower" => Some(Aim::Follower),
        "all" => Some(Aim::All),
        "busy" => Some(Aim::Busy),
        "source" => Some(Aim::Source),
        _ => word.strip_prefix('m')?.parse().ok().map(Aim::Host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_has_groups_of_overlapping_steps() {
        let groups = parse_schedule("slow-disk=60 leader 3s + kill m2 150ms at 1s, compact", 1).unwrap();
        let describe = |step: &Step| (step.kind, step.amount, step.aim, step.duration.as_millis(), step.at.as_secs());
        let described: Vec<Vec<_>> = groups.iter().map(|group| group.iter().map(describe).collect()).collect();
        assert_eq!(
            described,
            [
                vec![
                    (Kind::SlowDisk, Some(60), Aim::Leader, 3000, 0),
                    (Kind::Kill, None, Aim::Host(2), 150, 1)
                ],
                vec![(Kind::Compact, None, Aim::Any, 0, 0)]
            ]
        );
        for invalid in ["kill all", "kill 3 s", "kill,", "kill at once", "cut-link"] {
            assert!(parse_schedule(invalid, 1).is_err(), "{invalid}");
        }
    }
}

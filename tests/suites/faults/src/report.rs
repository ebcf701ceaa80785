//! The printed result of each fault.

use std::fmt;
use std::time::Duration;

use crate::fault::Fault;
use crate::options::Options;

pub struct FaultReport {
    pub fault: Fault,
    election: Duration,
    /// Per round, the time from the fault to the first acknowledgement of a write that began after it.
    pub gaps: Vec<Duration>,
    pub round_time: Duration,
    pub operations: usize,
    pub unanswered: usize,
    pub acknowledged: usize,
    pub lost: usize,
    pub revision: i64,
    /// The number of linearizable keys; `None` if the check failed or did not run.
    pub keys: Option<usize>,
    /// The number of watch events; `None` if the check failed or did not run.
    pub events: Option<usize>,
    /// The number of responses checked against the history; `None` if the check failed or did not run.
    pub responses: Option<usize>,
    pub are_hashes_equal: bool,
    pub violations: Vec<String>,
}

impl FaultReport {
    pub fn new(fault: Fault, options: &Options) -> FaultReport {
        FaultReport {
            fault,
            election: options.election,
            gaps: Vec::new(),
            round_time: Duration::ZERO,
            operations: 0,
            unanswered: 0,
            acknowledged: 0,
            lost: 0,
            revision: 0,
            keys: None,
            events: None,
            responses: None,
            are_hashes_equal: false,
            violations: Vec::new(),
        }
    }

    fn format_gap(&self, format_gap: Option<&Duration>) -> String {
        let Some(format_gap) = format_gap else { return String::from("-") };
        format!(
            "{:.0} ms ({:.2} el.)",
            format_gap.as_secs_f64() * 1e3,
            format_gap.as_secs_f64() / self.election.as_secs_f64()
        )
    }
}

/// For an even count, the mean of the two middle values.
fn median(sorted: &[Duration]) -> Option<Duration> {
    let (low, high) = (sorted.get(sorted.len().checked_sub(1)? / 2)?, sorted.get(sorted.len() / 2)?);
    Some((*low + *high) / 2)
}

impl fmt::Display for FaultReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut gaps = self.gaps.clone();
        gaps.sort_unstable();
        // A check that fails records a violation; the production profile skips one check.
        let otherwise = if self.violations.is_empty() { "not checked" } else { "NO" };
        let verdict = |passed: bool| if passed { "yes" } else { otherwise };
        let count = |count: Option<usize>| count.unwrap_or_default();
        writeln!(
            f,
            "{:<14} {} rounds in {:.0} s; gap median {}, worst {}",
            self.fault.name(),
            gaps.len(),
            self.round_time.as_secs_f64(),
            self.format_gap(median(&gaps).as_ref()),
            self.format_gap(gaps.last())
        )?;
        writeln!(
            f,
            "    {} operations ({} without a response), {} acknowledged writes, {} lost, revision {}",
            self.operations, self.unanswered, self.acknowledged, self.lost, self.revision
        )?;
        write!(
            f,
            "    linearizable: {} ({} keys); watches complete: {} ({} events); responses correct: {} ({}); \
             HashKV equal: {}",
            verdict(self.keys.is_some()),
            count(self.keys),
            verdict(self.events.is_some()),
            count(self.events),
            verdict(self.responses.is_some()),
            count(self.responses),
            verdict(self.are_hashes_equal)
        )?;
        for violation in &self.violations {
            write!(f, "\n    VIOLATION: {}", violation.trim_end().replace('\n', "\n      "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_handles_empty_odd_and_even_counts() {
        let median = |gaps: &[u64]| median(&gaps.iter().map(|ms| Duration::from_millis(*ms)).collect::<Vec<_>>());
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[4]), Some(Duration::from_millis(4)));
        assert_eq!(median(&[4, 6]), Some(Duration::from_millis(5)));
        assert_eq!(median(&[4, 6, 100]), Some(Duration::from_millis(6)));
    }
}

//! What the harness did to the cluster, and what it saw the members do. The checks of liveness and restraint read it.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::faults::catalogue::Kind;

/// The time since the harness started.
pub(crate) type Time = Duration;

/// What a fault or a procedure does to its hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The process is killed or stopped.
    Down,
    Frozen,
    /// Only [`Span::links`] are impaired.
    Links,
    SlowDisk,
    NoSpace,
    DatabaseDamage,
    WalDamage,
    ChecksumDamage,
    /// The member starts without its data.
    NoData,
    Joining,
    Leaving,
    /// The host runs etcd or the previous release.
    OtherRelease,
    /// The whole machine has paused, which the harness did not cause.
    MachineStall,
    /// It must not affect any member.
    None,
}

/// The time in which a fault or a procedure affects some hosts. Damage lasts until the member has healed.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    /// Set if the span stands for one step of the schedule. A step can have further spans.
    pub kind: Option<Kind>,
    pub effect: Effect,
    pub hosts: Vec<u8>,
    /// Each impaired direction, as sender and receiver.
    pub links: Vec<(u8, u8)>,
    pub detail: String,
    pub from: Time,
    /// `Time::MAX` while it lasts.
    pub until: Time,
}

impl Span {
    pub(crate) fn new(effect: Effect, hosts: &[u8]) -> Span {
        Span {
            kind: None,
            effect,
            hosts: hosts.to_vec(),
            links: Vec::new(),
            detail: String::new(),
            from: Time::ZERO,
            until: Time::MAX,
        }
    }

    pub(crate) fn overlaps(&self, from: Time, until: Time) -> bool {
        self.from <= until && from < self.until
    }

    /// A fault of all links of one host does not touch their other ends.
    pub(crate) fn touches(&self, host: u8) -> bool {
        self.hosts.contains(&host)
    }

    /// Whether it can keep its hosts from serving.
    pub(crate) fn impairs(&self) -> bool {
        !matches!(self.effect, Effect::None | Effect::OtherRelease)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Started,
    /// The harness did not end the process.
    Exited {
        status: String,
        last_words: String,
    },
    /// A panic, or a signal that the harness did not send.
    Crashed(String),
    Leads,
    Unfit {
        cause: String,
    },
    Transfers {
        cause: String,
    },
    Quarantined {
        evidence: String,
        detail: String,
    },
    /// A startup has found damage.
    Damaged(String),
    RebuiltChecksums,
    FetchesCopy {
        donor: Option<u8>,
    },
    StopsForRepair,
    Repaired,
    RepairFailed(String),
    /// A leader has removed this host's former ID.
    Replaced,
    Joins,
    ReceivesSnapshot,
    /// The receiver has accepted it.
    SentSnapshot,
    /// It has had too many WAL segments for three purges in a row, and has deleted none.
    KeepsWal,
    Waits(String),
    /// Its cluster has removed it.
    Removed,
    /// The harness has taken a step that the manual asks of the operator.
    Helped(&'static str),
}

#[derive(Clone, Debug)]
pub(crate) struct Observation {
    pub at: Time,
    pub host: u8,
    pub event: Event,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    pub spans: Vec<Span>,
    pub observations: Vec<Observation>,
    /// The hosts that belong to the cluster, from each time on.
    pub rosters: Vec<(Time, BTreeSet<u8>)>,
}

impl Journal {
    pub(crate) fn roster_at(&self, at: Time) -> &BTreeSet<u8> {
        let newest = self.rosters.iter().rev().find(|(from, _)| *from <= at);
        &newest.unwrap_or(&self.rosters[0]).1
    }

    pub(crate) fn spans_between(&self, from: Time, until: Time) -> impl Iterator<Item = &Span> + Clone {
        self.spans.iter().filter(move |span| span.overlaps(from, until))
    }

    pub(crate) fn observed_since(&self, from: Time) -> impl DoubleEndedIterator<Item = &Observation> {
        self.observations.iter().filter(move |observation| observation.at >= from)
    }

    /// The hosts that led at some time in this period.
    pub(crate) fn leaders_between(&self, from: Time, until: Time) -> Vec<u8> {
        let mut leaders = Vec::new();
        for observation in self
            .observations
            .iter()
            .filter(|seen| seen.event == Event::Leads && seen.at <= until)
        {
            if observation.at <= from {
                leaders.clear();
            }
            leaders.push(observation.host);
        }
        leaders
    }

    /// Drops the entries from before `from`, except the last leader and roster. No span may be open.
    pub(crate) fn forget_before(&mut self, from: Time) {
        let leader = self
            .observations
            .iter()
            .rfind(|seen| seen.event == Event::Leads && seen.at < from)
            .cloned();
        self.observations.retain(|observation| observation.at >= from);
        self.observations.splice(..0, leader);
        self.spans.retain(|span| span.until >= from);
        let current = self.rosters.iter().rposition(|(at, _)| *at <= from).unwrap_or(0);
        self.rosters.drain(..current);
    }

    /// One line for each entry from `from` on, in the order of time.
    pub(crate) fn timeline(&self, from: Time) -> String {
        let spans = self.spans_between(from, Time::MAX).map(|span| (span.from, span.to_string()));
        let observed = self
            .observed_since(from)
            .map(|seen| (seen.at, format!("    m{} {:?}", seen.host, seen.event)));
        let mut lines: Vec<(Time, String)> = spans.chain(observed).collect();
        lines.sort_by_key(|(at, _)| *at);
        lines
            .iter()
            .map(|(at, line)| format!("{:9.2} {line}\n", at.as_secs_f64()))
            .collect()
    }
}

impl fmt::Display for Span {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Some(kind) => write!(out, "{}", kind.name())?,
            None => write!(out, "({:?})", self.effect)?,
        }
        self.hosts.iter().try_for_each(|host| write!(out, " m{host}"))?;
        if self.until != Time::MAX {
            write!(out, " until {:.2}", self.until.as_secs_f64())?;
        }
        write!(out, " {}", self.detail)
    }
}

#[cfg(test)]
impl Journal {
    /// A cluster of the hosts from 1 to `members`, which host 1 leads.
    pub(crate) fn of_cluster(members: u8) -> Journal {
        let journal = Journal {
            rosters: vec![(Time::ZERO, (1..=members).collect())],
            ..Journal::default()
        };
        journal.seeing(0, 1, Event::Leads)
    }

    pub(crate) fn with(mut self, span: Span, seconds: std::ops::Range<u64>) -> Journal {
        self.spans.push(Span {
            from: Time::from_secs(seconds.start),
            until: Time::from_secs(seconds.end),
            ..span
        });
        self
    }

    pub(crate) fn seeing(mut self, second: u64, host: u8, event: Event) -> Journal {
        let at = Time::from_secs(second);
        self.observations.push(Observation { at, host, event });
        self
    }
}

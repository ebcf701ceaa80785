//! The faults: their targets, duration, injection and healing.

use std::time::Duration;

use anyhow::bail;
use sim::cluster::SimRng;
use testkit::member::Signal;

use crate::cluster::Cluster;
use crate::damage;
use crate::options::{BinaryKind, Options};
use testkit::network::{CLIENTS, Link};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL.
    KillLeader,
    KillFollower,
    KillAny,
    /// SIGTERM.
    TermLeader,
    /// SIGKILL or SIGTERM at random, to a random member.
    KillEither,
    /// SIGSTOP beyond the election timeout, then SIGCONT.
    PauseLeader,
    PauseAny,
    /// Partitions one member from its peers. Clients can still reach it.
    CutLeader,
    CutAny,
    /// Partitions two members from all their peers, including each other.
    CutTwo,
    /// A one-way partition, which drops the packets from peers to a member, or from it to them.
    CutIncoming,
    CutOutgoing,
    /// Cuts the link between the leader and one follower.
    CutLink,
    /// The leader's large packets are lost: those to one follower, to all, or those from all.
    LargeToFollower,
    LargeFromLeader,
    LargeToLeader,
    /// 50 ms +- 10 ms and 5 % loss on every link, the clients' too.
    SlowNet,
    /// A member's wall clock jumps one hour forward or backward.
    Clock,
    /// Each of a member's WAL writes takes 200 ms longer.
    SlowDisk,
    /// Fills a member's disk completely.
    DiskFull,
    /// Damages a file of a running or killed member, which must repair itself.
    Damage,
}

const NAMES: [(Fault, &str); 21] = [
    (Fault::KillLeader, "kill-leader"),
    (Fault::KillFollower, "kill-follower"),
    (Fault::KillAny, "kill-any"),
    (Fault::TermLeader, "term-leader"),
    (Fault::KillEither, "kill-either"),
    (Fault::PauseLeader, "pause-leader"),
    (Fault::PauseAny, "pause-any"),
    (Fault::CutLeader, "cut-leader"),
    (Fault::CutAny, "cut-any"),
    (Fault::CutTwo, "cut-two"),
    (Fault::CutIncoming, "cut-incoming"),
    (Fault::CutOutgoing, "cut-outgoing"),
    (Fault::CutLink, "cut-link"),
    (Fault::LargeToFollower, "large-to-follower"),
    (Fault::LargeFromLeader, "large-from-leader"),
    (Fault::LargeToLeader, "large-to-leader"),
    (Fault::SlowNet, "slow-net"),
    (Fault::Clock, "clock"),
    (Fault::SlowDisk, "slow-disk"),
    (Fault::DiskFull, "disk-full"),
    (Fault::Damage, "damage"),
];

/// The largest packet that passes a link that loses large ones.
const SMALL_PACKET_BYTES: usize = 1000;

/// The failpoint before each WAL write, named as in etcd.
const SLOW_DISK_FAILPOINT: &str = "raftBeforeSave";

/// An injected fault, and the indexes of the members that it affects.
pub struct InjectedFault {
    pub fault: Fault,
    pub members: Vec<usize>,
}

impl Fault {
    pub const ALL: [Fault; 21] = {
        let mut all = [Fault::KillLeader; 21];
        let mut index = 0;
        while index < all.len() {
            all[index] = NAMES[index].0;
            index += 1;
        }
        all
    };
    /// One fault of each kind that works with any binary and kernel.
    pub const SMOKE: [Fault; 6] = [
        Fault::KillLeader,
        Fault::TermLeader,
        Fault::PauseLeader,
        Fault::CutAny,
        Fault::CutIncoming,
        Fault::SlowNet,
    ];

    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(fault, _)| *fault == self).map_or("?", |(_, name)| name)
    }

    pub fn from_name(name: &str) -> Option<Fault> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(fault, _)| *fault)
    }

    /// The reason why this fault cannot run with these options, if any.
    pub fn skip_reason(self, options: &Options) -> Option<&'static str> {
        let has_ours = options.members.contains(&BinaryKind::Ours);
        match self {
            Fault::CutTwo if options.members.len() < 5 => Some("needs five members"),
            Fault::Damage if options.members.len() < 3 || options.members.contains(&BinaryKind::Go) => {
                Some("needs three or more members, all `ours`")
            }
            Fault::SlowDisk if !options.has_failpoints => {
                Some("needs --failpoints, and a binary built with failpoints")
            }
            Fault::Clock if options.faketime.is_none() => Some("needs --faketime LIB"),
            Fault::Clock | Fault::SlowDisk if !has_ours => {
                Some("needs an `ours` member: Go reads its clock without libc and has no failpoints")
            }
            Fault::KillFollower | Fault::CutLink | Fault::LargeToFollower if options.members.len() < 2 => {
                Some("needs a follower")
            }
            _ => None,
        }
    }

    pub fn min_duration(self, election: Duration) -> Duration {
        match self {
            Fault::KillLeader | Fault::KillFollower | Fault::KillAny | Fault::TermLeader | Fault::KillEither => {
                Duration::ZERO
            }
            Fault::CutLink | Fault::LargeToFollower | Fault::LargeFromLeader | Fault::LargeToLeader => 8 * election,
            Fault::Damage => Duration::ZERO,
            Fault::SlowNet | Fault::DiskFull => 8 * election,
            _ => 3 * election,
        }
    }

    /// The size of each member's tmpfs, if this fault needs one.
    pub fn disk_bytes(self) -> Option<u64> {
        (self == Fault::DiskFull).then_some(1 << 30)
    }

    /// The padding of written values. For a full disk, it is large enough that the database file keeps growing.
    pub fn value_bytes(self) -> usize {
        match self {
            Fault::DiskFull => 8 << 10,
            Fault::LargeToFollower | Fault::LargeFromLeader | Fault::LargeToLeader => 2 * SMALL_PACKET_BYTES,
            _ => 16,
        }
    }

    fn targets(self, leader: usize, options: &Options, rng: &mut SimRng) -> Vec<usize> {
        let all: Vec<usize> = (0..options.members.len()).collect();
        let followers: Vec<usize> = all.iter().copied().filter(|member| *member != leader).collect();
        match self {
            Fault::KillLeader | Fault::TermLeader | Fault::PauseLeader | Fault::CutLeader => vec![leader],
            Fault::LargeFromLeader | Fault::LargeToLeader => vec![leader],
            Fault::KillFollower | Fault::CutLink | Fault::LargeToFollower => vec![rng.pick(&followers)],
            Fault::CutTwo => {
                let first = rng.pick(&all);
                let rest: Vec<usize> = all.into_iter().filter(|member| *member != first).collect();
                vec![first, rng.pick(&rest)]
            }
            Fault::SlowNet => all,
            Fault::Clock | Fault::SlowDisk => {
                let ours: Vec<usize> = all
                    .into_iter()
                    .filter(|member| options.members[*member] == BinaryKind::Ours)
                    .collect();
                vec![rng.pick(&ours)]
            }
            _ => vec![rng.pick(&all)],
        }
    }

    pub async fn inject(
        self,
        cluster: &mut Cluster,
        leader: usize,
        options: &Options,
        rng: &mut SimRng,
    ) -> anyhow::Result<InjectedFault> {
        let members = self.targets(leader, options, rng);
        let first = members[0];
        let number = cluster.members[first].number;
        let cut = Link {
            is_cut: true,
            ..Link::default()
        };
        let narrow = Link {
            max_bytes: Some(SMALL_PACKET_BYTES),
            ..Link::default()
        };
        let leading = cluster.members[leader].number;
        let is_peer_link = |from: u8, to: u8| from != CLIENTS && to != CLIENTS;
        match self {
            Fault::KillLeader | Fault::KillFollower | Fault::KillAny => cluster.members[first].signal(Signal::KILL)?,
            Fault::KillEither => {
                cluster.members[first].signal(if rng.below(2) == 0 { Signal::KILL } else { Signal::TERM })?
            }
            Fault::TermLeader => cluster.members[first].signal(Signal::TERM)?,
            Fault::PauseLeader | Fault::PauseAny => cluster.members[first].signal(Signal::STOP)?,
            Fault::CutLeader | Fault::CutAny | Fault::CutTwo => {
                let numbers: Vec<u8> = members.iter().map(|member| cluster.members[*member].number).collect();
                let selects = |from, to| is_peer_link(from, to) && (numbers.contains(&from) || numbers.contains(&to));
                cluster.network.set(cut, selects);
            }
            Fault::CutIncoming => cluster.network.set(cut, |from, to| is_peer_link(from, to) && to == number),
            Fault::CutOutgoing => cluster.network.set(cut, |from, to| is_peer_link(from, to) && from == number),
            Fault::CutLink => cluster
                .network
                .set(cut, |from, to| [(from, to), (to, from)].contains(&(leading, number))),
            Fault::LargeToFollower => cluster.network.set(narrow, |from, to| (from, to) == (leading, number)),
            Fault::LargeFromLeader => cluster.network.set(narrow, |from, to| is_peer_link(from, to) && from == number),
            Fault::LargeToLeader => cluster.network.set(narrow, |from, to| is_peer_link(from, to) && to == number),
            Fault::SlowNet => {
                let slow = Link {
                    delay: Duration::from_millis(50),
                    jitter: Duration::from_millis(10),
                    loss: 50,
                    ..Link::default()
                };
                cluster.network.set(slow, |_, _| true);
            }
            Fault::Clock => cluster.members[first].set_clock(if rng.below(2) == 0 { 3600 } else { -3600 })?,
            Fault::SlowDisk => cluster.members[first].set_failpoint(SLOW_DISK_FAILPOINT, Some("sleep(200)"))?,
            Fault::DiskFull => cluster.members[first].fill_disk()?,
            Fault::Damage => {
                let (member, is_killed) = (&mut cluster.members[first], rng.below(2) == 0);
                if is_killed {
                    member.signal(Signal::KILL)?;
                    member.wait_for_exit(Duration::from_secs(30)).await?;
                }
                println!(
                    "{}; killed: {is_killed}, leader: {}",
                    damage::inflict(member, rng)?,
                    first == leader
                );
            }
        }
        Ok(InjectedFault { fault: self, members })
    }
}

impl InjectedFault {
    /// Undoes the fault, and restarts a member that it stopped.
    pub async fn heal(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let member = &mut cluster.members[self.members[0]];
        match self.fault {
            Fault::KillLeader | Fault::KillFollower | Fault::KillAny | Fault::TermLeader | Fault::KillEither => {
                member.wait_for_exit(Duration::from_secs(30)).await?;
                member.start();
            }
            Fault::PauseLeader | Fault::PauseAny => member.signal(Signal::CONT)?,
            Fault::CutLeader
            | Fault::CutAny
            | Fault::CutTwo
            | Fault::CutIncoming
            | Fault::CutOutgoing
            | Fault::CutLink
            | Fault::LargeToFollower
            | Fault::LargeFromLeader
            | Fault::LargeToLeader
            | Fault::SlowNet => cluster.network.heal(),
            Fault::Damage => damage::await_repair(member).await?,
            Fault::Clock => member.set_clock(0)?,
            Fault::SlowDisk => member.set_failpoint(SLOW_DISK_FAILPOINT, None)?,
            Fault::DiskFull => {
                // The member may have exited, as etcd and Quorate do when a write fails, or be stuck. An operator
                // restarts it in either case.
                member.free_disk()?;
                if member.try_wait().is_none() && member.is_running() {
                    member.signal(Signal::TERM)?;
                    if member.wait_for_exit(Duration::from_secs(10)).await.is_err() {
                        bail!("m{} did not exit on a full disk or after SIGTERM", member.number);
                    }
                }
                member.start();
            }
        }
        Ok(())
    }
}

//! Members that half work: their verdicts, and where leadership goes. Member 1 leads at the start.

use api::pb::etcdserverpb::RequestHeader;

use super::*;
use crate::admission::{Content, Origin, Submission};
use crate::fitness::{Cause, Delays, FitnessSettings, TransferCause, Verdict, successor_wait};
use crate::propose::Body;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(10);
pub(super) const DEFAULT: Option<FitnessSettings> = with_priority(50);

const fn with_priority(priority: u32) -> Option<FitnessSettings> {
    Some(FitnessSettings {
        backup: crate::BackupKind::None,
        steps_aside: true,
        priority,
        delays: Delays::DEFAULT,
    })
}

/// The faults of a [`TestCluster`] that affect single links and disks, and what the members did about them.
#[derive(Default)]
pub(super) struct Gray {
    /// Directions that lose all messages.
    cut: Vec<(usize, usize)>,
    /// Directions that lose entries and path checks.
    narrow: Vec<(usize, usize)>,
    /// Directions in which a lost packet holds back all Raft messages. Reports pass on the other stream.
    blocked: Vec<(usize, usize)>,
    /// The latency of each member's syncs, if any.
    sync_time: Vec<Duration>,
    syncing: Vec<(Duration, usize, crate::replicate::LogAck)>,
    /// Path checks fail although the streams work, as in a DNS outage after the prober has lost its connection.
    fails_checks: bool,
    /// The same, at one member.
    fails_checks_at: Option<usize>,
    is_idle: bool,
    transfers: Vec<(Duration, TransferCause)>,
    /// Each verdict other than `Fit`, with the member's position.
    unfit: Vec<(usize, Verdict)>,
}

impl Gray {
    pub(super) fn loses(&self, from: usize, to: usize, is_large: bool) -> bool {
        let link = &(from, to);
        self.cut.contains(link) || self.blocked.contains(link) || is_large && self.narrow.contains(link)
    }
}

impl TestCluster {
    /// `None` stands for etcd.
    fn with_fitness(settings: &[Option<FitnessSettings>]) -> TestCluster {
        let mut cluster = TestCluster::new(settings.len() as u64);
        for (at, own) in settings.iter().enumerate() {
            // All entries stay in memory, because nothing here serves reads of the WAL.
            let start = Start {
                catch_up_bytes: u64::MAX,
                ..new_member(at as u64 + 1, settings.len() as u64)
            };
            cluster.restart(at, start);
            own.iter().for_each(|own| cluster.members[at].enable_fitness(*own));
        }
        cluster.gray.sync_time = vec![Duration::ZERO; settings.len()];
        cluster.run(3 * SECOND);
        let leader = cluster.leader();
        cluster.step(leader, Input::TransferLeader(MemberId(1)));
        cluster.run(2 * SECOND);
        cluster
    }

    /// Returns the effects that are not about fitness or a slow disk.
    pub(super) fn carry_out_gray(
        &mut self,
        at: usize,
        effect: Effect,
        inputs: &mut VecDeque<(usize, Input)>,
    ) -> Option<Effect> {
        let (now, id) = (self.members[at].now, |at: usize| MemberId(at as u64 + 1));
        let peers = (0..self.members.len()).filter(|to| *to != at && !self.partitioned[*to] && !self.partitioned[at]);
        match effect {
            Effect::Report(report) => {
                let peers = peers.filter(|to| !self.gray.cut.contains(&(at, *to)));
                inputs.extend(peers.map(|to| (to, Input::Report(id(at), report.clone()))));
            }
            Effect::CheckPaths if self.gray.fails_checks || self.gray.fails_checks_at == Some(at) => {}
            Effect::CheckPaths => {
                let peers = peers.filter(|to| !self.gray.loses(at, *to, true) && !self.gray.loses(*to, at, true));
                inputs.extend(peers.map(|to| (at, Input::PathChecked(id(to), self.members[to].fitness().is_some()))));
            }
            Effect::Verdict(Verdict::Fit) => {}
            Effect::Verdict(verdict) => self.gray.unfit.push((at, verdict)),
            Effect::Transfer(transfer) => self.gray.transfers.push((now, transfer.cause)),
            Effect::Append(batch)
                if batch.must_sync && self.gray.sync_time.get(at).is_some_and(|time| !time.is_zero()) =>
            {
                self.gray.syncing.push((now, at, batch.ack));
            }
            effect => return Some(effect),
        }
        None
    }

    /// Advances the time. Each member that is fit gets five writes a second.
    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            let now = self.members[0].now + STEP;
            self.members.iter_mut().for_each(|member| member.set_time(now));
            let Gray { syncing, sync_time, .. } = &mut self.gray;
            let synced: Vec<_> = syncing.extract_if(.., |(since, at, _)| now >= *since + sync_time[*at]).collect();
            synced.into_iter().for_each(|(_, at, ack)| self.step(at, Input::LogSynced(ack)));
            for at in 0..self.members.len() {
                let phase = now.as_millis() as u64 + 30 * at as u64;
                if self.wakes[at].take_if(|due| *due <= now).is_some() {
                    self.step(at, Input::Wake);
                }
                if phase.is_multiple_of(100) {
                    self.step(at, Input::Tick);
                }
                if phase.is_multiple_of(200) && !self.gray.is_idle && self.verdicts()[at] == Verdict::Fit {
                    self.step(at, write(phase << 4 | at as u64, now));
                }
            }
        }
    }

    fn verdicts(&self) -> Vec<Verdict> {
        self.members.iter().map(|member| member.progress.condition.verdict()).collect()
    }

    /// The position of the leader of the latest term.
    fn leader(&self) -> usize {
        let leaders = (0..self.members.len()).filter(|at| self.members[*at].role == Role::Leader);
        leaders.max_by_key(|at| self.members[*at].term()).expect("a leader")
    }

    fn causes(&self) -> Vec<TransferCause> {
        self.gray.transfers.iter().map(|(_, cause)| *cause).collect()
    }

    fn assert_no_action(&self) {
        assert_eq!((&self.gray.unfit, &self.gray.transfers), (&vec![], &vec![]));
    }

    fn kill(&mut self, at: usize) {
        self.partitioned[at] = true;
        let gone = (0..self.members.len()).filter(|other| *other != at);
        self.step_at_once(
            gone.map(|other| (other, Input::PeerGone(MemberId(at as u64 + 1))))
                .collect::<Vec<_>>(),
        );
    }
}

fn write(id: u64, now: Duration) -> Input {
    let header = RequestHeader {
        id,
        ..RequestHeader::default()
    };
    Input::Submit(vec![Submission {
        origin: Origin::default(),
        deadline: now + 3 * SECOND,
        submitted: now,
        content: Content::Request(header, Body::Put, Bytes::from_static(&[0; 12_000])),
    }])
}

fn all_links(count: usize) -> Vec<(usize, usize)> {
    (0..count).flat_map(|from| (0..count).map(move |to| (from, to))).collect()
}

#[test]
fn an_isolated_member_steps_aside_and_returns() {
    for at in [0, 2] {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        cluster.partitioned[at] = true;
        cluster.run(3 * SECOND);
        assert!(cluster.verdicts()[at].is_stalled());
        cluster.run(30 * SECOND);
        cluster.partitioned[at] = false;
        cluster.run(3 * SECOND);
        assert!(matches!(cluster.verdicts()[at], Verdict::Degraded(_)), "not trusted yet");
        cluster.run(4 * SECOND);
        assert_eq!(cluster.verdicts(), [Verdict::Fit; 3]);
        assert!(cluster.gray.unfit.iter().all(|(unfit, _)| *unfit == at) && cluster.causes().is_empty());
    }
}

#[test]
fn leadership_moves_to_the_member_that_reaches_all() {
    for (cut, narrow) in [
        (vec![(0, 2), (2, 0)], vec![]),
        (vec![(2, 0)], vec![]),
        (vec![], vec![(0, 2)]),
        (vec![], vec![(2, 0)]),
    ] {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        (cluster.gray.cut, cluster.gray.narrow) = (cut, narrow);
        cluster.run(130 * SECOND);
        assert_eq!((cluster.leader(), cluster.causes()), (1, vec![TransferCause::Reach]));
        assert_eq!(cluster.verdicts(), [Verdict::Fit; 3]);
    }
}

#[test]
fn a_leader_that_cannot_replicate_is_replaced_and_stays_unfit_without_clients() {
    for settings in [
        vec![DEFAULT; 3],
        vec![DEFAULT; 5],
        vec![DEFAULT, DEFAULT, None],
        vec![with_priority(100), DEFAULT, DEFAULT],
    ] {
        let mut cluster = TestCluster::with_fitness(&settings);
        cluster.gray.narrow = (1..settings.len()).map(|to| (0, to)).collect();
        cluster.run(9 * SECOND / 2);
        assert_eq!(cluster.causes(), [TransferCause::CannotReplicate]);
        for _ in 0..100 {
            assert_ne!(cluster.leader(), 0);
            assert_eq!(cluster.verdicts()[..2], [Verdict::Stalled(Cause::WritesLost), Verdict::Fit]);
            cluster.run(SECOND);
        }
        cluster.gray.narrow.clear();
        cluster.run(8 * SECOND);
        assert_eq!(cluster.verdicts()[0], Verdict::Fit);
    }
}

#[test]
fn a_second_leader_that_cannot_replicate_is_replaced_within_seconds() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 5]);
    cluster.gray.narrow = (1..5).map(|to| (0, to)).collect();
    cluster.run(6 * SECOND);
    let second = cluster.leader();
    cluster.gray.narrow.extend((0..5).map(|to| (second, to)));
    cluster.run(6 * SECOND);
    assert_eq!(cluster.causes(), [TransferCause::CannotReplicate; 2]);
}

/// A lost forwarded write blocks its stream. Each stream that replaces it carries responses until the next such write.
#[test]
fn a_leader_that_receives_no_large_message_is_replaced_however_often_it_commits() {
    for (replacements, phase) in [1, 2, 9].into_iter().flat_map(|count| (0..10).map(move |phase| (count, phase))) {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        cluster.run(phase * SECOND / 10);
        cluster.gray.narrow = vec![(1, 0), (2, 0)];
        for stream in 0..6 {
            cluster.gray.blocked = cluster.gray.narrow.clone();
            cluster.run(SECOND * 65 / 100);
            cluster.gray.blocked.retain(|_| stream >= replacements);
            cluster.run(SECOND / 10);
        }
        assert!(cluster.verdicts()[0].is_stalled(), "{replacements} replacements, phase {phase}");
        assert_eq!(cluster.causes(), [TransferCause::CannotReplicate]);
        assert_ne!(cluster.leader(), 0);
    }
}

#[test]
fn a_failed_path_check_alone_causes_nothing() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    (cluster.gray.is_idle, cluster.gray.narrow) = (true, vec![(0, 2), (2, 0), (1, 0)]);
    cluster.run(100 * SECOND);
    cluster.assert_no_action();
}

#[test]
fn faults_that_all_members_share_cause_nothing() {
    let faults: [fn(&mut TestCluster); 4] = [
        |cluster| cluster.gray.narrow = all_links(3),
        |cluster| cluster.gray.sync_time.fill(SECOND / 10),
        |cluster| cluster.gray.sync_time.fill(20 * SECOND),
        |cluster| cluster.not_applying.fill(true),
    ];
    for fault in faults {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        fault(&mut cluster);
        cluster.run(100 * SECOND);
        cluster.assert_no_action();
    }
}

#[test]
fn a_member_that_the_quorum_needs_keeps_its_clients() {
    let mut two = TestCluster::with_fitness(&[DEFAULT; 2]);
    two.partitioned[1] = true;
    two.run(30 * SECOND);
    two.assert_no_action();
    let mut three = TestCluster::with_fitness(&[DEFAULT; 3]);
    three.kill(2);
    three.gray.sync_time[1] = SECOND / 10;
    three.run(60 * SECOND);
    assert_eq!(three.verdicts()[..2], [Verdict::Fit; 2]);
}

#[test]
fn a_member_is_fit_as_soon_as_a_lost_quorum_returns() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.gray.cut = all_links(3);
    cluster.run(10 * SECOND);
    cluster.gray.cut.clear();
    cluster.run(SECOND);
    assert_eq!(cluster.verdicts(), [Verdict::Fit; 3]);
}

#[test]
fn a_leader_with_a_paused_disk_stays_when_a_second_disk_pauses() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.gray.sync_time[0] = 60 * SECOND;
    cluster.run(SECOND * 2 / 5);
    cluster.gray.sync_time[1] = 60 * SECOND;
    cluster.run(3 * SECOND);
    assert_eq!(cluster.gray.transfers, []);
}

#[test]
fn a_hung_disk_stalls_its_member() {
    for (at, causes) in [(0, vec![TransferCause::StalledDisk]), (1, vec![])] {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        cluster.gray.sync_time[at] = 1000 * SECOND;
        cluster.run(4 * SECOND);
        assert_eq!(
            (cluster.verdicts()[at], cluster.causes()),
            (Verdict::Stalled(Cause::WalStalled), causes)
        );
        assert_ne!(cluster.members[cluster.leader()].successor(), Some(MemberId(at as u64 + 1)));
    }
}

#[test]
fn a_stopping_leader_waits_for_the_next_report_of_a_voter_that_was_gone() {
    for steps in 0..40 {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        cluster.run(steps * STEP);
        for input in [Input::PeerGone(MemberId(2)), Input::PeerGone(MemberId(3)), Input::Retire] {
            cluster.step(0, input);
        }
        assert_eq!(cluster.members[0].successor(), None);
        cluster.run(successor_wait(SECOND));
        assert!(cluster.members[0].successor().is_some(), "after {steps} steps");
    }
}

#[test]
fn a_removed_leader_transfers_to_the_voter_with_the_highest_priority() {
    for preferred in 1..4 {
        let mut settings = [with_priority(100), DEFAULT, DEFAULT, DEFAULT];
        settings[preferred] = with_priority(80);
        let mut cluster = TestCluster::with_fitness(&settings);
        cluster.step(0, removal(0));
        cluster.run(SECOND / 2);
        assert_eq!(cluster.leader(), preferred);
    }
}

#[test]
fn a_removed_leader_skips_a_voter_that_has_just_failed() {
    let mut cluster = TestCluster::with_fitness(&[with_priority(100), with_priority(80), DEFAULT, DEFAULT]);
    cluster.partitioned[1] = true;
    cluster.step(0, removal(0));
    assert!(matches!(cluster.members[0].successor(), Some(MemberId(3 | 4))));
}

#[test]
fn a_deposed_leader_names_no_successor() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    assert!(cluster.members[0].successor().is_some());
    cluster.step(0, Input::TransferLeader(MemberId(2)));
    cluster.run(SECOND);
    assert_eq!((cluster.leader(), cluster.members[0].successor()), (1, None));
}

#[test]
fn a_slow_member_steps_aside_and_recovers_in_an_idle_cluster() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.gray.sync_time[0] = SECOND / 10;
    cluster.run(15 * SECOND);
    cluster.assert_no_action();
    cluster.run(10 * SECOND);
    assert_eq!(
        (cluster.verdicts()[0], cluster.causes()),
        (Verdict::Degraded(Cause::SlowDisk), vec![TransferCause::Slow])
    );
    cluster.gray.is_idle = true;
    cluster.run(60 * SECOND);
    assert_eq!(
        cluster.verdicts()[0],
        Verdict::Degraded(Cause::SlowDisk),
        "no writes are no evidence"
    );
    cluster.gray.sync_time[0] = Duration::ZERO;
    cluster.run(15 * SECOND);
    assert_eq!(cluster.verdicts(), [Verdict::Fit; 3]);
}

#[test]
fn a_disk_is_not_compared_with_old_syncs_of_an_idle_cluster() {
    // With the cut, only the suspect hears enough members to compare them.
    for cut in [vec![], vec![(1, 2), (2, 1)]] {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        cluster.gray.cut = cut;
        cluster.gray.sync_time[0] = SECOND / 10;
        cluster.run(3 * SECOND);
        cluster.gray.is_idle = true;
        cluster.run(2 * SECOND);
        cluster.gray.sync_time.fill(SECOND / 10);
        cluster.run(60 * SECOND);
        cluster.assert_no_action();
    }
}

#[test]
fn an_idle_cluster_without_a_suspect_disk_does_not_sync() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.gray.sync_time[..2].fill(SECOND / 10);
    cluster.run(3 * SECOND);
    cluster.gray.is_idle = true;
    cluster.run(5 * SECOND);
    cluster.gray.sync_time.fill(1000 * SECOND);
    cluster.run(10 * SECOND);
    assert_eq!(cluster.gray.syncing.len(), 0);
}

#[test]
fn a_leader_that_waits_for_a_cpu_steps_aside() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.members[0].progress.condition.note_scheduling_delay(SECOND / 20);
    cluster.run(25 * SECOND);
    assert_eq!(
        (cluster.verdicts()[0], cluster.causes()),
        (Verdict::Degraded(Cause::SlowCpu), vec![TransferCause::Slow])
    );
}

#[test]
fn transfers_back_off_across_leaders() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.gray.is_idle = true;
    for _ in 0..45 {
        let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
        cluster.gray.cut = vec![(leader, follower), (follower, leader)];
        cluster.run(5 * SECOND);
        cluster.gray.cut.clear();
        cluster.run(5 * SECOND);
    }
    let gaps: Vec<u64> = cluster
        .gray
        .transfers
        .windows(2)
        .map(|pair| (pair[1].0 - pair[0].0).as_secs() / 60)
        .collect();
    assert_eq!(gaps, [1, 2, 4]);
}

#[test]
fn a_member_of_unknown_status_triggers_nothing() {
    let mut cut = TestCluster::with_fitness(&[DEFAULT, DEFAULT, None]);
    cut.gray.cut = vec![(0, 2), (2, 0)];
    let mut slow = TestCluster::with_fitness(&[DEFAULT, DEFAULT, None]);
    slow.gray.sync_time[0] = SECOND / 10;
    // The preferred member would cut off the unknown one.
    let mut preferred = TestCluster::with_fitness(&[DEFAULT, with_priority(100), None]);
    preferred.gray.cut = vec![(1, 2), (2, 1)];
    // The members that report are no quorum, and their path checks fail while everything commits.
    let mut outnumbered = TestCluster::with_fitness(&[DEFAULT, DEFAULT, None, None, None]);
    outnumbered.gray.fails_checks_at = Some(0);
    for mut cluster in [cut, slow, preferred, outnumbered] {
        cluster.run(700 * SECOND);
        cluster.assert_no_action();
    }
}

#[test]
fn only_priorities_move_the_leader_without_the_feature_gate() {
    let off = |priority| with_priority(priority).map(|on| FitnessSettings { steps_aside: false, ..on });
    let mut cluster = TestCluster::with_fitness(&[off(50); 3]);
    cluster.gray.cut = vec![(0, 2), (2, 0)];
    cluster.run(60 * SECOND);
    assert_eq!(cluster.causes(), []);
    let mut cluster = TestCluster::with_fitness(&[off(50), off(50), off(60)]);
    cluster.run(30 * SECOND);
    assert_eq!(cluster.leader(), 2);
}

#[test]
fn a_higher_priority_attracts_leadership_unless_an_operator_has_moved_it() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT, with_priority(60), with_priority(90)]);
    cluster.run(10 * SECOND);
    assert_eq!(cluster.leader(), 0, "not stable yet");
    cluster.run(15 * SECOND);
    assert_eq!((cluster.leader(), cluster.causes()), (2, vec![TransferCause::Priority]));
    cluster.step_at_once([(2, Input::PinLeader(MemberId(1))), (2, Input::TransferLeader(MemberId(1)))]);
    cluster.run(590 * SECOND);
    assert_eq!(cluster.leader(), 0);
    cluster.run(20 * SECOND);
    assert_eq!(cluster.leader(), 2);
}

#[test]
fn elections_follow_priorities() {
    let mut cluster = TestCluster::with_fitness(&[100, 0, 50, 90, 50].map(with_priority));
    cluster.kill(0);
    cluster.run(SECOND / 10);
    assert_eq!((cluster.members[3].role, cluster.causes()), (Role::Leader, vec![]));
}

/// A long election timeout is how operators of etcd keep a distant member from leading.
#[test]
fn a_member_with_a_long_timeout_lets_the_other_win_an_election() {
    for (distant, near) in [(1, 2), (2, 1)] {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
        let start = Start {
            election_ticks: 100,
            ..cluster.disk(distant)
        };
        cluster.restart(distant, start);
        cluster.members[distant].enable_fitness(DEFAULT.unwrap());
        cluster.run(10 * SECOND);
        cluster.kill(0);
        cluster.run(SECOND / 2);
        assert_eq!((cluster.leader(), cluster.causes()), (near, vec![]));
    }
}

#[test]
fn an_arbiter_wins_with_the_newest_entries_and_transfers_leadership() {
    for other in [DEFAULT, None] {
        let mut cluster = TestCluster::with_fitness(&[DEFAULT, with_priority(0), other]);
        cluster.gray.narrow = vec![(0, 2)];
        cluster.run(SECOND / 2);
        cluster.kill(0);
        cluster.run(SECOND);
        assert_eq!((cluster.leader(), cluster.causes()), (2, vec![TransferCause::Arbiter]));
    }
}

/// An earlier release orders candidates by ID alone, so each of the two believes that it goes first.
#[test]
fn candidates_that_disagree_about_their_order_elect_a_leader() {
    let mut cluster = TestCluster::with_fitness(&[with_priority(100), None, with_priority(90)]);
    cluster.kill(0);
    cluster.run(SECOND / 2);
    assert_ne!(cluster.leader(), 0);
}

#[test]
fn a_member_whose_writes_work_is_fit_whatever_its_path_checks_say() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    cluster.gray.fails_checks = true;
    cluster.run(15 * SECOND);
    cluster.gray.narrow = vec![(2, 0)];
    cluster.run(SECOND / 5);
    cluster.gray.narrow.clear();
    cluster.run(60 * SECOND);
    cluster.assert_no_action();
}

#[test]
fn a_silent_follower_does_not_move_leadership_to_a_member_with_a_long_timeout() {
    let mut cluster = TestCluster::with_fitness(&[DEFAULT; 3]);
    let distant = Start {
        election_ticks: 50,
        ..cluster.disk(2)
    };
    cluster.restart(2, distant);
    cluster.members[2].enable_fitness(DEFAULT.unwrap());
    cluster.run(10 * SECOND);
    cluster.partitioned[1] = true;
    cluster.run(30 * SECOND);
    assert_eq!((cluster.leader(), cluster.causes()), (0, vec![]));
}

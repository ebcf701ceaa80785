//! What a member without usable data does if it waits for its peers, which is the default. Silence founds no cluster.

pub(crate) mod as_etcd;

use std::time::Duration;

use member::Member;

use crate::bootstrap::{Config, derive_ids, is_late};
use crate::files::{BEFORE_RECOVERY, UNDONE_RECOVERY};
use crate::remedy::{Remedy, shell_path};
use crate::repair::{Obstacle, is_repeat};
use crate::survey::ExistingCluster;

/// What responds at the peer URL of another member of `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Nothing, or a process that has data and does not run as a member.
    Silent,
    /// A process without data that also waits for its peers.
    Empty,
    /// A member, whose membership may be old.
    Member(ExistingCluster),
    /// A member that has just completed a linearizable read.
    Current(ExistingCluster),
}

/// The data of a member that cannot start with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Data {
    None,
    /// There is none, and a peer has formed the cluster after it saw that. So this member cannot have run in it.
    Counted,
    /// There is none, but other files show that there was.
    Leftovers,
    Unusable {
        since_last_repair: Option<Duration>,
    },
}

/// The next step of a member without usable data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Start as an initial member of a new cluster, if the backup holds no history. If `is_first`, no peer has yet.
    Found { is_first: bool },
    /// Start as an initial member of a cluster that has formed without it.
    Follow,
    /// Start as the unstarted member that this cluster lists at the peer URL.
    Start(ExistingCluster),
    /// Ask this cluster's leader for admission.
    Ask(ExistingCluster),
    /// The text says why.
    Wait(String),
}

/// `answers` has each other member of `--initial-cluster`, by name. If none runs as a member, it must also have any
/// member that tries to connect: the cluster may have grown beyond that list.
pub(crate) fn next_step(config: &Config, data: Data, answers: &[(String, Answer)]) -> Step {
    let named = answers.iter().filter_map(|(name, answer)| match answer {
        Answer::Member(cluster) | Answer::Current(cluster) => Some((name, cluster)),
        _ => None,
    });
    let clusters = named.clone().map(|(_, cluster)| cluster);
    if let Some(((one, _), (other, _))) = named.clone().zip(named.skip(1)).find(|(a, b)| a.1.differs(b.1)) {
        return Step::Wait(format!(
            "{one} and {other} belong to different clusters; stop the obsolete one, or read their logs"
        ));
    }
    if let Data::Unusable { since_last_repair } = data
        && is_repeat(since_last_repair)
    {
        return Step::Wait(Obstacle::Repeated.to_string());
    }
    let ids = match data {
        Data::Unusable { .. } => None,
        Data::None | Data::Counted | Data::Leftovers => derive_ids(config).ok(),
    };
    let is_ours = |cluster: &ExistingCluster| ids.is_some_and(|(_, id)| id == cluster.cluster_id);
    let quorum = |cluster: &ExistingCluster| cluster.members.iter().filter(|member| !member.is_learner).count() / 2 + 1;
    let is_restored = clusters.clone().any(|cluster| cluster.is_restored);
    let is_expected = |member: &Member| ids.is_some_and(|(id, _)| id == member.id()) && !member.has_run();
    let expects = |cluster: &ExistingCluster| is_ours(cluster) && cluster.members.iter().any(is_expected);
    // It needs no quorum, which could be lost before this member has heard of it.
    if data == Data::Counted && !config.join_existing && clusters.clone().all(expects) {
        return Step::Follow;
    }
    if let Some(running) = clusters.clone().find(|cluster| cluster.members.iter().any(Member::has_run)) {
        // An old membership could hand out an ID that has run since. Without a quorum, only all peers together rule that out.
        let current = answers.iter().find_map(|(_, answer)| match answer {
            Answer::Current(cluster) => Some(cluster),
            _ => None,
        });
        // A learner is part of no quorum, so it cannot be the only one to know.
        let (learners, voters): (Vec<&Member>, Vec<&Member>) = running.members.iter().partition(|it| it.is_learner);
        let started = voters.iter().filter(|member| member.has_run()).count();
        let is_learner = |name: &String| {
            let mut urls = config.initial_cluster.iter().filter(|(listed, _)| listed == name);
            urls.any(|(_, url)| learners.iter().any(|learner| learner.peer_urls.contains(url)))
        };
        let witnesses = answers.iter().filter(|(name, _)| !is_learner(name)).map(|(_, answer)| answer);
        // After a restart, even they can lack committed entries until they have a leader, so that is awaited if it can
        // be. Those entries include the ones that show who has run.
        let is_other_voter =
            |member: &&Member| !member.is_learner && !member.peer_urls.iter().any(|url| config.peer_urls.contains(url));
        let other_voters = running.members.iter().filter(is_other_voter).count();
        let needs_this_member = other_voters.min(clusters.clone().count()) < quorum(running);
        let awaits = |answer: &Answer| matches!(answer, Answer::Member(cluster) if cluster.awaits(&config.peer_urls));
        let do_all_await = witnesses.clone().all(awaits) && witnesses.count() >= started.max(1);
        let is_awaited = current.map_or(needs_this_member && do_all_await, |cluster| cluster.awaits(&config.peer_urls));
        // If this initial member has not run, the cluster has had a quorum without it.
        let follows = current.is_some_and(expects);
        let cluster = current.unwrap_or(running).clone();
        return if is_awaited || (ids.is_some() && current.is_some_and(|cluster| is_late(config, cluster))) {
            Step::Start(cluster)
        } else if follows && !is_restored && !config.join_existing {
            Step::Follow
        } else {
            Step::Ask(cluster)
        };
    }
    let silent: Vec<&str> = answers
        .iter()
        .filter(|(_, answer)| *answer == Answer::Silent)
        .map(|(name, _)| &name[..])
        .collect();
    Step::Wait(if matches!(data, Data::Unusable { .. }) {
        "this member's data is unusable, and no running cluster responds".to_owned()
    } else if let Some(invitation) = &config.invitation {
        format!(
            "the recovered cluster {} does not respond; start its members. To give up joining it, stop this member, \
             and run `{}`",
            invitation.cluster(),
            Remedy::Undo(invitation.cluster())
        )
    } else if is_restored {
        "the other members were restored from a snapshot; restore it for this member too, or let them elect a leader"
            .to_owned()
    } else if config.join_existing {
        "no running cluster responds, and --initial-cluster-state is existing. Mount this member's volume, or start the \
         other members. Only to begin a new, empty cluster: run install.sh --new-cluster on each host, follow \
         \"Begin again with an empty cluster\" in the manual for the Helm chart, or start each member once with that \
         setting changed to new"
            .to_owned()
    } else if data == Data::Leftovers {
        format!(
            "no running cluster responds, and other files show that this member has had data. Put its database and WAL \
             back, or restore a snapshot. Only to begin a new, empty cluster: move {} aside, and any \
             {BEFORE_RECOVERY} or {UNDONE_RECOVERY} beside it",
            shell_path(&config.member_dir())
        )
    } else if !silent.is_empty() {
        format!(
            "no running cluster responds, and these members may have data: {}; start them, or check the peer URLs and \
             peer certificates. {}",
            silent.join(", "),
            without_them(config, &silent)
        )
    } else if !clusters.clone().all(is_ours) {
        "the other members form a cluster with another --initial-cluster or --initial-cluster-token".to_owned()
    } else if clusters.clone().any(|cluster| clusters.clone().count() >= quorum(cluster)) {
        "the other members have not elected a leader yet".to_owned()
    } else {
        return Step::Found {
            is_first: clusters.count() == 0,
        };
    })
}

fn without_them(config: &Config, silent: &[&str]) -> &'static str {
    if config.initial_cluster.iter().all(|(name, _)| !silent.contains(&&name[..])) {
        // Only this process remembers who has called it.
        "Only to begin a new, empty cluster: restart this member while they are down"
    } else if config.auto_join {
        "Only if they have never run and cannot start: remove them from --initial-cluster on all members"
    } else {
        "Only if they have never run and cannot start: start the other members once with --strict-bootstrap=false, or \
         change ETCD_STRICT_BOOTSTRAP if that is set"
    }
}

#[cfg(test)]
mod tests {
    use api::ClusterId;

    use super::*;

    fn url(name: &str) -> String {
        format!("http://{name}:2380")
    }

    fn config() -> Config {
        let mut config = Config::single("a", "data".into(), &url("a"), "http://a:2379");
        config.initial_cluster = ["a", "b", "c"].map(|name| (name.to_owned(), url(name))).to_vec();
        config
    }

    fn member(id: u64, name: &str, has_run: bool) -> Member {
        Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url(name)],
            client_urls: if has_run { vec!["http://client".to_owned()] } else { Vec::new() },
            ..Member::default()
        }
    }

    fn step(data: Data, b: &Answer, c: &Answer) -> String {
        let step = next_step(&config(), data, &[("b".to_owned(), b.clone()), ("c".to_owned(), c.clone())]);
        match step {
            Step::Found { is_first } => format!("form {is_first}"),
            Step::Follow => "follow".to_owned(),
            Step::Start(_) => "start".to_owned(),
            Step::Ask(_) => "ask".to_owned(),
            Step::Wait(_) => "wait".to_owned(),
        }
    }

    #[test]
    fn a_cluster_forms_only_if_no_peer_can_have_data() {
        let (own, cluster_id) = derive_ids(&config()).unwrap();
        let cluster = |members| {
            Answer::Member(ExistingCluster {
                birth: None,
                cluster_id,
                members,
                is_restored: false,
            })
        };
        let forming = cluster(vec![member(own.0, "a", false), member(2, "b", false)]);
        let formed = cluster(vec![member(own.0, "a", false), member(2, "b", true)]);
        let running = cluster(vec![member(own.0, "a", true), member(2, "b", true)]);
        let unnamed = Member {
            name: String::new(),
            ..member(9, "a", false)
        };
        let awaiting = cluster(vec![unnamed.clone(), member(2, "b", true)]);
        let leaderless = cluster(vec![member(own.0, "a", false), member(2, "b", true), member(3, "c", true)]);
        let learner = Member {
            is_learner: true,
            ..member(3, "c", false)
        };
        let with_learner = cluster(vec![unnamed.clone(), member(2, "b", true), learner]);
        let stale = cluster(vec![unnamed.clone(), member(2, "b", true), member(3, "c", false)]);
        let grown = cluster(vec![unnamed, member(2, "b", true), member(3, "c", true), member(4, "d", true)]);
        let foreign = Answer::Member(ExistingCluster {
            birth: None,
            cluster_id: ClusterId(1),
            members: vec![member(3, "c", false)],
            is_restored: false,
        });
        let restored = |answer: &Answer| match answer.clone() {
            Answer::Member(cluster) => Answer::Current(ExistingCluster {
                is_restored: true,
                ..cluster
            }),
            other => other,
        };
        let current = |answer: &Answer| match answer.clone() {
            Answer::Member(cluster) => Answer::Current(cluster),
            other => other,
        };
        let (empty, silent) = (&Answer::Empty, &Answer::Silent);
        for (b, c, without_data, with_data) in [
            (empty, empty, "form true", "wait"),
            (empty, silent, "wait", "wait"),
            (&forming, empty, "form false", "wait"),
            (&forming, silent, "wait", "wait"),
            (&current(&formed), silent, "follow", "ask"),
            (&formed, silent, "ask", "ask"),
            (&formed, &running, "ask", "ask"),
            (empty, &running, "ask", "ask"),
            (&current(&awaiting), &running, "start", "start"),
            (&awaiting, &awaiting, "start", "start"),
            (&leaderless, &leaderless, "ask", "ask"),
            (&formed, &formed, "ask", "ask"),
            (&stale, &stale, "ask", "ask"),
            (&forming, &forming, "wait", "wait"),
            (&grown, &grown, "ask", "ask"),
            (&awaiting, silent, "ask", "ask"),
            (&with_learner, silent, "start", "start"),
            (&stale, silent, "ask", "ask"),
            (&awaiting, &running, "ask", "ask"),
            (&restored(&forming), empty, "wait", "wait"),
            (&restored(&formed), &formed, "ask", "ask"),
            (empty, &foreign, "wait", "wait"),
            (&running, &foreign, "wait", "wait"),
        ] {
            assert_eq!(step(Data::None, b, c), without_data, "{b:?} {c:?}");
            assert_eq!(step(Data::Unusable { since_last_repair: None }, b, c), with_data, "{b:?} {c:?}");
        }
        for (b, with_leftovers) in [(empty, "wait"), (&forming, "wait"), (&current(&awaiting), "start")] {
            assert_eq!(step(Data::Leftovers, b, empty), with_leftovers, "{b:?}");
        }
        for (b, if_counted) in [(&forming, "follow"), (&formed, "follow"), (&running, "ask")] {
            assert_eq!(step(Data::Counted, b, silent), if_counted, "{b:?}");
        }
        let since_last_repair = Some(Duration::from_secs(3600));
        assert_eq!(step(Data::Unusable { since_last_repair }, &running, &running), "wait");
    }
}

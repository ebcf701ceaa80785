//! What an empty member does if it does not wait for its peers: with `--strict-bootstrap=false`, a discovery token, or as
//! a shadow. As in etcd, `--initial-cluster-state` decides, and silence founds a cluster. The wording is etcd's.

use member::Member;

use crate::bootstrap::Config;
use crate::survey::{ExistingCluster, Response};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Start by the flags. The start checks them against this cluster, if one runs.
    Start(Option<ExistingCluster>),
    /// Survey again.
    Wait(String),
    Refuse(String),
}

/// `responses` are those of the other members of `--initial-cluster`. `is_slow` says that another has timed out, and
/// `is_late` that they have had the time to respond and to elect a leader.
pub(crate) fn next_step(config: &Config, responses: &[Response], is_slow: bool, is_late: bool) -> Step {
    let refuse = |reason| Step::Refuse(format!("cannot fetch cluster info from peer urls: {reason}"));
    let known = responses
        .iter()
        .filter_map(|it| Some((it.status.cluster.as_ref()?, it.status.is_current)));
    // A peer that is still starting, or has no quorum, knows less than the others.
    let best = known.max_by_key(|(cluster, is_current)| {
        (
            cluster.members.iter().any(Member::has_run),
            *is_current,
            !cluster.members.is_empty(),
        )
    });
    let Some((cluster, is_current)) = best else {
        return match config.join_existing {
            true if is_slow && !is_late => Step::Wait("the other members have not responded yet".to_owned()),
            true => refuse("could not retrieve cluster information from the given URLs"),
            false => Step::Start(None),
        };
    };
    let at_own_url = |member: &&Member| member.peer_urls.iter().any(|url| config.peer_urls.contains(url));
    let own = cluster.members.iter().find(at_own_url);
    // A lagging peer may have missed an initial member's whole run.
    let is_unheard = |member: &Member| member.is_started() && !member.has_run();
    let named = cluster.members.iter().find(|member| member.name == config.name);
    match own.or(named) {
        Some(own) if config.is_shadow && !own.is_learner && at_own_url(&own) => Step::Refuse(format!(
            "--shadow needs a learner, but the cluster lists this peer URL as the voter {id}. Run etcdctl member remove \
             {id}, and add it again with --learner. If the cluster has no quorum without it, start it without --shadow first",
            id = own.id()
        )),
        _ if !config.join_existing => Step::Start(Some(cluster.clone())),
        _ if cluster.members.is_empty() => refuse("failed to get raft cluster member(s) from the given URLs"),
        Some(own) if is_unheard(own) && !is_current && !is_late => {
            Step::Wait("no quorum has confirmed yet that this member has never run".to_owned())
        }
        Some(own) if is_unheard(own) && !is_current => refuse(
            "no quorum confirms that this member has never run. Start the other members first; or, if you are certain \
             that it has never run, start it with --initial-cluster-state=new. In a restored cluster, restore the same \
             snapshot for it instead",
        ),
        _ => Step::Start(Some(cluster.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::Status;

    /// Each peer is a letter for what it knows of this member, and `!` if it has a quorum: `r` has run, `i` is an initial
    /// member that has not, `v` and `l` were added as a voter and a learner, and `-` knows no member yet.
    fn step(flags: &str, peers: &str) -> String {
        let config = Config {
            join_existing: flags.contains("existing"),
            is_shadow: flags.contains("shadow"),
            ..Config::single("a", "data".into(), "http://a", "")
        };
        let respond = |peer: &str| {
            let own = Member {
                name: if peer.contains(['r', 'i']) { "a" } else { "" }.to_owned(),
                peer_urls: config.peer_urls.clone(),
                client_urls: Vec::from_iter(peer.contains('r').then(String::new)),
                is_learner: peer.contains('l'),
                id: 1,
            };
            let members = Vec::from_iter((peer != "-").then_some(own));
            let status = Status {
                cluster: Some(ExistingCluster {
                    members,
                    ..Default::default()
                }),
                is_current: peer.contains('!'),
                ..Status::default()
            };
            Response {
                url: String::new(),
                status,
            }
        };
        match next_step(
            &config,
            &Vec::from_iter(peers.split_whitespace().map(respond)),
            flags.contains("slow"),
            flags.contains("late"),
        ) {
            Step::Start(None) => "start alone".to_owned(),
            Step::Start(Some(cluster)) => format!("start, has run: {}", cluster.members.iter().any(Member::has_run)),
            Step::Wait(text) => format!("wait: {text}"),
            Step::Refuse(text) => format!("refuse: {text}"),
        }
    }

    #[test]
    fn the_flags_decide_and_the_best_informed_peer_checks_them() {
        for (flags, peers, expected) in [
            ("new", "", "start alone"),
            ("new", "- i r", "start, has run: true"),
            ("existing", "", "could not retrieve cluster information"),
            ("existing slow", "", "wait"),
            ("existing slow late", "", "could not retrieve cluster information"),
            ("existing", "-", "failed to get raft cluster member(s)"),
            ("existing", "- v", "start"),
            ("existing", "i", "wait"),
            ("existing late", "i", "no quorum confirms that this member has never run"),
            ("existing", "i! i", "start, has run: false"),
            ("existing shadow", "l", "start"),
            ("existing shadow", "v", "--shadow needs a learner"),
        ] {
            let found = step(flags, peers);
            assert!(found.contains(expected), "{flags} with {peers}: {found}");
        }
    }
}

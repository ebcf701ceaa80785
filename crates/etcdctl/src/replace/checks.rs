//! The checks that `member replace` makes before it changes anything.

use api::pb::etcdserverpb::{Member, StatusRequest};

use super::{Pair, Replacement, display_name};
use crate::exit::{ERROR, Exit};
use crate::metrics;

/// Member IDs are printed with up to 16 hexadecimal digits, and almost never with fewer than this.
const MIN_ID_DIGITS: usize = 12;

/// Whether an unknown member may have been removed already, which usually leaves an even number of voters. Otherwise
/// its name is more likely mistyped.
pub(crate) fn may_be_removed(members: &[Member]) -> bool {
    members.iter().filter(|member| !member.is_learner).count() % 2 == 0
}

/// Rejects arguments that are more likely a mistake than the resumption of an interrupted replacement.
pub(crate) fn check_arguments(
    members: &[Member],
    pair: &Pair<'_>,
    target: &str,
    urls: &[String],
    name: Option<&str>,
) -> Result<(), String> {
    let is_id = target.len() >= MIN_ID_DIGITS && u64::from_str_radix(target, 16).is_ok();
    // Once the old member is removed, its name cannot be looked up by its ID.
    let expected = name.or(pair.old.map(|old| &*old.name)).or((!is_id).then_some(target));
    let is_successor = |new: &Member| new.is_learner || expected.is_none_or(|expected| new.name == expected);
    let is_involved = |member: &Member| {
        pair.old.is_some_and(|old| old.id == member.id)
            || pair.new.is_some_and(|new| new.id == member.id && is_successor(new))
    };
    if let Some(other) = members.iter().find(|member| name == Some(&member.name) && !is_involved(member)) {
        return Err(format!("--name is already used by another member, {}", display_name(other)));
    }
    let has_url = |member: &&Member| member.peer_ur_ls.iter().any(|url| urls.contains(url));
    let holder = members.iter().filter(has_url).find(|member| !is_involved(member));
    match (pair.old, holder) {
        (Some(old), Some(holder)) => Err(format!(
            "--peer-urls belongs to {}, not to a new member; {} has {}. Nothing was changed",
            display_name(holder),
            display_name(old),
            old.peer_ur_ls.join(",")
        )),
        (None, holder) if holder.is_some() || (pair.new.is_none() && !may_be_removed(members)) => {
            let all: Vec<String> = members.iter().map(display_name).collect();
            Err(format!("there is no member {target}; there are {}", all.join(", ")))
        }
        (None, _) if expected.is_none() && pair.new.is_none_or(|new| new.name.is_empty()) => Err(format!(
            "{target} is no longer a member, so its name is unknown: set the new member's name with --name"
        )),
        _ => Ok(()),
    }
}

/// The remaining steps, for `--dry-run`.
pub(crate) fn plan(
    old: Option<&Member>,
    new: Option<&Member>,
    removes_first: bool,
    name: &str,
    urls: &[String],
) -> String {
    let remove = old.map(|old| format!("remove {}", display_name(old)));
    let (first, last) = if removes_first { (remove, None) } else { (None, remove) };
    let add = new.is_none().then(|| format!("add {name} as a learner at {}", urls.join(",")));
    let is_learner = new.is_none_or(|new| new.is_learner);
    let promote = is_learner.then(|| format!("wait until {name} is started and has caught up, then promote it"));
    let is_conditional = add.is_some() && last.is_some();
    let last = last.map(|remove| {
        if is_conditional {
            remove + " (done first if it is down)"
        } else {
            remove
        }
    });
    let steps = [first, add, promote, last].into_iter().flatten().zip(1..);
    match steps.map(|(step, number)| format!("\n  {number}. {step}")).collect::<String>() {
        steps if steps.is_empty() => "Dry run: nothing is left to do.".to_owned(),
        steps => format!("Dry run, nothing was changed. The command would:{steps}"),
    }
}

/// Whether a member's metrics show a connection to the member `id`; `None` if they are not etcd's metrics.
fn is_connected(metrics_text: &str, id: u64) -> Option<bool> {
    let label = format!("Remote=\"{id:x}\"");
    let mut peers = metrics_text
        .lines()
        .filter(|line| line.starts_with("etcd_network_active_peers{") && line.contains(&label));
    metrics_text
        .contains("etcd_server_has_leader")
        .then(|| peers.any(|line| !line.ends_with(" 0")))
}

impl Replacement {
    /// A client URL that this host cannot reach proves nothing, so the other members' metrics are checked too.
    pub(super) async fn is_running(&self, member: &Member) -> Result<bool, Exit> {
        let settings = &self.session.settings;
        let (mut is_disconnected, mut problem) = (false, String::new());
        for url in member.client_ur_ls.iter().chain(&settings.endpoints) {
            let Some(client) = self.client_for(url) else { continue };
            let Ok(status) = client.status(&StatusRequest {}).await else {
                continue;
            };
            if status.header.is_some_and(|header| header.member_id == member.id) {
                return Ok(true);
            }
            match tokio::time::timeout(settings.command_timeout, metrics::fetch(settings, url)).await {
                Ok(Ok(metrics_text)) => match is_connected(&metrics_text, member.id) {
                    Some(true) => return Ok(true),
                    Some(false) => is_disconnected = true,
                    None => problem = format!("{url} serves no metrics"),
                },
                Ok(Err(error)) => problem = format!("{url}/metrics: {error}"),
                Err(_) => problem = format!("{url}/metrics: timed out"),
            }
        }
        if is_disconnected || self.refuses_connections(member).await {
            return Ok(false);
        }
        Err(Exit::new(
            ERROR,
            format!(
                "cannot tell whether {} is running: it does not respond, and {problem}. If it is down, remove it \
                 (etcdctl member remove {:x}) and repeat this command",
                display_name(member),
                member.id
            ),
        ))
    }

    async fn refuses_connections(&self, member: &Member) -> bool {
        let settings = &self.session.settings;
        for url in &member.peer_ur_ls {
            let dial::Target::Tcp { host, port } = settings.endpoint(url).target else {
                return false;
            };
            let dialled = tokio::time::timeout(settings.command_timeout, dial::dial(&host, port)).await;
            if !matches!(dialled, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn metrics_show_connected_peers() {
        let metrics_text = "etcd_network_active_peers{Local=\"a\",Remote=\"b\"} 1\netcd_network_active_peers{Local=\"a\",\
                    Remote=\"c\"} 0\netcd_server_has_leader 1\n";
        assert_eq!(
            [0xb, 0xc, 0xd].map(|id| super::is_connected(metrics_text, id)),
            [Some(true), Some(false), Some(false)]
        );
        assert_eq!(super::is_connected("404 page not found", 0xb), None);
    }
}

//! `recover --in-place`: makes this host's member a cluster of its own, and invites the other hosts to it.

use std::path::PathBuf;

use api::ClusterId;
use backup::{History, Target};
use compat::zap::Level;
use lifecycle::{
    Assessment, Config, Invitation, Lineage, LineageFiles, Overview, Owner, Predecessor, Remedy, TicketFile,
};
use member::{Member, State};
use world::DynDisk;

use super::exchange::Record;
use super::point::{Comparison, describe};
use super::{Host, Point, Settings, Sources};
use crate::backup::Catalog;
use crate::log::Logger;
use crate::print::shell_word;
use crate::recover::{self, Built, InPlace, Recover, RecoverOptions, display_name, from_backup};
use crate::restore::{self, Restore, Until};
use crate::{Failure, files};

const REPEATED: &str = "This recovery is already complete. Nothing was checked again: the report below is from that time. If \
                        the old cluster may have run since, or other data has changed, undo the recovery, and repeat it.\n";

/// A backup that cannot be read may show any number of earlier recoveries. This passes a thousand.
const BUMP_WITHOUT_BACKUP: u64 = 1000 * lifecycle::REVISION_BUMP;

/// What the new cluster begins with.
#[derive(Clone, Debug)]
pub(crate) enum Data {
    /// This host's files, and those of `--compare`.
    Directories,
    Snapshot {
        path: PathBuf,
        skips_hash_check: bool,
    },
    Backup {
        url: String,
        until: Until,
        /// The point in the operator's words, because a duration means another time at each repetition.
        asked: String,
        /// The operator gives up what only this host has.
        discards_newer: bool,
    },
}

/// A data directory in the staging place.
struct Staged {
    report: String,
    /// The other members of the cluster that it replaces.
    others: Vec<Member>,
    /// `None` after a deliberate return to an earlier point.
    point: Option<Point>,
}

/// Returns the new cluster, and the report for the operator. Of `request`, the directory is ignored.
///
/// # Errors
/// As [`recover::recover`], or the member is running. Its files are then unchanged, or the next command continues.
pub(crate) fn recover(
    disk: &DynDisk,
    sources: &Sources,
    data: &Data,
    (request, options): (Recover, RecoverOptions),
    logger: Logger,
) -> Result<(ClusterId, String), Failure> {
    let mut settings = Settings::read(sources)?;
    let host = Host::open(disk, &mut settings)?;
    let (settings, config) = (host.settings, &host.settings.member);
    let (records, found) = (host.sets.records()?, host.assess());
    settings.check_unforced()?;
    settings.check_located()?;
    let warning = found
        .as_ref()
        .map_or(Ok(String::new()), |found| check_identity(config, &found.overview))?;
    let newest = match data {
        Data::Backup {
            url, until: Until::Newest, ..
        } => Some(Catalog::open(crate::backup::open(url, logger)?)?.select(Until::Newest)?.history),
        _ => None,
    };
    let asked = checksum(data, newest.as_ref(), &request);
    // If so, the WAL may have writes that the backup lacks.
    let is_own_backup = host.cluster().is_some_and(|id| newest.and_then(|it| it.cluster()) == Some(id.0));
    // A second recovery would void the command that the other hosts were given.
    let is_unstarted = found
        .as_ref()
        .is_ok_and(|found| found.is_intact() && found.overview.log.last.term <= 1);
    let is_same = |record: &&Record| Some(ClusterId(record.cluster)) == host.cluster() && record.request == asked;
    if is_unstarted && let Some(earlier) = records.iter().find(is_same) {
        return Ok((ClusterId(earlier.cluster), format!("{REPEATED}{}", earlier.report)));
    }
    let in_place = InPlace {
        name: config.name.clone(),
        peer_urls: config.peer_urls.clone(),
        output: config.recovery_dir(),
        words: sources.words(),
    };
    let request = Recover {
        data_dir: config.data_dir.clone(),
        ..request
    };
    let backs_up = !settings.server.backup_to.is_empty();
    let options = RecoverOptions {
        wal_dir: config.wal_dir.clone().filter(|dir| dir.exists()),
        backup: options.backup.or_else(|| backs_up.then(|| settings.server.backup_to.clone())),
        in_place: Some(in_place.clone()),
        ..options
    };
    let wants_all = matches!(data, Data::Directories | Data::Backup { discards_newer: false, .. });
    if wants_all {
        host.check_nothing_aside()?;
    }
    let mut staged = match data {
        Data::Directories => Staged::of(recover::from_directories(disk, &request, &options, logger)?),
        Data::Backup {
            url, until: Until::Newest, ..
        } if !request.compare.is_empty() || is_own_backup => {
            Staged::of(from_backup::recover(disk, &request, &options, url, logger)?)
        }
        _ => host.restore(data, &in_place, request.bump_revision, found.as_ref().ok(), logger)?,
    };
    if let (Data::Backup { discards_newer: false, .. }, Some(point)) = (data, staged.point)
        && let Some(text) = point.excess(&found)
        // The raised revision of a restore that has never run is no newer data.
        && !(is_unstarted && found.as_ref().is_ok_and(|found| found.overview.log.is_restored))
    {
        host.sets.settle()?;
        return Err(Failure::new(text).advise(format!(
            "The backup reaches revision {}. Here: {}.\nNothing was changed. To keep this data, give --from-backup the \
             URL of its own history (see etcdutl backup list), or recover without the backup:\n  \
             etcdutl recover --in-place{}\nTo give it up instead, repeat this command with --discard-newer",
            point.revision,
            describe(&found),
            sources.words()
        )));
    }
    staged.report += &warning;
    host.invite(staged, asked)
}

/// Stands for the data that a command asks for. `newest` is the history whose end that is.
fn checksum(data: &Data, newest: Option<&History>, request: &Recover) -> u32 {
    let end = newest.map(|history| (history.name, history.tip()));
    let source = match data {
        Data::Directories => String::new(),
        Data::Snapshot { path, .. } => {
            format!(
                "{data:?} {:?}",
                path.metadata().ok().map(|found| (found.len(), found.modified().ok()))
            )
        }
        Data::Backup {
            url,
            asked,
            discards_newer,
            ..
        } => format!("{url} {asked} {discards_newer} {end:?}"),
    };
    crc32c::crc32c(format!("{source} {:?} {}", request.compare, request.bump_revision).as_bytes())
}

/// The recovered member gets its name and addresses from the settings, so they must be complete. Returns any warning.
fn check_identity(config: &Config, found: &Overview) -> Result<String, Failure> {
    // A restore that has never run may not have been told whose it is.
    if found.log.is_restored && found.log.last.term <= 1 {
        return Ok(String::new());
    }
    let stored = found.member().and_then(|id| found.members.members.get(&id.0));
    let Some(stored) = stored.filter(|it| it.is_started() && it.peer_urls != config.peer_urls) else {
        return Ok(String::new());
    };
    let (old, new) = (stored.peer_urls.join(","), config.peer_urls.join(","));
    if stored.name == config.name || stored.peer_urls.iter().any(|url| config.peer_urls.contains(url)) {
        return Ok(format!(
            "Warning: this member's peer URLs were {old}, and are now {new}, as its settings say.\n"
        ));
    }
    let text = format!(
        "the settings describe {} at {new}, but the data is that of {} at {old}",
        config.name, stored.name
    );
    Err(Failure::new(text).advise(
        "Give all of the member's settings. If the data is a copy from another host, move it out of the data directory, \
         and name it with --compare",
    ))
}

fn other_voters(state: &State, own: &Member) -> Vec<Member> {
    let others = state.members.values().filter(|it| !it.is_learner && it.peer_urls != own.peer_urls);
    others.cloned().collect()
}

impl Staged {
    fn of(built: Built) -> Staged {
        Staged {
            others: other_voters(&built.state, &built.own),
            report: built.report,
            point: Some(built.point),
        }
    }
}

impl Host<'_> {
    /// `found` are this host's own files.
    fn restore(
        &self,
        data: &Data,
        in_place: &InPlace,
        bump_revision: u64,
        found: Option<&Assessment>,
        logger: Logger,
    ) -> Result<Staged, Failure> {
        let (snapshot, until, skip_hash_check) = match data.clone() {
            Data::Snapshot { path, skips_hash_check } => (path, Until::Newest, skips_hash_check),
            Data::Backup { url, until, .. } => (url.into(), until, false),
            Data::Directories => unreachable!("directories are recovered, not restored"),
        };
        let backed_up = self.highest_backed_up(data, logger);
        let bump_revision = match backed_up {
            Err(_) if bump_revision > 0 => bump_revision.max(BUMP_WITHOUT_BACKUP),
            _ => bump_revision,
        };
        let pairs: Vec<String> = in_place.peer_urls.iter().map(|url| format!("{}={url}", in_place.name)).collect();
        let request = Restore {
            snapshot,
            until,
            name: in_place.name.clone(),
            data_dir: Some(in_place.output.clone()),
            wal_dir: None,
            initial_cluster: pairs.join(","),
            initial_cluster_token: format!("recovered-{}", restore::random_cluster_id()?),
            initial_advertise_peer_urls: in_place.peer_urls.join(","),
            skip_hash_check,
            bump_revision,
            mark_compacted: bump_revision > 0,
        };
        let highest = self.highest_revision().max(backed_up.clone().unwrap_or(0));
        let source = restore::restore_above(self.disk, &request, highest, logger)?.source;
        // A cluster on other hosts is not this one's to replace, as in a rehearsal.
        let local = found.map(|found| (found.overview.log.identity.map(|(id, _)| id), &found.overview.members));
        let of_source = (source.cluster(), &source.members);
        // After a move to other addresses, only the settings name the hosts that may still run a cluster.
        let (listed_id, listed) = self.listed();
        let replaced: Vec<_> = local
            .into_iter()
            .chain([of_source, (Some(listed_id), &listed)])
            .filter_map(|(cluster, state)| {
                Some((cluster, state, state.members.values().find(|it| in_place.is_at(it))?))
            })
            .collect();
        let mut predecessors = replaced.iter().map(|(id, state, own)| Predecessor::new(*id, None, own.id(), state));
        if let Some(latest) = predecessors.next() {
            self.record_lineage(latest, predecessors.collect())?;
        }
        // The raised revision of a restore that has never run is no newer data.
        let has_run = found.filter(|found| found.overview.log.last.term > 1);
        let is_behind = has_run.is_some_and(|found| source.point.compare(found) == Comparison::Newer);
        let is_deliberate = (is_behind && matches!(data, Data::Snapshot { .. })) || until != Until::Newest;
        let revision = source.point.revision;
        // This host may have lost its data, and founded a cluster alone.
        let mut voters = replaced.iter().map(|(_, state, own)| other_voters(state, own));
        let mut report = format!("Possible data loss: every write after revision {revision} of the old cluster.\n");
        if let Err(problem) = backed_up {
            report += &format!(
                "The backup could not be read: {problem}. It may hold later writes. If an earlier restore could not \
                 read it either, revisions can repeat, so restart all clients.\n"
            );
        }
        Ok(Staged {
            report,
            others: voters.find(|voters| !voters.is_empty()).unwrap_or_default(),
            point: (!is_deliberate).then_some(source.point),
        })
    }

    /// The backup may be all that shows the revisions of an earlier recovery.
    fn highest_backed_up(&self, data: &Data, logger: Logger) -> Result<i64, String> {
        let url = &self.settings.server.backup_to;
        // A restore passes the revisions of its own source.
        let is_source = matches!(data, Data::Backup { url: source, .. } if source == url);
        if url.is_empty() || is_source {
            return Ok(0);
        }
        logger(Level::Info, "listing the member's backup, to pass its revisions", &[]);
        let histories = History::list_all(&Target::open(url)?.read_only()).map_err(|error| error.to_string())?;
        Ok(History::highest_revision_of(&histories))
    }

    fn staged_owner(&self) -> Result<Owner, Failure> {
        let wal_dir = self.settings.member.recovery_dir().join("member/wal");
        Owner::of_wal(self.disk, &wal_dir).ok_or_else(|| Failure::new(format!("cannot read {}", wal_dir.display())))
    }

    fn record_lineage(&self, latest: Predecessor, further: Vec<Predecessor>) -> Result<(), Failure> {
        let (owner, config) = (self.staged_owner()?, &self.settings.member);
        let earlier = LineageFiles::new(self.disk, &config.member_dir()).lineage().ok().flatten();
        let mut lineage = Lineage::new(owner.cluster, owner.member, latest, earlier.as_slice());
        lineage.predecessors.extend(further);
        let dir = config.recovery_dir().join("member");
        let recorded = LineageFiles::new(self.disk, &dir).record_recovered(&lineage);
        recorded.map_err(files::write_failure(&dir))
    }

    /// The cluster that `--initial-cluster` founds.
    fn listed(&self) -> (ClusterId, State) {
        let (server, own) = (&self.settings.server, &self.settings.member);
        let listed = compat::initial_cluster::InitialCluster::parse(&server.initial_cluster).unwrap_or_default();
        let others = listed.members().iter().filter(|(name, _)| **name != own.name);
        let others =
            others.map(|(name, urls)| (name.clone(), urls.iter().map(ToString::to_string).collect::<Vec<_>>()));
        let mut state = State::default();
        for (name, peer_urls) in others.chain([(own.name.clone(), own.peer_urls.clone())]) {
            let id = member::derive_member_id(&peer_urls, &server.initial_cluster_token, None).0;
            let member = Member {
                id,
                name,
                peer_urls,
                ..Member::default()
            };
            state.members.insert(id, member);
        }
        let ids: Vec<_> = state.members.values().map(Member::id).collect();
        (member::derive_cluster_id(&ids), state)
    }

    /// The hosts that an earlier recovery has invited, and that are not among `listed`. Their data is still that of the
    /// cluster before it.
    fn still_invited(&self, listed: &[Member]) -> Vec<Member> {
        let config = &self.settings.member;
        let mut urls = config
            .ticket_file(self.disk)
            .invitation()
            .ok()
            .flatten()
            .unwrap_or_default()
            .peer_urls;
        urls.retain(|url| !config.peer_urls.contains(url) && !listed.iter().any(|it| it.peer_urls.contains(url)));
        let member = |url: String| Member {
            name: url.clone(),
            peer_urls: vec![url],
            ..Member::default()
        };
        urls.into_iter().map(member).collect()
    }

    fn invite(&self, mut staged: Staged, request: u32) -> Result<(ClusterId, String), Failure> {
        let (config, cluster) = (&self.settings.member, self.staged_owner()?.cluster);
        staged.others.extend(self.still_invited(&staged.others));
        let others = staged.others.iter().flat_map(|member| &member.peer_urls);
        let others = others.filter(|url| !config.peer_urls.contains(url));
        let peer_urls: Vec<String> = config.peer_urls.iter().chain(others).cloned().collect();
        let dir = config.recovery_dir().join("member");
        let invited = TicketFile::new(self.disk, &dir).write(&Invitation::new(cluster, peer_urls.clone()));
        invited.map_err(files::write_failure(&dir))?;
        let revision = backend::revision_of(self.disk, &dir.join("snap/db")).unwrap_or(0);
        staged.point = staged.point.map(|point| Point {
            first_revision: revision,
            ..point
        });
        let rejoin = self.rejoin_advice(&staged, cluster, &peer_urls);
        let record = Record {
            cluster: cluster.0,
            peer_urls,
            revision,
            request,
            ..Record::default()
        };
        let report = self.install(record, |kept| {
            format!(
                "{}\nRecovered {} in {}, as cluster {cluster} at revision {revision}. {kept}\n{}\n{rejoin}To undo the \
                 recovery, stop all members, and run `{}{}` on each host{}.\n",
                staged.report,
                config.name,
                config.data_dir.display(),
                self.start_advice(),
                Remedy::Undo(cluster),
                self.settings.sources.file_words(),
                if self.settings.sources.flags.is_empty() {
                    ""
                } else {
                    ", followed by -- and that member's flags"
                }
            )
        })?;
        Ok((cluster, report))
    }

    fn rejoin_advice(&self, staged: &Staged, cluster: ClusterId, peer_urls: &[String]) -> String {
        if staged.others.is_empty() {
            return String::new();
        }
        let mut names: Vec<String> = staged.others.iter().map(display_name).collect();
        names.sort_unstable();
        let sources = &self.settings.sources;
        let command = format!(
            "etcdutl rejoin --cluster-id={cluster} --peer-urls={} {}{}",
            shell_word(peer_urls.join(",")),
            staged
                .point
                .map_or("--discard-newer".to_owned(), |point| format!("--recovered-to={point}")),
            sources.file_words()
        );
        let (how, command) = match sources {
            _ if sources.is_package() => (
                "run this as root",
                format!("systemctl stop etcd && {command} && systemctl start etcd"),
            ),
            Sources { flags, .. } if flags.is_empty() => {
                ("stop the member, run this with that host's own --env-file, and start it", command)
            }
            _ => (
                "stop the member, run this followed by -- and that member's flags, and start it",
                command,
            ),
        };
        format!(
            "Then, on each other host ({}), {how}. It joins as a learner, and becomes a voter:\n  {command}\n\
             Until then, keep those members down: together they could serve stale data.\n",
            names.join(", ")
        )
    }
}

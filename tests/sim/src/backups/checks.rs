//! Invariants 1 to 4 of `docs/internals/backup-format.md#invariants`, checked at each write to the store and by real
//! restores.

use std::collections::BTreeMap;
use std::path::Path;

use api::pb::etcdserverpb::Metadata;
use backup::{History, HistoryName, Item, MARK_RESOLUTION, Request, State, TargetRequest};
use etcdutl::{Reached, Restore, Until, restore_backup, verify_target};
use lifecycle::OfflineApplier;
use prost::Message;
use world::sim::SimDisk;

use super::model::Model;
use super::world::{Fault, World};
use super::{Bug, KEEP, Millis, TIMING};

const BUMP: u64 = 1_000_000;
const DATABASE: &str = "/data/member/snap/db";

/// The simulator's own record of what was written to the store and restored from it.
#[derive(Default)]
pub(crate) struct Ledger {
    /// For each history, the clusters that wrote entries to it, with their last index.
    writers: BTreeMap<HistoryName, BTreeMap<usize, u64>>,
    /// Every segment and snapshot ever written: its history, index range, cluster and time.
    objects: BTreeMap<String, (HistoryName, (u64, u64), usize, Millis)>,
    /// The history, index and first revision that each restored cluster ID stands for.
    restored: BTreeMap<u64, (HistoryName, u64, i64)>,
    /// When the store last lost objects.
    pub last_loss: Option<Millis>,
}

struct Restored {
    disk: SimDisk,
    reached: Reached,
    start_revision: i64,
}

fn require(holds: bool, invariant: u8, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds {
        Ok(())
    } else {
        Err(format!("invariant {invariant}: {}", violation()))
    }
}

/// The index range of a segment or snapshot.
fn range(history: HistoryName, file: &str) -> Option<(u64, u64)> {
    let name = file.to_owned();
    let parsed = History::of(history, &[Item { name, size: 1 }]);
    let of_segment = parsed.segments.first().map(|segment| (segment.first, segment.last));
    of_segment.or(parsed.snapshots.first().map(|snapshot| (snapshot.index, snapshot.index)))
}

impl World {
    fn writers(&self, history: HistoryName) -> Vec<(usize, u64)> {
        self.ledger
            .writers
            .get(&history)
            .into_iter()
            .flatten()
            .map(|(cluster, index)| (*cluster, *index))
            .collect()
    }

    /// Whether a cluster and its copy both extended `history`, each before it saw the other. A restore may refuse such
    /// a history.
    fn is_forked(&self, history: HistoryName) -> bool {
        self.writers(history).len() > 1
    }

    /// Whether `cluster`, or one of its ancestors, has `writer`'s Raft log up to `index`.
    fn descends_from(&self, cluster: usize, (writer, index): (usize, u64)) -> bool {
        let entry = |cluster: usize| self.models[cluster].get(index).map(|committed| &committed.entry);
        let shares_log = self.models[cluster].family == self.models[writer].family && entry(cluster) == entry(writer);
        shares_log
            || self.models[cluster]
                .ancestors
                .iter()
                .any(|ancestor| self.descends_from(*ancestor, (writer, index)))
    }

    fn has_ancestor(&self, cluster: usize, wanted: usize) -> bool {
        let is_wanted = |ancestor: &usize| self.models[*ancestor].family == self.models[wanted].family;
        let mut ancestors = self.models[cluster].ancestors.iter();
        ancestors.any(|ancestor| is_wanted(ancestor) || self.has_ancestor(*ancestor, wanted))
    }

    pub(super) fn check_request(&mut self, member: usize, request: &Request) -> Result<(), String> {
        let cluster = self.hosts[member].cluster;
        let (history, file, bytes) = match request {
            Request::Target(TargetRequest::Put { history, file, bytes }) => (*history, file, Some(bytes)),
            Request::UploadPinned { history, file } => (*history, file, None),
            Request::Target(TargetRequest::Delete { history, files }) => {
                return files.iter().try_for_each(|file| self.check_delete(member, *history, file));
            }
            _ => return Ok(()),
        };
        let path = format!("{history}/{file}");
        self.trace(|| format!("m{member}: PUT {path}"));
        let is_own = |(writer, _): &(usize, u64)| self.models[*writer].family == self.models[cluster].family;
        require(self.writers(history).iter().all(is_own), 1, || {
            format!("{path} extends an unrelated history")
        })?;
        let is_same = self.bucket.objects().get(&path).zip(bytes).is_none_or(|(old, new)| old == new);
        require(is_same, 2, || format!("{path} is overwritten"))?;
        if let Some(range) = range(history, file) {
            let last = self.ledger.writers.entry(history).or_default().entry(cluster).or_default();
            *last = range.1.max(*last);
            self.ledger.objects.entry(path).or_insert((history, range, cluster, self.now));
        }
        Ok(())
    }

    fn check_delete(&mut self, member: usize, history: HistoryName, file: &str) -> Result<(), String> {
        let (cluster, path) = (self.hosts[member].cluster, format!("{history}/{file}"));
        self.trace(|| format!("m{member}: DELETE {path}"));
        let Some(&(_, (first, last), writer, _)) = self.ledger.objects.get(&path).filter(|_| !self.is_forked(history))
        else {
            return Ok(());
        };
        require(self.descends_from(cluster, (writer, last)), 1, || {
            format!("{path} of an unrelated history is deleted")
        })?;
        let acknowledged = self.models[writer].get(last).map_or(0, |committed| committed.acknowledged);
        // Members can disagree about the history clock until they see each other's objects.
        if self.now + TIMING.audit_valid.as_millis() as u64 >= acknowledged + KEEP.as_millis() as u64 {
            self.count("objects expired");
            return Ok(());
        }
        let replacements = self.ledger.objects.iter().filter(|(other, (of, range, ..))| {
            *of == history && **other != path && other.contains("/log-") && range.0 <= first && last <= range.1
        });
        let merged_at = replacements.map(|(_, (.., time))| *time).min().filter(|_| file.starts_with("log-"));
        let clock_stepped = self.models[cluster].offsets.len() > 1;
        let is_past_grace = merged_at.is_some_and(|time| self.now >= time + TIMING.grace.as_millis() as u64);
        require(is_past_grace, if clock_stepped { 4 } else { 2 }, || {
            format!("{path} is deleted too early")
        })?;
        self.count("merged segments deleted");
        Ok(())
    }

    fn restore(&mut self, history: Option<HistoryName>, until: Until, bump: u64) -> Result<Restored, String> {
        let request = Restore {
            snapshot: self.target.to_string().into(),
            until,
            name: "m".to_owned(),
            data_dir: Some("/data".into()),
            wal_dir: None,
            initial_cluster: "m=http://10.0.0.1:2380".to_owned(),
            initial_cluster_token: "restored".to_owned(),
            initial_advertise_peer_urls: "http://10.0.0.1:2380".to_owned(),
            skip_hash_check: false,
            bump_revision: bump,
            mark_compacted: bump > 0,
        };
        let (disk, target) = (SimDisk::new(), self.target.with_history(history));
        let result = restore_backup(&disk.dyn_disk(), &request, &target, None, etcdutl::log_nowhere);
        self.trace(|| format!("restore of {until} of {history:?}: {result:?}"));
        self.count(if result.is_ok() { "restores" } else { "restores refused" });
        let (ready, reached) = result.map_err(|failure| failure.text)?;
        let start_revision = ready.revision;
        Ok(Restored {
            disk,
            reached,
            start_revision,
        })
    }

    /// Finds the cluster that had the restored state at the index that the restore reported.
    fn identify(&self, restored: &Restored) -> Result<usize, String> {
        let Reached {
            history, index, revision, ..
        } = restored.reached;
        let database =
            OfflineApplier::open(&restored.disk.dyn_disk(), Path::new(DATABASE)).map_err(|error| error.to_string())?;
        let hash = database.store().hash_kv(0).map_err(|error| error.to_string())?.hash;
        let had_state = |model: &Model| {
            index <= model.head() && model.position(index).revision == revision && model.hash(revision) == hash
        };
        let found = self
            .writers(history)
            .into_iter()
            .map(|(cluster, _)| cluster)
            .find(|cluster| had_state(&self.models[*cluster]));
        found.ok_or_else(|| format!("invariant 4: no cluster had the state restored as {:?}", restored.reached))
    }

    pub(super) fn spot_check(&mut self) -> Result<(), String> {
        let member = self.rng.below(self.hosts.len() as u64) as usize;
        match self.rng.below(4) {
            0 => self.check_unnamed_restore().map(drop),
            1 => self.check_time(member),
            _ => self.check_claim(member),
        }
    }

    /// Invariant 3: the position that a member reports as restorable restores to the right hash.
    fn check_claim(&mut self, member: usize) -> Result<(), String> {
        let (cluster, Some(process)) = (self.hosts[member].cluster, &self.hosts[member].process) else {
            return Ok(());
        };
        let (status, started) = (process.uploader.status(), process.started);
        let Some((history, (position, until))) = status.history.zip(status.restorable.zip(status.complete_until))
        else {
            return Ok(());
        };
        let real = |time: std::time::Duration| started + time.as_millis() as u64;
        let needed = self.models[cluster].index_before(real(until));
        require(needed <= position.index, 3, || {
            format!("m{member} claims a restorable time that requires index {needed}, but reports {status:?}")
        })?;
        // The member notices a lost object only at its next audit, and retention may have deleted an old position.
        let audited_since_loss = self.ledger.last_loss < status.audited.map(real);
        if !audited_since_loss
            || status.behind_seconds(process.uptime(self.now)) > TIMING.audit.as_secs()
            || self.is_forked(history)
        {
            return Ok(());
        }
        let restored = self.restore(Some(history), Until::Index(position.index), 0);
        let restored = restored.map_err(|error| format!("invariant 3: m{member} reports {status:?}, but: {error}"))?;
        let is_own = self.descends_from(cluster, (self.identify(&restored)?, position.index));
        require(is_own, 3, || format!("m{member} reports another cluster's backup: {status:?}"))?;
        require(position.revision <= restored.reached.revision, 3, || {
            format!("m{member} reports {status:?}, but a restore reaches {:?}", restored.reached)
        })?;
        self.count("restorable positions checked");
        Ok(())
    }

    /// Invariant 1: a restore that names no history never chooses between unrelated ones. Returns the restore's error,
    /// if it refused.
    fn check_unnamed_restore(&mut self) -> Result<Option<String>, String> {
        let histories = History::list_all(&self.target).map_err(|error| error.to_string())?;
        let newest = histories
            .last()
            .map(|newest| newest.name)
            .filter(|_| self.bug == Some(Bug::NewestHistoryWins));
        let restored = match self.restore(newest, Until::Newest, 0) {
            Ok(restored) => restored,
            Err(refusal) => return Ok(Some(refusal)),
        };
        let chosen = self.identify(&restored)?;
        for other in histories.iter().filter(|other| !other.is_empty() && !self.is_forked(other.name)) {
            let is_related = self
                .writers(other.name)
                .iter()
                .all(|(writer, _)| self.descends_from(chosen, (*writer, other.tip())));
            let is_exempt = self.is_forked(restored.reached.history);
            require(is_related || is_exempt, 1, || {
                format!("{:?} is chosen over {}", restored.reached, other.name)
            })?;
        }
        Ok(None)
    }

    /// Invariant 4: a restore to a time either yields the state at that time or fails.
    fn check_time(&mut self, at: usize) -> Result<(), String> {
        let Some(history) = self.hosts[at]
            .process
            .as_ref()
            .and_then(|process| process.uploader.status().history)
        else {
            return Ok(());
        };
        let wall = self.models[self.hosts[at].cluster].wall(self.now.saturating_sub(self.rng.below(20_000)));
        let Ok(restored) = self.restore(Some(history), Until::Time(wall), 0) else {
            return Ok(());
        };
        let (model, revision) = (&self.models[self.identify(&restored)?], restored.reached.revision);
        let at = |time: Millis| model.position(model.index_before(time)).revision;
        // The uploader notices a clock step only at its next observation, up to 200 ms later.
        let times = [0, 200]
            .into_iter()
            .flat_map(|early| model.times_of(wall - early).map(move |time| time + early));
        let is_right =
            { times }.any(|time| (at(time.saturating_sub(MARK_RESOLUTION))..=at(time + 1)).contains(&revision));
        require(is_right || self.is_forked(history), 4, || {
            format!("a restore to time {wall} reaches {:?}", restored.reached)
        })?;
        self.count("point-in-time restores checked");
        Ok(())
    }

    /// Restores a point in `cluster`'s history as a new cluster. Returns `None` if it has no backup or the restore
    /// fails.
    pub(super) fn restore_cluster(&mut self, cluster: usize) -> Result<Option<(Model, State)>, String> {
        let own = self.ledger.writers.iter().rfind(|(_, writers)| writers.contains_key(&cluster));
        let Some(history) = own.map(|(history, _)| *history) else {
            return Ok(None);
        };
        let model = &self.models[cluster];
        let revision = model.position(model.head().saturating_sub(self.rng.below(30))).revision;
        let until = self.rng.pick(&[Until::Newest, Until::Revision(revision)]);
        let Ok(mut restored) = self.restore(Some(history), until, BUMP) else {
            return Ok(None);
        };
        let reached = restored.reached;
        if self.bug == Some(Bug::IgnoresRecordedRevisions) {
            restored.start_revision = reached.revision + BUMP as i64;
        }
        require(until == Until::Newest || reached.revision == revision, 4, || {
            format!("a restore to {until} reaches {reached:?}")
        })?;
        let stored: Vec<_> = self
            .bucket
            .objects()
            .keys()
            .filter_map(|path| self.ledger.objects.get(path))
            .collect();
        let recorded = stored
            .iter()
            .map(|(_, range, writer, _)| self.models[*writer].position(range.1).revision)
            .max();
        let start = restored.start_revision;
        require(Some(start) > recorded, 4, || {
            format!("a restore starts at {start}, but {recorded:?} is recorded")
        })?;

        let (disk, failed) = (restored.disk.dyn_disk(), |error: &dyn std::fmt::Display| error.to_string());
        let wal = wal::read(&disk, Path::new("/data/member/wal"), &Default::default()).map_err(|e| failed(&e))?;
        let id = Metadata::decode(wal.metadata.unwrap_or_default())
            .map_err(|e| failed(&e))?
            .cluster_id
            .unwrap_or(0);
        let restore_point = (history, reached.index, start);
        let earlier = *self.ledger.restored.entry(id).or_insert(restore_point);
        require(earlier == restore_point, 4, || {
            format!("{earlier:?} and {restore_point:?} have the same cluster ID")
        })?;
        let image = restored.disk.read_file(Path::new(DATABASE)).map_err(|e| failed(&e))?;
        let mut model = Model::new(id, self.models.len(), Some(&image));
        model.ancestors = self.writers(history).into_iter().map(|(cluster, _)| cluster).collect();
        // The new cluster also supersedes earlier clusters that were restored from the same ancestor.
        let is_sibling = |other: &usize| model.ancestors.iter().any(|parent| self.has_ancestor(*other, *parent));
        let siblings: Vec<usize> = (0..self.models.len()).filter(is_sibling).collect();
        model.ancestors.extend(siblings);
        Ok(Some((
            model,
            State::load(&disk, Path::new("/data/member")).map_err(|e| failed(&e))?,
        )))
    }

    pub(super) fn final_check(&mut self) -> Result<(), String> {
        (0..self.hosts.len()).try_for_each(|member| self.check_claim(member))?;
        let refusal = self.check_unnamed_restore()?;
        let lineage_faults = [Fault::LostObject, Fault::WipedBucket, Fault::PurgedWal, Fault::WipedMember];
        if self.models.len() == 1 && !self.faults.iter().any(|(fault, _)| lineage_faults.contains(fault)) {
            require(refusal.is_none(), 1, || {
                format!("one cluster's only lineage is refused: {refusal:?}")
            })?;
            verify_target(self.target.clone()).map_err(|failure| format!("invariant 2: {failure}"))?;
            self.count("backups verified");
        }
        Ok(())
    }
}

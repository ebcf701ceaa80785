//! Whether the members hold the same data, and which hash shows that without harming them.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, Member};
use crate::metrics::{COMPACT_REVISION, LAST_COMPACTION};
use crate::{Evidence, Hash};

/// The most data that a member hashes if the hash of a compaction can be used instead. etcd applies no write while it
/// hashes, so it never hashes more.
const MAX_SCAN_BYTES: f64 = (64 << 20) as f64;
/// The maximum age of a compaction's hash, which omits later writes: if the members could hash instead, and if not.
const STORED_HASH_SECONDS: (f64, f64) = (900.0, 7200.0);

/// The hashes to ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashPlan {
    /// IDs.
    pub members: Vec<String>,
    /// 0 for the current one.
    pub revision: i64,
    /// The most that one of them reads for it; 0 if they have stored the hash.
    pub scanned_bytes: u64,
}

/// `None` if there are no two members to compare.
///
/// # Errors
/// Why a hash would be too expensive.
pub fn plan_hashes(evidence: &Evidence) -> Result<Option<HashPlan>, &'static str> {
    let cluster = Cluster::new(evidence);
    let members: Vec<&Member<'_>> = cluster.responding().filter(|member| member.revision().is_some()).collect();
    if members.len() < 2 {
        return Ok(None);
    }
    let Some(revision) = members.iter().filter_map(|member| member.revision()).min() else {
        return Ok(None);
    };
    let in_use = |member: &&Member<'_>| member.sizes()[1].unwrap_or(f64::INFINITY);
    let largest = members.iter().map(in_use).fold(0.0, f64::max);
    let can_scan = members.iter().all(|member| member.is_quorate() || in_use(member) <= MAX_SCAN_BYTES);
    let max_age = if can_scan { STORED_HASH_SECONDS.0 } else { STORED_HASH_SECONDS.1 };
    let stored = |member: &Member<'_>| {
        let is_recent = member.last(LAST_COMPACTION).is_some_and(|at| cluster.age(at) < max_age);
        if is_recent { last_compaction(member) } else { None }
    };
    let is_idle = members
        .iter()
        .flat_map(|member| &member.probes)
        .flat_map(|probe| &probe.reads)
        .all(|read| read.revision == revision);
    let (revision, scanned_bytes) =
        match stored(members[0]).filter(|at| members.iter().all(|it| stored(it) == Some(*at))) {
            Some(compacted) if largest > MAX_SCAN_BYTES => (compacted, 0),
            // The current revision may be compacted, which members treat differently unless they are asked for 0.
            _ if can_scan => (if is_idle { 0 } else { revision }, largest as u64),
            _ => {
                return Err("etcd would stop applying writes to compute it, and stores one only at a compaction");
            }
        };
    Ok(Some(HashPlan {
        members: members.iter().map(|member| member.id.clone()).collect(),
        revision,
        scanned_bytes,
    }))
}

/// The revision of a compaction that has ended since the member started, so that it has stored the hash.
fn last_compaction(member: &Member<'_>) -> Option<i64> {
    let progress = [
        COMPACT_REVISION,
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count",
    ];
    let is_idle = progress.iter().all(|name| member.change(name) == Some(0.0));
    // etcd stores no hash for a compaction that it has resumed after a restart.
    let count = member.last("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count")?;
    (is_idle && count >= 2.0).then_some(member.last(COMPACT_REVISION)? as i64)
}

impl Member<'_> {
    /// The revision of its last linearizable read.
    fn revision(&self) -> Option<i64> {
        Some(self.read?.revision).filter(|revision| *revision > 0)
    }
}

/// Members by what they returned.
pub(crate) type Groups<'c, 'e> = BTreeMap<String, Vec<&'c Member<'e>>>;

impl<'e> Cluster<'e> {
    /// The members by revision, if one returned a revision older than another had returned before.
    pub(crate) fn unequal_revisions(&self) -> Option<Groups<'_, 'e>> {
        let probes = self
            .responding()
            .flat_map(|member| &member.probes)
            .filter(|probe| !probe.is_intermediary());
        let earlier = probes
            .filter(|probe| probe.reads.len() > 1)
            .map(|probe| probe.reads[0].revision)
            .max()?;
        let mut groups = Groups::new();
        for (member, revision) in self.members.iter().filter_map(|member| Some((member, member.revision()?))) {
            let text = if revision < earlier {
                format!("revision {revision}")
            } else {
                format!("revision {earlier} or later")
            };
            groups.entry(text).or_default().push(member);
        }
        (groups.len() > 1).then_some(groups)
    }

    /// The members by hash, if two differ for the same range of revisions.
    pub(crate) fn unequal_hashes(&self) -> Option<Groups<'_, 'e>> {
        self.evidence.hashes.iter().find_map(|first| {
            let mut groups = Groups::new();
            for hash in self.comparable_to(first) {
                let text = format!("the hash {} at revision {}", hash.hash, hash.revision);
                groups.entry(text).or_default().push(self.member(&hash.member)?);
            }
            (groups.len() > 1).then_some(groups)
        })
    }

    /// Whether its hash could be compared with those of most other members that serve reads. A lone voter needs none.
    pub(crate) fn is_compared(&self, member: &Member<'_>) -> bool {
        let serving = self.responding().filter(|member| member.serves_reads()).count();
        let own = self.evidence.hashes.iter().find(|hash| hash.member == member.id);
        self.voters().count() == 1 || own.is_some_and(|own| self.comparable_to(own).count() > (serving / 2).max(1))
    }

    fn comparable_to(&self, own: &Hash) -> impl Iterator<Item = &'e Hash> + use<'e> {
        let range = (own.compact_revision, own.revision);
        self.evidence
            .hashes
            .iter()
            .filter(move |hash| (hash.compact_revision, hash.revision) == range)
    }
}

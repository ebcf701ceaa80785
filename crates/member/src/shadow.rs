//! The shadow: a learner that backs up a cluster of etcd members, and compares its data with theirs.
//!
//! A fault in a shadow must end only the trial. While [`Cluster::is_shadow`] holds, these invariants apply:
//!
//! 1. It proposes nothing but its own name. It raises no alarm, and never asks for promotion.
//! 2. No voter acts on its word. It serves no hash and no member list, and tells no member that it was removed.
//! 3. No client finds it, because it publishes no client URL.
//! 4. It asks only for hashes that a voter has stored or compacted, unless that voter lags by seconds. etcd would scan
//!    its database for any other, and apply no write meanwhile.
//! 5. It stops responding when it cannot store a snapshot, which the leader would otherwise send again and again.
//!    If its process freezes in a transfer, during which the leader's database grows, the kernel kills it.
//!
//! [`Cluster::is_shadow`]: crate::cluster::Cluster::is_shadow

use std::collections::BTreeMap;

use mvcc::HashKv;

use crate::maintenance::corruption::HashResponses;

/// The result of comparing one compaction's hash with the voters'.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShadowVerdict {
    /// A quorum of the voters responded, and all have this member's hash.
    Agreed,
    /// A quorum of the voters agrees on another hash.
    Differed,
    /// The voters differ from each other.
    Disputed,
}

impl ShadowVerdict {
    pub const ALL: [ShadowVerdict; 3] = [ShadowVerdict::Agreed, ShadowVerdict::Differed, ShadowVerdict::Disputed];

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            ShadowVerdict::Agreed => "agreed",
            ShadowVerdict::Differed => "differed",
            ShadowVerdict::Disputed => "disputed",
        }
    }
}

/// Chooses the hashes to compare, and judges the responses.
#[derive(Debug, Default)]
pub struct Comparisons {
    /// The compact revision at the previous poll.
    polled: i64,
    /// The compact revision for which hashes were last due.
    handled: i64,
    /// The newest compaction with a verdict.
    settled: i64,
}

impl Comparisons {
    /// The hashes to ask the voters about, oldest first. Poll it every few seconds.
    ///
    /// etcd computes a hash that it has not stored, unless the revision is compacted. So a compaction's hash is due
    /// only after the next compaction, and one poll later, by when the voters have applied that too. A hash without a
    /// verdict is due again after each further compaction.
    pub fn due(&mut self, compact_revision: i64, newest_first: Vec<HashKv>) -> Vec<HashKv> {
        let compacted = std::mem::replace(&mut self.polled, compact_revision);
        if compacted <= self.handled {
            return Vec::new();
        }
        self.handled = compacted;
        let is_due = |hash: &HashKv| self.settled < hash.revision && hash.revision < compacted;
        newest_first.into_iter().rev().filter(is_due).collect()
    }

    /// `None` unless a quorum of `voters` returned a hash of the same revisions.
    pub fn judge(&mut self, own: HashKv, voters: &HashResponses) -> Option<ShadowVerdict> {
        let mut votes = BTreeMap::<u32, usize>::new();
        for peer in voters.iter().filter_map(|(_, hash)| *hash) {
            if peer.compact_revision == own.compact_revision {
                *votes.entry(peer.hash).or_default() += 1;
            }
        }
        let quorum = voters.len() / 2 + 1;
        if votes.values().sum::<usize>() < quorum {
            return None;
        }
        self.settled = own.revision;
        Some(if votes.iter().any(|(hash, count)| *hash != own.hash && *count >= quorum) {
            ShadowVerdict::Differed
        } else if votes.len() > 1 {
            ShadowVerdict::Disputed
        } else {
            ShadowVerdict::Agreed
        })
    }
}

#[cfg(test)]
mod tests {
    use api::MemberId;

    use super::*;
    use crate::maintenance::corruption::PeerHash;

    const OWN: u32 = 7;

    fn compaction(revision: i64) -> HashKv {
        HashKv {
            hash: OWN,
            revision,
            compact_revision: revision - 10,
        }
    }

    /// Responses about the compaction at revision 20.
    fn responses(hashes: &[Option<u32>]) -> HashResponses {
        let peer = |hash| PeerHash {
            hash,
            compact_revision: 10,
            revision: 35,
        };
        (1..).map(MemberId).zip(hashes.iter().map(|hash| hash.map(peer))).collect()
    }

    #[test]
    fn a_hash_is_due_only_once_the_voters_have_compacted_past_it() {
        let mut comparisons = Comparisons::default();
        let poll = |comparisons: &mut Comparisons, revisions: &[i64]| -> Vec<i64> {
            let due = comparisons.due(revisions[0], revisions.iter().copied().map(compaction).collect());
            due.iter().map(|hash| hash.revision).collect()
        };
        for revisions in [&[20][..], &[20], &[20], &[30, 20]] {
            assert_eq!(poll(&mut comparisons, revisions), [0; 0]);
        }
        assert_eq!(poll(&mut comparisons, &[30, 20]), [20]);
        assert_eq!(poll(&mut comparisons, &[40, 30, 20]), [0; 0]);
        assert_eq!(poll(&mut comparisons, &[50, 40, 30, 20]), [20, 30], "20 had no verdict");
        comparisons.judge(compaction(20), &responses(&[Some(OWN)]));
        assert_eq!(poll(&mut comparisons, &[50, 40, 30, 20]), [30, 40]);
    }

    #[test]
    fn a_verdict_needs_a_quorum_of_the_voters() {
        for (hashes, verdict) in [
            (&[Some(OWN)][..], Some(ShadowVerdict::Agreed)),
            (&[Some(OWN), Some(OWN), None], Some(ShadowVerdict::Agreed)),
            (&[Some(OWN), None, None], None),
            (&[Some(8), None, None], None),
            (&[], None),
            (&[Some(8), Some(8), None], Some(ShadowVerdict::Differed)),
            (&[Some(8), Some(8), Some(OWN)], Some(ShadowVerdict::Differed)),
            (&[Some(OWN), Some(OWN), Some(8)], Some(ShadowVerdict::Disputed)),
            (&[Some(8), Some(9), None], Some(ShadowVerdict::Disputed)),
        ] {
            assert_eq!(
                Comparisons::default().judge(compaction(20), &responses(hashes)),
                verdict,
                "{hashes:?}"
            );
        }
        let of_other_revisions = responses(&[Some(8); 3]);
        assert_eq!(Comparisons::default().judge(compaction(30), &of_other_revisions), None);
    }
}

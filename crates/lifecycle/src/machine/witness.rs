//! Compares the hash of a donor with those of other voters.
//!
//! Checksums that a donor has computed from its own file include any damage that the file already had. So another voter
//! must have the same keys.

use std::collections::VecDeque;
use std::time::Duration;

use api::ClusterId;
use mvcc::HashKv;

use super::{Action, Event};

/// In a request for a hash.
const CURRENT_REVISION: i64 = 0;

/// The result that is next. All but the first have the donor's hash.
#[derive(Clone, Copy, Debug)]
enum Stage {
    DonorHash,
    ReadIndex(HashKv),
    WitnessHash { expected: HashKv, revision: i64 },
}

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Continue(Action),
    Confirmed,
    /// The text names no key.
    Unconfirmed(String),
}

#[derive(Debug)]
pub(super) struct Comparison {
    stage: Stage,
    cluster: ClusterId,
    donor: String,
    /// The first one is being asked.
    witnesses: VecDeque<String>,
}

impl Comparison {
    pub(crate) fn begin(cluster: ClusterId, donor: String, witnesses: Vec<String>) -> (Comparison, Action) {
        let action = Action::Hash {
            cluster,
            url: donor.clone(),
            revision: CURRENT_REVISION,
        };
        let comparison = Comparison {
            stage: Stage::DonorHash,
            cluster,
            donor,
            witnesses: witnesses.into(),
        };
        (comparison, action)
    }

    pub(crate) fn step(&mut self, event: Event) -> Outcome {
        match (self.stage, event) {
            (Stage::DonorHash, Event::Hashed(Some(expected))) => self.await_witness(expected),
            (Stage::DonorHash, Event::Hashed(None)) => {
                Outcome::Unconfirmed(format!("{} does not give its hash; check its log", self.donor))
            }
            (Stage::ReadIndex(expected), Event::Surveyed(_)) => self.ask_witness(expected, expected.revision),
            (Stage::WitnessHash { expected, revision }, Event::Hashed(hash)) => {
                let is_comparable = |other: HashKv| other.compact_revision == expected.compact_revision;
                match hash {
                    Some(other) if is_comparable(other) && other.hash == expected.hash => Outcome::Confirmed,
                    // For the revision of its last compaction, a member gives the hash from before that compaction. An
                    // idle cluster stays at that revision, and so the witness's current hash is the one to compare.
                    Some(other) if !is_comparable(other) && revision != CURRENT_REVISION => {
                        self.ask_witness(expected, CURRENT_REVISION)
                    }
                    _ => {
                        self.witnesses.pop_front();
                        self.await_witness(expected)
                    }
                }
            }
            (stage, event) => panic!("{event:?} is no result of {stage:?}"),
        }
    }

    /// A status follows a read index, after which the witness has the donor's revision.
    fn await_witness(&mut self, expected: HashKv) -> Outcome {
        let Some(witness) = self.witnesses.front() else {
            return Outcome::Unconfirmed(format!(
                "no other voter confirms the hash of {}; if this lasts, run etcdctl endpoint hashkv --cluster, and \
                 replace this member once you know which data is correct",
                self.donor
            ));
        };
        self.stage = Stage::ReadIndex(expected);
        Outcome::Continue(Action::Survey {
            after: Duration::ZERO,
            urls: vec![witness.clone()],
        })
    }

    fn ask_witness(&mut self, expected: HashKv, revision: i64) -> Outcome {
        self.stage = Stage::WitnessHash { expected, revision };
        Outcome::Continue(Action::Hash {
            cluster: self.cluster,
            url: self.witnesses[0].clone(),
            revision,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Survey;

    /// Each response is a hash and its compaction. Returns the requests, and whether the donor is confirmed.
    fn compare(responses: &[Option<(u32, i64)>]) -> (String, bool) {
        let (mut comparison, mut action) = Comparison::begin(ClusterId(9), "d".into(), vec!["v".into(), "w".into()]);
        let mut responses = responses.iter();
        let mut requests = Vec::new();
        loop {
            let event = if let Action::Hash { url, revision, .. } = action {
                requests.push(format!("{url}@{revision}"));
                let response = responses.next().unwrap();
                Event::Hashed(response.map(|(hash, compact_revision)| HashKv {
                    hash,
                    compact_revision,
                    revision: 7,
                }))
            } else {
                Event::Surveyed(Survey::default())
            };
            match comparison.step(event) {
                Outcome::Continue(next) => action = next,
                outcome => return (requests.join(" "), outcome == Outcome::Confirmed),
            }
        }
    }

    #[test]
    fn only_the_same_hash_after_the_same_compaction_confirms_a_donor() {
        let (same, different, uncompacted) = (Some((1, 7)), Some((2, 7)), Some((1, 3)));
        for (responses, requests, is_confirmed) in [
            (&[None][..], "d@0", false),
            (&[same, same], "d@0 v@7", true),
            (&[same, None, same], "d@0 v@7 w@7", true),
            (&[same, different, None], "d@0 v@7 w@7", false),
            (&[same, uncompacted, same], "d@0 v@7 v@0", true),
            (&[same, uncompacted, uncompacted, different], "d@0 v@7 v@0 w@7", false),
        ] {
            assert_eq!(compare(responses), (requests.to_owned(), is_confirmed));
        }
    }
}

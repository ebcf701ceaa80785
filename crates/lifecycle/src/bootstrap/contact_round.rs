//! One round of asking the peers to confirm this member: how long to wait for them, and when to ask again.
//!
//! The peers report in two ways. The driver first passes on the responses to its calls, and then the notes that have
//! arrived meanwhile.

use std::time::Duration;

use api::MemberId;

use super::{ExistingCluster, FirstContact};

/// After enough confirmations, a slower peer has this long to object.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(100);

/// The time between two rounds: `fixed`, and then `unless_message`, which any message from a peer ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    pub fixed: Duration,
    pub unless_message: Duration,
}

const PAUSE: Pause = Pause {
    fixed: Duration::from_millis(10),
    unless_message: Duration::from_millis(300),
};

pub struct ContactRound {
    contact: FirstContact,
    reports: Vec<(MemberId, ExistingCluster)>,
    /// The reports confirm this member, or one of them objects.
    is_settled: bool,
}

impl ContactRound {
    pub const CALL_TIMEOUT: Duration = Duration::from_secs(1);

    pub fn new(contact: FirstContact) -> ContactRound {
        ContactRound {
            contact,
            reports: Vec::new(),
            is_settled: false,
        }
    }

    pub fn hear(&mut self, peer: MemberId, cluster: ExistingCluster) {
        let objects = self.contact.hear(peer, &cluster).is_err();
        self.is_settled |= objects || self.contact.is_confirmed();
        self.reports.push((peer, cluster));
    }

    /// How long to wait for the next response.
    pub fn response_timeout(&self) -> Duration {
        if self.is_settled {
            OBJECTION_TIMEOUT
        } else {
            ContactRound::CALL_TIMEOUT
        }
    }

    /// If only notes can settle the round, the note of a slower peer gets the time to object too.
    pub fn delay_before_notes(&self, has_notes: bool) -> Option<Duration> {
        (has_notes && !self.is_settled).then_some(OBJECTION_TIMEOUT)
    }

    /// A round that has settled nothing ends with a pause.
    pub fn pause(&self) -> Option<Pause> {
        (!self.is_settled).then_some(PAUSE)
    }

    pub fn into_reports(self) -> Vec<(MemberId, ExistingCluster)> {
        self.reports
    }
}

#[cfg(test)]
mod tests {
    use api::ClusterId;

    use super::*;

    #[test]
    fn a_round_waits_for_objections_and_pauses_only_if_it_settles_nothing() {
        let report = |client_urls: &[&str]| ExistingCluster {
            cluster_id: ClusterId(7),
            birth: None,
            members: vec![member::Member {
                id: 1,
                client_urls: client_urls.iter().map(|url| url.to_string()).collect(),
                ..Default::default()
            }],
            is_restored: false,
        };
        let round = |members| ContactRound::new(FirstContact::new(MemberId(1), ClusterId(7), members));
        let waits = |round: &ContactRound| (round.response_timeout(), round.delay_before_notes(true), round.pause());
        let (open, settled) = (
            (ContactRound::CALL_TIMEOUT, Some(OBJECTION_TIMEOUT), Some(PAUSE)),
            (OBJECTION_TIMEOUT, None, None),
        );

        let mut confirming = round(5);
        assert_eq!(confirming.delay_before_notes(false), None);
        confirming.hear(MemberId(2), report(&[]));
        assert_eq!(waits(&confirming), open);
        confirming.hear(MemberId(3), report(&[]));
        assert_eq!(waits(&confirming), settled);
        assert_eq!(confirming.into_reports().len(), 2);

        let mut objecting = round(5);
        objecting.hear(MemberId(2), report(&["http://has-run:2379"]));
        assert_eq!(waits(&objecting), settled);
    }
}

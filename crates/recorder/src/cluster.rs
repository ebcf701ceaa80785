//! Elections, and the links to other members.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use api::MemberId;
use api::pb::quorate::{Election, Link};
use parking_lot::Mutex;

use crate::recorder::{RETENTION, age_ms};

const ELECTIONS: usize = 128;
/// The round trip is the minimum of this many probes: a busy CPU delays some of them, a slow network all.
const PROBES: usize = 4;

#[derive(Default)]
struct Peer {
    round_trips: VecDeque<Duration>,
    stream_error: Option<String>,
    /// Open streams outlast a change of the peer URL, and only probes try the new one.
    probe_error: Option<String>,
}

#[derive(Default)]
pub struct Cluster {
    elections: Mutex<VecDeque<(Duration, Election)>>,
    peers: Mutex<BTreeMap<u64, Peer>>,
}

impl Cluster {
    pub fn elected(&self, now: Duration, election: &member::Election) {
        let mut elections = self.elections.lock();
        let entry = Election {
            age_ms: 0,
            term: election.term.0,
            leader: election.leader.to_string(),
            previous_leader: elections.back().map(|(_, last)| last.leader.clone()).unwrap_or_default(),
            cause: election.cause.name().to_owned(),
            duration_ms: election.took.as_millis() as u64,
        };
        if elections.len() == ELECTIONS {
            elections.pop_front();
        }
        elections.push_back((now, entry));
    }

    pub fn probed(&self, to: MemberId, round_trip: Result<Duration, &str>) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(to.0).or_default();
        peer.probe_error = round_trip.err().map(str::to_owned);
        match round_trip {
            Ok(time) => peer.round_trips.push_front(time),
            Err(_) => peer.round_trips.clear(),
        }
        peer.round_trips.truncate(PROBES);
    }

    pub fn dialled(&self, to: MemberId, error: Option<&str>) {
        let mut peers = self.peers.lock();
        let peer = peers.entry(to.0).or_default();
        peer.stream_error = error.map(str::to_owned);
        peer.probe_error.take_if(|_| error.is_none());
    }

    /// Forgets the links to removed members.
    pub fn retain(&self, is_member: impl Fn(MemberId) -> bool) {
        self.peers.lock().retain(|id, _| is_member(MemberId(*id)));
    }

    pub(crate) fn elections(&self, now: Duration) -> Vec<Election> {
        let elections = self.elections.lock();
        let aged = |(time, election): &(Duration, Election)| Election {
            age_ms: age_ms(now, *time),
            ..election.clone()
        };
        elections.iter().filter(|(time, _)| *time + RETENTION >= now).map(aged).collect()
    }

    pub(crate) fn links(&self) -> Vec<Link> {
        let link = |(id, peer): (&u64, &Peer)| Link {
            to: MemberId(*id).to_string(),
            round_trip_us: peer
                .round_trips
                .iter()
                .min()
                .filter(|_| peer.round_trips.len() == PROBES)
                .map_or(0, |time| time.as_micros() as u64),
            error: peer.stream_error.clone().or_else(|| peer.probe_error.clone()).unwrap_or_default(),
        };
        self.peers.lock().iter().map(link).collect()
    }
}

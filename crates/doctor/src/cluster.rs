//! Evidence arranged by member, and which members are up.

use std::collections::BTreeSet;

use api::pb::quorate::{Failure, Interval, MemberInfo, ReportResponse, StageTime};
use compat::strconv::printable;

use crate::evidence::PeerAccess;
use crate::metrics::{DATABASE_BYTES, IN_USE_BYTES, QUOTA_BYTES, label};
use crate::{Evidence, FailureKind, Probe, Read, Scrape, Status};

/// etcd records two round trips every 30 s, and the first two include its startup.
const MIN_ROUND_TRIPS: f64 = 6.0;
/// Fewer rejected handshakes during the examination can be one mistyped command.
pub(crate) const MIN_REJECTIONS: f64 = 2.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Responding,
    /// It does not respond to us, but other members hear from it.
    Heard,
    /// It responds to us, but receives nothing from the other members that do.
    Partitioned,
    /// Another cluster serves its client URL.
    Stray,
    /// It does not respond to us, and nothing shows whether it runs.
    Unknown,
    Down,
    NeverStarted,
}

pub(crate) struct Member<'e> {
    pub id: String,
    /// Printable.
    pub name: String,
    pub is_learner: bool,
    pub info: Option<&'e MemberInfo>,
    pub state: State,
    /// The probes to which it responded.
    pub probes: Vec<&'e Probe>,
    /// The errors of its advertised endpoints.
    pub errors: Vec<String>,
    /// The process at one of them says that it is starting, joining or repairing itself.
    pub is_waiting: bool,
    /// Another cluster responds at one of them. That alone proves nothing: the URL may be localhost.
    is_displaced: bool,
    /// Its host refused a connection at each of them, as a firewall can too.
    pub is_refused: bool,
    /// If none of them responded in time: whether one accepts a TCP connection.
    pub accepts_connections: Option<bool>,
    /// The last linearizable read, preferably one that it served. A learner serves none.
    pub read: Option<&'e Read>,
    /// What each of its peer URLs did with the doctor's certificate.
    pub peer_access: Vec<PeerAccess>,
}

pub(crate) struct Cluster<'e> {
    pub evidence: &'e Evidence,
    /// Without the shadows.
    pub members: Vec<Member<'e>>,
    pub shadows: Vec<Member<'e>>,
}

impl Evidence {
    /// The probes, without those that another cluster answered.
    pub(crate) fn own_probes(&self) -> impl Iterator<Item = &Probe> {
        self.probes.iter().filter(|probe| probe.other_cluster(self).is_none())
    }
}

impl Probe {
    /// The member that responded.
    pub fn member_id(&self) -> Option<&str> {
        let of_status = self.status.as_ref().map(|status| &*status.id);
        of_status
            .or(self.report.as_ref().map(|report| &*report.id))
            .or_else(|| self.scrapes.first()?.member_id())
    }

    /// The ID of the cluster that responded, if it is not the examined one. A forced cluster has the same ID.
    pub(crate) fn other_cluster(&self, evidence: &Evidence) -> Option<&str> {
        let of_status = self.status.as_ref().map(|status| &*status.cluster_id);
        let id = of_status.or(self.report.as_ref().map(|report| &*report.cluster_id))?;
        (!id.is_empty()
            && !evidence.cluster_id.is_empty()
            && (id != evidence.cluster_id || self.has_split_from(evidence)))
        .then_some(id)
    }

    /// Why the process at this endpoint has no running member, in its own words.
    pub(crate) fn waiting_reason(&self) -> Option<&str> {
        let error = self.errors.get("/metrics")?;
        if error.kind == FailureKind::Waiting {
            Some(&error.detail)
        } else {
            None
        }
    }

    /// The Quorate release that responded, such as `0.4.0`, if its metrics name it.
    pub fn quorate_release(&self) -> Option<&str> {
        self.scrapes.last()?.label("quorate_build_info", "version")
    }

    /// Whether the request of this name has failed in this way.
    pub fn has_failed(&self, request: &str, kind: FailureKind) -> bool {
        self.errors.get(request).is_some_and(|error| error.kind == kind)
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.member_id().is_none() && self.has_failed("Status", FailureKind::Refused)
    }

    pub(crate) fn failure(&self) -> String {
        match self.errors.get("Status") {
            Some(error) => format!("{}: {error}", self.endpoint),
            None => format!("{}: no response", self.endpoint),
        }
    }
}

impl<'e> Member<'e> {
    /// The state of a member that responds. Earlier releases have no `quorate_state`, and report only that they are unfit.
    pub(crate) fn condition(&self) -> &'static str {
        let is_set = |selector| self.scrapes().last().and_then(|scrape| scrape.sum(selector)) > Some(0.0);
        if is_set("quorate_state state=quarantined") || is_set("quorate_state state=distrusted") {
            "up, quarantined"
        } else if is_set("quorate_state state=confirming") || is_set("quorate_state state=catching-up") {
            "up, starting"
        } else if is_set("quorate_state state=draining") {
            "up, stopping"
        } else if is_set("quorate_state state=unfit") || is_set("quorate_unfit") {
            "up, unfit"
        } else {
            "up"
        }
    }

    fn new(evidence: &'e Evidence, id: &str, info: Option<&'e MemberInfo>) -> Member<'e> {
        let advertised = evidence.probes.iter().filter(|probe| probe.advertised_by.as_deref() == Some(id));
        let failure = |probe: &Probe| match probe.member_id() {
            None => Some(probe.failure()),
            Some(other) => match probe.other_cluster(evidence) {
                Some(cluster) => {
                    Some(format!("{}: member {other} of cluster {cluster} responds there", probe.endpoint))
                }
                None => (other != id).then(|| format!("{}: member {other} responds there", probe.endpoint)),
            },
        };
        let is_own = |probe: &&Probe| probe.other_cluster(evidence).is_none();
        let with_id = |probe: &&Probe| probe.member_id() == Some(id);
        let probes: Vec<_> = evidence.own_probes().filter(with_id).collect();
        // A member that has never joined advertises no URL.
        let is_unlisted = info.is_some_and(|info| info.client_urls.is_empty()) && probes.is_empty();
        let may_be_its = |probe: &&Probe| is_unlisted || probe.advertised_by.as_deref() == Some(id);
        let is_stray = evidence
            .probes
            .iter()
            .filter(may_be_its)
            .any(|probe| !is_own(&probe) && with_id(&probe));
        let reads = evidence.own_probes().filter_map(|probe| {
            let read = probe.reads.last()?;
            (read.member == id || read.member.is_empty() && with_id(&probe) && !probe.is_intermediary()).then_some(read)
        });
        let is_learner = info.map_or_else(
            || {
                probes
                    .iter()
                    .any(|probe| probe.scrapes.last().and_then(|it| it.sum("etcd_server_is_learner")) == Some(1.0))
            },
            |info| info.is_learner,
        );
        Member {
            // Commands in the advice contain it.
            id: if id.chars().all(|c| c.is_ascii_hexdigit()) { id } else { "ID" }.to_owned(),
            name: printable(info.map(|info| &*info.name).filter(|name| !name.is_empty()).unwrap_or(id)),
            is_learner,
            info,
            state: if is_stray { State::Stray } else { State::Responding },
            probes: if is_stray { Vec::new() } else { probes },
            is_displaced: advertised.clone().any(|probe| !is_own(&probe)),
            is_refused: advertised.clone().next().is_some() && advertised.clone().all(Probe::is_refused),
            accepts_connections: advertised.clone().filter_map(|probe| probe.accepts_connections).max(),
            is_waiting: advertised.clone().any(|probe| probe.waiting_reason().is_some()),
            errors: advertised.filter_map(failure).collect(),
            read: if is_stray || is_learner {
                None
            } else {
                reads.min_by_key(|read| (!read.error.is_empty(), read.revision == 0))
            },
            peer_access: evidence
                .peer_ports
                .iter()
                .filter(|port| port.member == id)
                .map(|port| port.access)
                .collect(),
        }
    }

    /// Any other learner publishes its name together with its client URLs.
    pub(crate) fn is_shadow(&self) -> bool {
        let is_unadvertised = |info: &MemberInfo| !info.name.is_empty() && info.client_urls.is_empty();
        self.is_learner && (self.info.is_some_and(is_unadvertised) || self.last("quorate_shadow") == Some(1.0))
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state, State::Responding | State::Heard)
    }

    pub(crate) fn status(&self) -> Option<&'e Status> {
        self.probes.iter().find_map(|probe| probe.status.as_ref())
    }

    /// Its report, preferably one that is not redacted.
    pub(crate) fn report(&self) -> Option<&'e ReportResponse> {
        let with_report = self.probes.iter().filter(|probe| probe.report.is_some());
        with_report.min_by_key(|probe| probe.errors.contains_key("Report"))?.report.as_ref()
    }

    pub(crate) fn is_quorate(&self) -> bool {
        self.report().is_some() || self.last("quorate_write_window_bytes").is_some()
    }

    pub(crate) fn scrapes(&self) -> &'e [Scrape] {
        self.probes
            .iter()
            .map(|probe| &probe.scrapes[..])
            .max_by_key(|scrapes| scrapes.len())
            .unwrap_or_default()
    }

    /// The first and the last scrape, if there are two.
    pub(crate) fn window(&self) -> Option<(&'e Scrape, &'e Scrape)> {
        match self.scrapes() {
            [first, .., last] => Some((first, last)),
            _ => None,
        }
    }

    pub(crate) fn last(&self, selector: &str) -> Option<f64> {
        self.scrapes().last()?.sum(selector)
    }

    /// The size of the database file, its part in use, and the quota, from the metrics or else the status.
    pub(crate) fn sizes(&self) -> [Option<f64>; 3] {
        let reported = self
            .status()
            .map_or([0; 3], |it| [it.database_bytes, it.in_use_bytes, it.quota_bytes]);
        let names = [DATABASE_BYTES, IN_USE_BYTES, QUOTA_BYTES];
        std::array::from_fn(|n| Some(self.last(names[n]).unwrap_or(reported[n] as f64)).filter(|bytes| *bytes > 0.0))
    }

    pub(crate) fn serves_reads(&self) -> bool {
        self.read.is_some_and(|read| read.error.is_empty())
    }

    /// Whether the doctor has given up its own login.
    pub(crate) fn has_slow_login(&self) -> bool {
        self.probes.iter().any(|probe| probe.errors.contains_key("Authenticate"))
    }

    pub(crate) fn read_error(&self) -> Option<&'e str> {
        Some(&*self.read?.error).filter(|error| !error.is_empty())
    }

    /// The change during the examination. A series appears with its first increment.
    pub(crate) fn change(&self, selector: &str) -> Option<f64> {
        let (first, last) = self.window()?;
        Some(last.sum(selector).unwrap_or(0.0) - first.sum(selector).unwrap_or(0.0))
    }

    /// Whether a metric met a condition in every scrape; a missing series is 0.
    pub(crate) fn always(&self, selector: &str, condition: impl Fn(f64) -> bool) -> bool {
        self.window().is_some() && self.scrapes().iter().all(|scrape| condition(scrape.sum(selector).unwrap_or(0.0)))
    }

    pub(crate) fn flag(&self, name: &str) -> Option<&'e str> {
        let reported = self.report().and_then(|report| report.flags.iter().find(|flag| flag.name == name));
        reported
            .map(|flag| &flag.value)
            .or_else(|| self.probes.iter().find_map(|probe| probe.flags.get(name)))
            .map(String::as_str)
    }

    /// The open client connections whose certificate it would now reject, in words.
    pub(crate) fn untrusted_connections(&self) -> Option<String> {
        let number = self.last("quorate_untrusted_client_connections").filter(|number| *number > 0.0)?;
        Some(crate::render::count(number as u64, "open client connection"))
    }

    pub(crate) fn version(&self) -> Option<&'e str> {
        self.status()
            .map(|status| &*status.version)
            .or_else(|| self.scrapes().last()?.label("etcd_server_version", "server_version"))
    }

    /// Quorate's own version and commit, or `None` if the metrics do not name them.
    pub(crate) fn quorate_version(&self) -> Option<String> {
        let scrape = self.scrapes().last()?;
        let version = scrape.label("quorate_build_info", "version")?;
        let commit = scrape.label("quorate_build_info", "commit")?;
        Some(format!("{version}+{commit}"))
    }

    /// In seconds.
    pub(crate) fn election_timeout(&self) -> f64 {
        self.flag("election-timeout").and_then(|ms| ms.parse().ok()).unwrap_or(1000.0) / 1e3
    }

    /// The recorder's intervals that ended within the last `seconds`, newest first.
    pub(crate) fn intervals(&self, seconds: u64) -> impl Iterator<Item = &'e Interval> + use<'e> {
        let all = self.report().map_or(&[][..], |report| &report.intervals);
        all.iter().rev().take_while(move |interval| interval.age_ms / 1000 < seconds)
    }

    /// A stage's times in those intervals, with their ages in seconds.
    pub(crate) fn stage(
        &self,
        stage: &'static str,
        seconds: u64,
    ) -> impl Iterator<Item = (f64, &'e StageTime)> + use<'e> {
        self.intervals(seconds).filter_map(move |interval| {
            Some((
                interval.age_ms as f64 / 1e3,
                interval.stages.iter().find(|time| time.stage == stage)?,
            ))
        })
    }

    fn leads(&self) -> bool {
        let is_own = |leader: &str| leader == self.id;
        let reported = self.report().map(|report| is_own(&report.leader));
        let scraped = self.last("etcd_server_is_leader").map(|value| value > 0.0);
        reported
            .or(scraped)
            .or(self.status().map(|status| is_own(&status.leader)))
            .unwrap_or(false)
    }

    fn knows_leader(&self) -> bool {
        match self.scrapes() {
            [] => self
                .status()
                .map(|status| &status.leader)
                .or(self.report().map(|report| &report.leader))
                .is_some_and(|leader| !leader.is_empty()),
            scrapes => scrapes.iter().any(|scrape| scrape.sum("etcd_server_has_leader") == Some(1.0)),
        }
    }

    /// Whether Raft messages arrived from the other member during the examination.
    pub(crate) fn hears(&self, other: &Member<'_>) -> bool {
        self.change(&format!("etcd_network_peer_received_bytes_total From={}", other.id))
            .is_some_and(|bytes| bytes > 0.0)
    }

    pub(crate) fn dial_error(&self, other: &Member<'_>) -> Option<&'e str> {
        let link = self.report()?.links.iter().find(|link| link.to == other.id)?;
        // rustls adds a link to its manual.
        link.error.split(": https://docs.rs/").next().filter(|error| !error.is_empty())
    }

    /// The handshakes that its `client` or `peer` listener currently rejects, by their error.
    pub(crate) fn rejected_handshakes(&self, listener: &str) -> impl Iterator<Item = &'e Failure> {
        let failures = self.report().into_iter().flat_map(|report| &report.failures);
        failures.filter(move |it| it.method.strip_suffix("-connection") == Some(listener))
    }

    /// Whether runs of the doctor can explain a listener's rejections. A rejected member retries faster.
    pub(crate) fn rejects_only_doctor(&self, listener: &str) -> bool {
        let own = self.peer_access.iter().filter(|access| **access == PeerAccess::Rejected).count();
        let all = self.change("quorate_rejected_certificates_total listener=peer").unwrap_or(0.0);
        listener == "peer" && own > 0 && all < own as f64 + MIN_REJECTIONS
    }

    /// The last rejected handshake, if it was within 30 s.
    pub(crate) fn rejected_handshake(&self, listener: &str) -> Option<&'e Failure> {
        self.rejected_handshakes(listener)
            .filter(|it| it.age_ms < 30_000 && !self.rejects_only_doctor(listener))
            .min_by_key(|it| it.age_ms)
    }

    /// The change per second during the examination.
    pub(crate) fn rate(&self, selector: &str) -> f64 {
        let ms = self
            .window()
            .map_or(0, |(first, last)| last.at_ms.saturating_sub(first.at_ms))
            .max(1);
        self.change(selector).unwrap_or(0.0) * 1e3 / ms as f64
    }

    /// Whether this member failed to connect to the other one throughout the examination.
    pub(crate) fn cannot_reach(&self, other: &Member<'_>) -> bool {
        match self.report() {
            Some(_) => self.dial_error(other).is_some(),
            None => self.always(&format!("etcd_network_active_peers Remote={}", other.id), |active| active <= 0.0),
        }
    }

    fn is_connected_to(&self, other: &Member<'_>) -> bool {
        (self.report().is_some() || self.window().is_some()) && !self.cannot_reach(other)
    }

    /// In seconds. For etcd, it is the median since the member started.
    pub(crate) fn round_trip_to(&self, other: &Member<'_>) -> Option<f64> {
        let seconds = match self.report() {
            Some(report) => report.links.iter().find(|link| link.to == other.id)?.round_trip_us as f64 / 1e6,
            None => {
                let selector = format!("etcd_network_peer_round_trip_time_seconds To={}", other.id);
                let times = self.scrapes().last()?.histogram(&selector, None);
                (times.count() >= MIN_ROUND_TRIPS).then(|| times.quantile(0.5))?
            }
        };
        Some(seconds).filter(|seconds| *seconds > 0.0)
    }
}

impl<'e> Cluster<'e> {
    pub(crate) fn new(evidence: &'e Evidence) -> Cluster<'e> {
        let mut members: Vec<Member<'e>> = evidence
            .members
            .iter()
            .map(|info| Member::new(evidence, &info.id, Some(info)))
            .collect();
        if members.is_empty() {
            // Without a member list, the metrics still name the peers.
            let scrapes = evidence.probes.iter().filter_map(|probe| probe.scrapes.last());
            let known = scrapes
                .flat_map(|scrape| scrape.each("etcd_network_known_peers"))
                .filter(|(_, value)| *value > 0.0);
            let ids = known
                .filter_map(|(labels, _)| label(labels, "Remote"))
                .chain(evidence.probes.iter().filter_map(Probe::member_id))
                .chain(evidence.probes.iter().flat_map(|probe| probe.responders.keys()).map(String::as_str));
            members.extend(BTreeSet::from_iter(ids).into_iter().map(|id| Member::new(evidence, id, None)));
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let (shadows, members) = members.into_iter().partition(Member::is_shadow);
        let mut cluster = Cluster {
            evidence,
            members,
            shadows,
        };
        let states: Vec<State> = cluster.all().map(|member| cluster.state_of(member)).collect();
        cluster
            .members
            .iter_mut()
            .chain(&mut cluster.shadows)
            .zip(states)
            .for_each(|(member, state)| member.state = state);
        cluster
    }

    fn state_of(&self, member: &Member<'e>) -> State {
        let observers: Vec<&Member<'e>> = self.responding().filter(|other| other.id != member.id).collect();
        let is_heard = observers.iter().any(|other| other.hears(member));
        if member.state == State::Stray {
            return if is_heard { State::Heard } else { State::Stray };
        }
        if !member.probes.is_empty() {
            let is_silent = |other: &&Member<'e>| !member.hears(other);
            let is_cut = |other: &&Member<'e>| is_silent(other) && (other.leads() || other.cannot_reach(member));
            let is_alone = member.window().is_some() && observers.iter().all(is_silent) && observers.iter().any(is_cut);
            let others_have_leader = observers.iter().any(|other| other.knows_leader());
            let has_leader = member.last("etcd_server_has_leader") == Some(1.0);
            return if is_alone && others_have_leader && !has_leader {
                State::Partitioned
            } else {
                State::Responding
            };
        }
        if is_heard || member.serves_reads() {
            return State::Heard;
        }
        if !member.is_shadow() && member.info.is_some_and(|info| info.client_urls.is_empty()) {
            // Members that have never had a quorum cannot know whether the others have formed one.
            let is_absent =
                |other: &&Member<'e>| other.dial_error(member).is_none_or(|error| error.contains("refused"));
            return if self.has_formed() || observers.iter().all(is_absent) {
                State::NeverStarted
            } else {
                State::Unknown
            };
        }
        // A leader with a quorum hears from every member that is up. Without one, we may be the ones who are cut off.
        let is_witness =
            |other: &&Member<'e>| other.window().is_some() && other.leads() && other.read_error().is_none();
        // An advertised URL can be wrong from here, so a refusal needs a second sign.
        let is_missed = !self.serves_reads() || observers.iter().any(|other| other.cannot_reach(member));
        if observers.iter().any(is_witness) || member.is_refused && is_missed {
            if member.is_displaced { State::Stray } else { State::Down }
        } else if self.serves_reads() && observers.iter().any(|other| other.is_connected_to(member)) {
            State::Heard
        } else {
            State::Unknown
        }
    }

    /// Whether a linearizable read succeeded, which proves that there is a quorum.
    pub(crate) fn serves_reads(&self) -> bool {
        let probes = self.evidence.own_probes();
        let is_listed = |probe: &&Probe| probe.member_id().is_none_or(|id| self.member(id).is_some());
        probes
            .filter(is_listed)
            .filter_map(|probe| probe.reads.last())
            .any(|read| read.error.is_empty())
    }

    /// A member publishes its client URLs through Raft, so a cluster that has had a quorum lists some.
    pub(crate) fn has_formed(&self) -> bool {
        self.evidence.members.is_empty() || self.evidence.members.iter().any(|info| !info.client_urls.is_empty())
    }

    /// Whether an endpoint serves clients for another cluster.
    pub(crate) fn is_split(&self) -> bool {
        let serves = |probe: &&Probe| probe.report.as_ref().is_none_or(|report| !report.is_starting);
        self.evidence
            .probes
            .iter()
            .filter(serves)
            .any(|probe| probe.other_cluster(self.evidence).is_some())
    }

    pub(crate) fn responding(&self) -> impl Iterator<Item = &Member<'e>> + Clone {
        self.members.iter().filter(|member| !member.probes.is_empty())
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member<'e>> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    pub(crate) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.responding().any(Member::knows_leader)
    }

    /// The leader of the latest term.
    pub(crate) fn leader(&self) -> Option<&Member<'e>> {
        let claims = self.responding().filter(|member| member.leads());
        let latest = claims.max_by_key(|member| member.status().map(|status| status.term));
        let named = || {
            self.responding()
                .find_map(|member| self.member(&member.status()?.leader))
                .filter(|leader| leader.state == State::Heard)
        };
        latest.or_else(named)
    }

    pub(crate) fn member(&self, id: &str) -> Option<&Member<'e>> {
        self.all().find(|member| member.id == id)
    }

    /// The members, and then the shadows.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Member<'e>> {
        self.members.iter().chain(&self.shadows)
    }

    /// How long ago a Unix time was, in seconds.
    pub(crate) fn age(&self, seconds: f64) -> f64 {
        self.evidence.time_ms as f64 / 1e3 - seconds
    }

    pub(crate) fn uptime(&self, member: &Member<'e>) -> Option<f64> {
        let reported = member.report().map(|report| report.uptime_ms as f64 / 1e3);
        reported.or_else(|| Some(self.age(member.last("process_start_time_seconds")?)))
    }
}

//! The first line of a diagnosis: the impact on clients, the margin, and what is unknown.

use crate::Finding;
use crate::cluster::{Cluster, Member, State};
use crate::margin::{spare_voters, why_not_working};
use crate::render::count;
use crate::rules::{Findings, missing_proof, names, zone_summary};

/// The findings with which a member that serves a read still does not count as working.
const DISABLING: [&str; 4] = ["hung-disk", "member-quarantined", "members-differ", "member-unfit"];
const FAILING: [&str; 9] = [
    "member-down",
    "member-in-other-cluster",
    "member-partitioned",
    "member-quarantined",
    "hung-disk",
    "reads-fail",
    "writes-fail",
    "requests-fail",
    "client-certificates-rejected",
];

pub(crate) struct Headline<'d, 'e> {
    pub cluster: &'d Cluster<'e>,
    pub findings: &'d Findings,
}

impl<'d, 'e> Headline<'d, 'e> {
    fn has(&self, id: &str) -> bool {
        self.findings.has(&[id])
    }

    pub(crate) fn disabling_finding(&self, member: &Member<'_>) -> Option<&'static str> {
        DISABLING.into_iter().find(|id| self.findings.is_about(&[id], member))
    }

    fn members_with(&self, ids: &[&str]) -> String {
        names(self.cluster.members.iter().filter(|member| self.findings.is_about(ids, member)))
    }

    fn is_unknown(&self, member: &Member<'_>) -> bool {
        !missing_proof(self.cluster, member).is_empty()
    }

    fn working(&self) -> impl Iterator<Item = &'d Member<'e>> {
        let works = |member: &&Member<'_>| why_not_working(self, member).is_none();
        self.cluster.voters().filter(works).filter(|member| !self.is_unknown(member))
    }

    /// The cluster as a whole does not work, although each member may.
    pub(crate) fn has_no_margin(&self) -> bool {
        let has_no_majority = |finding: &Finding| finding.id == "members-differ" && finding.member.is_empty();
        self.has("writes-stalled") || self.has("servers-share-id") || self.findings.list.iter().any(has_no_majority)
    }

    /// Scripts take `None` for a lost quorum, so a served read gives a margin of 0 even if the voters are unknown.
    pub(crate) fn failures_tolerated(&self) -> Option<usize> {
        if self.cluster.evidence.members.is_empty() || self.has_no_margin() {
            return None;
        }
        let (working, quorum) = (self.working().count(), self.cluster.quorum());
        let unknown = self.cluster.voters().filter(|member| self.is_unknown(member)).count();
        let has_quorum = working >= quorum || self.cluster.serves_reads() && working + unknown >= quorum;
        has_quorum.then(|| spare_voters(self.cluster, &self.working().collect::<Vec<_>>()))
    }

    pub(crate) fn text(&self) -> String {
        if self.cluster.members.is_empty() {
            if self.has("member-waiting") {
                return "No member runs at these endpoints yet.".to_owned();
            }
            return "No endpoint responded, so the state of the cluster is unknown.".to_owned();
        }
        let total = count(self.cluster.voters().count() as u64, "voter");
        let voters = format!("{} of {total} working", self.working().count());
        if self.has("quorum-lost") {
            // Without a quorum, no voter works.
            let up = self.cluster.voters().filter(|member| member.is_up()).count();
            return format!("The cluster has no quorum ({up} of {total} up), and cannot commit writes.");
        }
        let margin = match self.failures_tolerated() {
            _ if self.cluster.evidence.members.is_empty() => " The number of voters is unknown.".to_owned(),
            _ if self.has_no_margin() => String::new(),
            None | Some(0) if self.cluster.voters().any(|member| self.is_unknown(member)) => {
                let known = self.working().count();
                format!(" The cluster may not survive a further failure ({known} of {total} known to work).")
            }
            None => format!(" Too few members work ({voters})."),
            Some(0) if self.working().count() > self.cluster.quorum() => {
                format!(" The cluster may not survive a further failure ({voters}): a link between them is in doubt.")
            }
            Some(0) => format!(" The cluster survives no further failure ({voters})."),
            Some(spare) => format!(
                " The cluster survives {} ({voters}).{}",
                count(spare as u64, "more failure"),
                zone_summary(self.working(), self.cluster.quorum())
            ),
        };
        match names(self.cluster.members.iter().filter(|member| self.is_unknown(member))) {
            unknown if unknown.is_empty() => format!("{}{margin}", self.impact()),
            unknown => format!("{}{margin} The health of {unknown} is unknown.", self.impact()),
        }
    }

    fn impact(&self) -> String {
        let (failing, slow) = (self.members_with(&FAILING), self.members_with(&["requests-slow"]));
        let is_split = self.has("members-differ")
            || self.has("two-clusters") && self.cluster.serves_reads()
            || self.has("endpoint-mixes-clusters")
            || self.has("member-in-other-cluster") && self.cluster.is_split();
        let text = if self.has("servers-share-id") {
            "Separate servers respond as one member, so clients can get different data, depending on the endpoint."
        } else if self.has("corrupt") {
            "The cluster rejects requests."
        } else if is_split {
            "Clients get different data, depending on the member that they reach."
        } else if self.has("quorum-unreachable") {
            "Requests fail at the members that respond, but the others may still have a quorum."
        } else if self.has("writes-stalled") {
            "Writes fail."
        } else if self.has("quota-full") {
            "The cluster rejects writes."
        } else if !failing.is_empty() {
            return format!("Requests fail at {failing}.");
        } else if self.has("watch-ahead") {
            return format!("Watches miss events at {}.", self.members_with(&["watch-ahead"]));
        } else if self.has("client-url-local") {
            "Clients that sync their endpoints fail."
        } else if self.has("client-handshakes-fail") {
            return format!("Some connections fail at {}.", self.members_with(&["client-handshakes-fail"]));
        } else if !slow.is_empty() {
            return format!("Requests are slow at {slow}.");
        } else if self.has("descriptors-nearly-used") && self.cluster.serves_reads() {
            "Connected clients are served, but new connections may fail."
        } else if self
            .cluster
            .members
            .iter()
            .any(|member| member.state == State::Heard && !member.serves_reads())
            && self.cluster.members.iter().any(Member::serves_reads)
        {
            let serving = self.cluster.members.iter().filter(|member| member.serves_reads());
            return format!("Clients are served at {}.", names(serving));
        } else if self.cluster.serves_reads() {
            "Clients are served."
        } else {
            "Whether clients are served is unknown."
        };
        text.to_owned()
    }
}

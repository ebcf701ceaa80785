//! Whether the endpoints that respond with one member's ID lead to one server.
//!
//! An ID derives from the peer URLs and the cluster token, so servers that were started with the same flags share it.
//! Their data may be equal too. Each comparison here looks for something that one server cannot do, even if it is
//! written to or restarts.

use std::collections::{BTreeMap, BTreeSet};

use api::pb::quorate::{MemberInfo, ReportResponse};

use crate::cluster::{Cluster, Member};
use crate::rules::is_local;
use crate::{Evidence, Probe, Scrape};

const STARTED: &str = "process_start_time_seconds";

/// Endpoints by what they returned.
pub(crate) type Differences<'e> = BTreeMap<String, BTreeSet<&'e str>>;

fn grouped<'e>(facts: impl Iterator<Item = (String, &'e Probe)>) -> Option<Differences<'e>> {
    let mut groups = Differences::new();
    for (fact, probe) in facts {
        groups.entry(fact).or_default().insert(&probe.endpoint);
    }
    (groups.len() > 1).then_some(groups)
}

impl Probe {
    pub(crate) fn serves_reads(&self) -> bool {
        self.reads.last().is_some_and(|read| read.error.is_empty())
    }

    /// Whether its server and one with the examined member list both serve, although one lists neither the other nor
    /// the other's leader. `--force-new-cluster` causes that. After an ordinary removal, the removed member has no quorum.
    pub(crate) fn has_split_from(&self, evidence: &Evidence) -> bool {
        let lists = |members: &[MemberInfo], id: &str| members.iter().any(|member| member.id == id);
        let is_examined = |it: &ReportResponse| {
            it.members.len() == evidence.members.len()
                && it.members.iter().all(|member| lists(&evidence.members, &member.id))
        };
        let excludes = |one: &ReportResponse, other: &ReportResponse| {
            let are_known = lists(&one.members, &one.leader) && lists(&other.members, &other.leader);
            are_known && !lists(&one.members, &other.id) && !lists(&one.members, &other.leader)
        };
        let Some(own) = self.report.as_ref().filter(|own| self.serves_reads() && !is_examined(own)) else {
            return false;
        };
        let serving = evidence.probes.iter().filter(|probe| probe.serves_reads());
        let mut examined = serving.filter_map(|probe| probe.report.as_ref()).filter(|it| is_examined(it));
        examined.any(|other| excludes(own, other) || excludes(other, own))
    }
}

impl<'e> Cluster<'e> {
    /// What shows that separate servers respond as this member, if anything does.
    pub(crate) fn separate_servers(&self, member: &Member<'e>) -> Option<Differences<'e>> {
        self.unequal_identities(member)
            .or_else(|| concurrent_processes(member))
            .or_else(|| older_revision(member))
    }

    /// A server publishes its name and its client URLs before it serves clients.
    fn unequal_identities(&self, member: &Member<'e>) -> Option<Differences<'e>> {
        // A load balancer's probe belongs to one member, but has the identities of several.
        let probes = self.evidence.own_probes();
        grouped(probes.flat_map(|probe| {
            let own = probe.identities.iter().filter(|identity| identity.id == member.id);
            own.map(move |it| {
                (
                    format!("the name {} with the client URL {}", it.name, it.client_urls.join(",")),
                    probe,
                )
            })
        }))
    }
}

/// A process that responded to both scrapes of an endpoint, and so ran all the time between them.
struct Process<'e> {
    probe: &'e Probe,
    started: f64,
    first_ms: u64,
    last_ms: u64,
}

impl<'e> Process<'e> {
    fn at(probe: &'e Probe) -> Option<Process<'e>> {
        let [first, .., last] = &probe.scrapes[..] else { return None };
        let started = first.sum(STARTED)?;
        (last.sum(STARTED) == Some(started)).then_some(Process {
            probe,
            started,
            first_ms: first.at_ms,
            last_ms: last.at_ms,
        })
    }
}

/// A restart changes the start time too, but then the two processes do not run at the same time.
fn concurrent_processes<'e>(member: &Member<'e>) -> Option<Differences<'e>> {
    let processes: Vec<Process<'e>> = member.probes.iter().filter_map(|probe| Process::at(probe)).collect();
    let overlaps_another = |one: &&Process<'e>| {
        processes
            .iter()
            .any(|other| other.started != one.started && other.first_ms < one.last_ms && one.first_ms < other.last_ms)
    };
    let concurrent = processes.iter().filter(overlaps_another);
    grouped(concurrent.map(|process| (format!("{STARTED} {:.2}", process.started), process.probe)))
}

/// The second round of reads follows the first, so one server returns no older revision in it.
fn older_revision<'e>(member: &Member<'e>) -> Option<Differences<'e>> {
    let revisions = |probe: &&'e Probe| match &probe.reads[..] {
        [first, .., last] if last.revision > 0 && !probe.is_intermediary() => {
            Some((first.revision, last.revision, *probe))
        }
        _ => None,
    };
    let reads = member.probes.iter().filter_map(revisions);
    let earlier = reads.clone().map(|(first, ..)| first).max()?;
    grouped(reads.map(|(_, last, probe)| match last < earlier {
        true => (format!("revision {last}"), probe),
        false => (format!("revision {earlier} or later"), probe),
    }))
}

/// Whether two of the member's client endpoints could be separate servers without a comparison showing it.
pub(crate) fn has_uncompared_endpoints(member: &Member<'_>) -> bool {
    let serves_clients = |probe: &&&Probe| probe.status.is_some() && !probe.is_intermediary();
    let probes: Vec<_> = member.probes.iter().filter(serves_clients).collect();
    (0..probes.len()).any(|n| probes[..n].iter().any(|other| !is_one_server(probes[n], other)))
}

fn is_one_server(a: &Probe, b: &Probe) -> bool {
    let start_times = |scrapes: &[Scrape]| Vec::from_iter(scrapes.iter().filter_map(|scrape| scrape.sum(STARTED)));
    let (of_a, of_b) = (start_times(&a.scrapes), start_times(&b.scrapes));
    if !of_a.is_empty() && !of_b.is_empty() {
        return of_a.iter().any(|time| of_b.contains(time));
    }
    // A port may serve only gRPC. Separate servers advertise different URLs, unless they all advertise localhost.
    let names_a_host = a.identities.iter().flat_map(|it| &it.client_urls).any(|url| !is_local(url));
    a.advertised_by.is_some() || b.advertised_by.is_some() || names_a_host && a.identities == b.identities
}

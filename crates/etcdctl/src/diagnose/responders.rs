//! Finds out which servers respond at an endpoint, which may be a load balancer.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::pb::etcdserverpb::{MemberListRequest, StatusRequest};
use api::{ClusterId, MemberId};
use client::Client;
use doctor::Identity;
use futures_util::future::join_all;

use super::members::{Connection, Members};

/// Enough to find a second member behind a load balancer that has up to seven.
const SAMPLED_CONNECTIONS: usize = 7;
/// The console must not open those connections at every refresh.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(60);

/// The last sample, and its time.
pub(crate) type ResponderCache = RefCell<Option<(Instant, Responders)>>;

#[derive(Clone, Default)]
pub(crate) struct Responders {
    /// The cluster's ID, by the member's.
    pub clusters: BTreeMap<String, String>,
    pub identities: BTreeSet<Identity>,
}

/// How the server lists itself. `None` for a learner, a gRPC proxy, or without permission.
pub(crate) async fn identity(client: &Client) -> Option<Identity> {
    let list = client.member_list(&MemberListRequest { linearizable: false }).await.ok()?;
    let id = list.header?.member_id;
    let own = list
        .members
        .into_iter()
        .find(|member| member.id == id && !member.client_ur_ls.is_empty())?;
    Some(Identity {
        id: MemberId(id).to_string(),
        name: own.name,
        client_urls: own.client_ur_ls,
    })
}

/// The servers that new connections to an endpoint lead to, if there are several.
pub(crate) async fn sample(members: &Members, connection: &Connection) -> Responders {
    let known = connection.responders.take().filter(|(at, _)| at.elapsed() < SAMPLE_LIFETIME);
    let (at, responders) = match known {
        Some(known) => known,
        None => (Instant::now(), ask(members, connection).await),
    };
    connection.responders.replace(Some((at, responders.clone())));
    responders
}

async fn ask(members: &Members, connection: &Connection) -> Responders {
    let ask_one = async |_| {
        let client = members.reconnect(connection).ok()?;
        let (status, identity) = tokio::join!(client.status(&StatusRequest {}), identity(&client));
        Some((status.ok()?.header?, identity))
    };
    let mut found = Responders::default();
    for (header, identity) in join_all((0..SAMPLED_CONNECTIONS).map(ask_one)).await.into_iter().flatten() {
        found
            .clusters
            .insert(MemberId(header.member_id).to_string(), ClusterId(header.cluster_id).to_string());
        found.identities.extend(identity);
    }
    // A lone server may be replaced or reconfigured while its sample is cached, which would look like a second one.
    // For the same reason, an identity is kept only if the sample itself contradicts it.
    if found.clusters.len() == 1 {
        found.clusters.clear();
    }
    let all = found.identities.clone();
    found
        .identities
        .retain(|one| all.iter().any(|other| other.id == one.id && other != one));
    found
}

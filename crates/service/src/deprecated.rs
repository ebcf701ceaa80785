//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod auth {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `AuthConfig`")]
    pub type Proofs = crate::auth::AuthConfig;
}

pub mod peers {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `LocalIdentity`")]
    pub type Own = crate::peers::LocalIdentity;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `PeerEndpoints`")]
    pub type PeerPages = crate::peers::PeerEndpoints;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `PeerIdentity`")]
    pub use crate::peers::PeerIdentity as Who;

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `preflight`")]
    pub use crate::peers::preflight as beside;
}

pub mod peers_join {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `fetch_existing_cluster`")]
    pub async fn ask(
        config: &config::Config,
        initial: &compat::initial_cluster::InitialCluster,
        peers: &crate::peers::Peers,
    ) -> Result<Option<member::bootstrap::ExistingCluster>, crate::peers::join::JoinError> {
        crate::peers::join::fetch_existing_cluster(config, initial, peers).await
    }
}

pub mod peers_lookout {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `ReceptionReport`")]
    pub type Noted = crate::peers::lookout::ReceptionReport;
}

pub mod peers_preflight {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `check_no_duplicate`")]
    pub async fn check_alone(
        peers: &crate::peers::Peers,
        cluster: &member::cluster::Cluster,
        incarnation: u64,
    ) -> Result<(), String> {
        crate::peers::preflight::check_no_duplicate(peers, cluster, incarnation).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `check_others_have_no_leader`")]
    pub async fn check_given_up(
        peers: &crate::peers::Peers,
        cluster: api::ClusterId,
        others: &[member::cluster::Member],
        timeout: std::time::Duration,
    ) -> Result<(), String> {
        crate::peers::preflight::check_others_have_no_leader(peers, cluster, others, timeout).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `warn_if_flags_differ`")]
    pub fn compare(stored: &member::cluster::Member, name: &str, peer_urls: &[String]) {
        crate::peers::preflight::warn_if_flags_differ(stored, name, peer_urls)
    }
}

pub mod threads_pool {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `MAX_QUEUED_PER_CLIENT`")]
    pub const MOST_WAITING: usize = crate::threads::pool::MAX_QUEUED_PER_CLIENT;
}

impl crate::node::Node {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `read_authorized`")]
    pub async fn answer_to<A, F: Future<Output = Result<A, api::Status>>>(
        &self,
        caller: &crate::auth::Caller,
        check: impl Fn(&member::auth::Auth, &member::auth::AuthInfo) -> Result<(), api::Error>,
        read: impl Fn() -> F,
    ) -> Result<A, api::Status> {
        self.read_authorized(caller, check, read).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `fill_header`")]
    pub fn complete(&self, header: &mut Option<api::pb::etcdserverpb::ResponseHeader>) {
        self.fill_header(header)
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `transfer_leadership`")]
    pub async fn hand_leadership_over(&self) {
        self.transfer_leadership().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `wait_leaving`")]
    pub async fn leaves(&self) {
        self.wait_leaving().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `probe_wal`")]
    pub async fn log_moves(&self) -> Result<(), api::Status> {
        self.probe_wal().await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `simple_token_prefix`")]
    pub fn token_letters(&self) -> String {
        self.simple_token_prefix()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `token_to_forward`")]
    pub async fn token_to_pass_on(&self, caller: &crate::auth::Caller) -> Option<Vec<u8>> {
        self.token_to_forward(caller).await
    }
}

impl crate::peers::Peers {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `probe_incarnation`")]
    pub async fn life(
        &self,
        url: &str,
        cluster: api::ClusterId,
        id: api::MemberId,
        timeout: std::time::Duration,
    ) -> Result<Option<u64>, net::fetch::CallError> {
        self.probe_incarnation(url, cluster, id, timeout).await
    }

    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `identify`")]
    pub async fn who(
        &self,
        url: &str,
        local: crate::peers::LocalIdentity,
        timeout: std::time::Duration,
    ) -> Result<crate::peers::PeerIdentity, net::fetch::CallError> {
        self.identify(url, local, timeout).await
    }
}

impl crate::threads::Client {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `supports_chunked_responses`")]
    pub fn reads_frames(self) -> bool {
        self.supports_chunked_responses()
    }
}

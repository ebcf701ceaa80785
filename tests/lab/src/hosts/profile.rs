//! How the members of a scenario are set up.

use serde::{Deserialize, Serialize};
use testkit::network::address;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Profile {
    #[default]
    Plain,
    /// All clients log in as root, without TLS.
    Passwords,
    /// mTLS on both ports.
    Tls,
    /// Also a round trip of 2 ms between members, and 2 ms more for each fsync.
    Production,
    /// Also RBAC, ext4 volumes, `--auto-join`, a scrub every 3 s, a continuous backup, and a spare host.
    Healing,
}

impl Profile {
    pub(crate) fn has_tls(self) -> bool {
        !matches!(self, Profile::Plain | Profile::Passwords)
    }

    pub(crate) fn has_delays(self) -> bool {
        matches!(self, Profile::Production | Profile::Healing)
    }

    pub(crate) fn url(self, address: impl std::fmt::Display) -> String {
        format!("{}://{address}", if self.has_tls() { "https" } else { "http" })
    }

    pub(crate) fn client_url(self, host: u8) -> String {
        self.url(format!("{}:2379", address(host)))
    }

    pub(crate) fn peer_url(self, host: u8) -> String {
        self.url(format!("{}:2380", address(host)))
    }

    pub(crate) fn initial_cluster(self, hosts: impl IntoIterator<Item = u8>) -> String {
        let entries: Vec<String> = hosts.into_iter().map(|host| format!("m{host}={}", self.peer_url(host))).collect();
        entries.join(",")
    }
}

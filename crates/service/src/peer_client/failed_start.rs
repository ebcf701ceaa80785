//! Tells the other members why this one cannot start, because nothing can ask a process that has exited.

use std::time::Duration;

use config::{Config, InitialCluster};
use futures_util::future::join_all;
use net::Call;
use prost::Message;

use super::calls::{PROTOBUF, Peers};

pub(crate) const PATH: &str = "/members/failed-start";
/// The process exits this much later at most.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The sender may not have read its ID, so it gives its name and peer URLs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FailedStart {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    #[prost(string, tag = "3")]
    pub reason: String,
}

/// A receiver truncates the text, and a truncated command could do harm. So the error gives way to the advice.
pub(crate) fn with_advice(error: String, advice: Option<&str>) -> String {
    /// What the receivers of all releases keep.
    const KEPT_BYTES: usize = 1024;
    const MIN_ERROR_BYTES: usize = 100;
    match advice.map(|advice| format!(".{}{advice}", api::NEXT_STEP)) {
        Some(advice) if advice.len() + MIN_ERROR_BYTES <= KEPT_BYTES => {
            error[..error.floor_char_boundary(KEPT_BYTES - advice.len())].to_owned() + &advice
        }
        _ => error,
    }
}

/// Sends `reason` to the other members of `--initial-cluster`. It is only a hint for the doctor, so errors are ignored.
pub(crate) async fn announce(config: &Config, peers: Peers, reason: String) {
    let Ok(cluster) = InitialCluster::parse(&config.initial_cluster) else {
        return;
    };
    let failure = FailedStart {
        name: config.name.clone(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
        reason,
    };
    let call = Call::post(PATH, PROTOBUF, failure.encode_to_vec());
    let others = cluster.members().iter().filter(|(name, _)| **name != config.name);
    let urls: Vec<String> = others.flat_map(|(_, urls)| urls).map(ToString::to_string).collect();
    join_all(urls.iter().map(|url| peers.request(url, &call, TIMEOUT))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_sent_in_full_or_not_at_all() {
        // One of the two limits falls inside a character.
        for advice in ["run `a`", "run `ab`"] {
            let reason = with_advice("é".repeat(1000), Some(advice));
            assert!(
                reason.len() <= 1024 && reason.ends_with(&format!("é. Next step: {advice}")),
                "{reason}"
            );
        }
        assert_eq!(with_advice("error".to_owned(), Some(&"x".repeat(1000))), "error");
    }
}

//! Ends a call that may take minutes as soon as its peer has stopped responding. TCP alone takes minutes to notice a
//! partition, and never notices a frozen process.

use std::time::Duration;

use net::{Call, CallError};

use super::calls::Peers;

/// The transport responds there from memory. `/version` reads the database, and so waits for a busy disk.
const PROBE_PATH: &str = "/raft/probing";
/// The pause before a probe, and its timeout.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_MISSED_PROBES: u32 = 3;

impl Peers {
    /// Awaits `call` for as long as the member at `url` responds to a request that needs neither its disk nor a quorum.
    /// Any HTTP status counts.
    pub(crate) async fn while_responding<T>(
        &self,
        url: &str,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let responds = || async move { self.request(url, &Call::get(PROBE_PATH), PROBE_INTERVAL).await.is_ok() };
        tokio::select! {
            result = call => result,
            () = await_silence(responds) => Err(CallError::Connection(format!("{url} has stopped responding"))),
        }
    }
}

async fn await_silence<F: Future<Output = bool>>(mut responds: impl FnMut() -> F) {
    let mut missed = 0;
    while missed < MAX_MISSED_PROBES {
        tokio::time::sleep(PROBE_INTERVAL).await;
        missed = if responds().await { 0 } else { missed + 1 };
    }
}

#[cfg(test)]
mod tests {
    use net::{Dialler, TlsSettings, Trust};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_consecutive_missed_probes_are_silence() {
        let mut responses = [false, false, true, false, false, false].into_iter();
        await_silence(|| std::future::ready(responses.next().expect("no further probe"))).await;
        assert_eq!(responses.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_frozen_peer_ends_a_long_call() {
        let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", frozen.local_addr().unwrap());
        let peers = Peers::new(Dialler::new(TlsSettings::default(), Trust::Authorities));
        let call = async {
            tokio::time::sleep(Duration::from_secs(600)).await;
            Ok(())
        };
        let error = peers.while_responding(&url, call).await.unwrap_err();
        assert_eq!(error.to_string(), format!("{url} has stopped responding"));
    }
}

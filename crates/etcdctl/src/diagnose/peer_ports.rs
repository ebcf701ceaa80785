//! Tries the doctor's client certificate at the members' peer ports.
//!
//! A peer port's own certificate is often from a CA that clients do not trust, so it is not verified. That is safe only
//! because the request has no password or token, and the response is used for nothing but the finding.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, Read as _, Write as _};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use api::pb::quorate::MemberInfo;
use dial::{ClientConfig, Endpoint, InsecureServerVerifier};
use doctor::{PeerAccess, PeerPort};
use futures_util::future::join_all;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::{ClientConnection, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::members::{MemberList, Members};

/// A member logs each rejection, so the console must not try at every refresh.
const RESULT_LIFETIME: Duration = Duration::from_secs(300);
const MAX_HEAD_BYTES: usize = 16 << 10;

/// The last result for each URL, and its time.
pub(crate) type PeerPortCache = RefCell<HashMap<String, (Instant, PeerPort)>>;

/// Tries all `https` peer URLs at once, for at most `timeout`. Empty without a client certificate.
pub(crate) async fn try_all(members: &Members, list: &MemberList, timeout: Duration) -> Vec<PeerPort> {
    let has_certificate = |config: &&ClientConfig| config.client_auth_cert_resolver.has_certs();
    let Some(config) = members.tls_config().filter(has_certificate).filter(|_| !timeout.is_zero()) else {
        return Vec::new();
    };
    let try_one = async |(member, url): (&MemberInfo, &String)| {
        let mut port = PeerPort {
            member: member.id.clone(),
            url: url.clone(),
            ..PeerPort::default()
        };
        let known = members.peer_ports.borrow().get(url).cloned();
        if let Some((_, known)) = known.filter(|(at, it)| at.elapsed() < RESULT_LIFETIME && it.member == member.id) {
            return known;
        }
        if let Ok(Ok(())) = tokio::time::timeout(timeout, try_port(config, &list.cluster_id, &mut port)).await {
            members.peer_ports.borrow_mut().insert(url.clone(), (Instant::now(), port.clone()));
        }
        port
    };
    let urls = list
        .members
        .iter()
        .flat_map(|member| member.peer_urls.iter().map(move |url| (member, url)));
    join_all(urls.filter(|(_, url)| url.starts_with("https://")).map(try_one)).await
}

/// Records whether the server asks for a certificate, and whether ours can satisfy it.
#[derive(Debug)]
struct CertificateRequest {
    ours: Arc<dyn ResolvesClientCert>,
    /// Unset until the server asks. `None` if it names only other CAs.
    presented: OnceLock<Option<Arc<CertifiedKey>>>,
}

impl ResolvesClientCert for CertificateRequest {
    fn resolve(&self, ca_names: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // A certificate contains its issuer's name in the same encoding. A match elsewhere in it only costs an attempt.
        let may_be_trusted = |key: &Arc<CertifiedKey>| {
            let is_named = |name: &&[u8]| {
                name.is_empty() || key.cert.iter().any(|der| der.windows(name.len()).any(|part| part == *name))
            };
            ca_names.is_empty() || ca_names.iter().any(is_named)
        };
        self.presented
            .get_or_init(|| self.ours.resolve(ca_names, schemes).filter(may_be_trusted))
            .clone()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

async fn try_port(config: &ClientConfig, cluster_id: &str, port: &mut PeerPort) -> io::Result<()> {
    let endpoint = crate::dialler::endpoint(&port.url, true);
    let request = Arc::new(CertificateRequest {
        ours: config.client_auth_cert_resolver.clone(),
        presented: OnceLock::new(),
    });
    let mut config = config.clone();
    let verifier = InsecureServerVerifier::new(config.crypto_provider().signature_verification_algorithms);
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    config.client_auth_cert_resolver = request.clone();
    // A resumed session asks for no certificate.
    config.resumption = Resumption::disabled();
    let name = dial::server_name(&endpoint.server_name()).map_err(io::Error::other)?;
    let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;

    let response = get_members(&endpoint, &mut tls, &request).await;
    // Another cluster's member can listen at this URL, if it names localhost.
    let header = format!("x-etcd-cluster-id: {cluster_id}");
    let is_this_cluster = |head: &str| head.lines().any(|line| line.eq_ignore_ascii_case(&header));
    port.access = match (request.presented.get(), response) {
        (Some(None), _) => PeerAccess::OtherCa,
        (Some(Some(_)), Err(_)) => PeerAccess::Rejected,
        (Some(Some(_)), Ok(head)) if is_this_cluster(&head) => PeerAccess::Accepted,
        (None, Ok(head)) if is_this_cluster(&head) => PeerAccess::Open,
        (None, Err(error)) => return Err(error),
        (_, Ok(_)) => PeerAccess::Unknown,
    };
    if let (Some(Some(ours)), Some(theirs)) = (request.presented.get(), tls.peer_certificates()) {
        port.serves_our_certificate = ours.cert.first() == theirs.first();
    }
    Ok(())
}

/// Returns the headers of `GET /members`. With TLS 1.3, only a response shows that the certificate was accepted.
///
/// If the server names only other CAs, this disconnects during the handshake, which a TLS stream cannot do. A member
/// would log and count the rejection, as if one of its peers had a wrong certificate.
async fn get_members(
    endpoint: &Endpoint,
    tls: &mut ClientConnection,
    request: &CertificateRequest,
) -> io::Result<String> {
    let mut socket = dial::open(&endpoint.target).await?;
    let get = format!(
        "GET /members HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
        endpoint.authority()
    );
    tls.writer().write_all(get.as_bytes())?;
    let (mut response, mut buffer) = (Vec::new(), vec![0; 4096]);
    while response.len() < MAX_HEAD_BYTES && !matches!(request.presented.get(), Some(None)) {
        let mut output = Vec::new();
        while tls.wants_write() {
            tls.write_tls(&mut output)?;
        }
        socket.write_all(&output).await?;
        let length = socket.read(&mut buffer).await?;
        let mut input = &buffer[..length];
        // Nothing is read after the server has closed the TLS session.
        while tls.read_tls(&mut input)? > 0 && !input.is_empty() {}
        tls.process_new_packets().map_err(io::Error::other)?;
        // This fails with `WouldBlock` after the bytes that have arrived.
        let _ = tls.reader().read_to_end(&mut response);
        if let Some((head, _)) = String::from_utf8_lossy(&response).split_once("\r\n\r\n") {
            return Ok(head.to_owned());
        }
        if length == 0 {
            break;
        }
    }
    Err(io::Error::other("no HTTP response"))
}

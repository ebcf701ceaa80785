//! What the error of a connection shows, and what to check.

/// The port to which a connection failed. The advice names its flags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Client,
    Peer,
}

pub(super) struct Fault {
    /// Phrases of the errors, in lower case. Peers pass their errors on only as text.
    phrases: &'static [&'static str],
    pub meaning: &'static str,
    /// For the client port, and for the peer port.
    advice: [&'static str; 2],
    /// The other side has responded: the member, or a proxy in front of it.
    pub has_response: bool,
}

impl Fault {
    pub(crate) fn advice(&self, port: Port) -> &'static str {
        self.advice[usize::from(port == Port::Peer)]
    }

    /// No packet was sent to the member.
    pub(crate) fn is_about_names(&self) -> bool {
        matches!(self.phrases[0], "proxy" | "lookup")
    }

    /// Neither side got as far as a certificate.
    pub(crate) fn is_about_protocols(&self) -> bool {
        matches!(self.phrases[0], "look like a tls handshake" | "protocol version")
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.phrases[0] == "refused"
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.phrases[0] == "timeout"
    }
}

const fn refusal(phrases: &'static [&'static str], meaning: &'static str, advice: [&'static str; 2]) -> Fault {
    Fault {
        phrases,
        meaning,
        advice,
        has_response: true,
    }
}

const fn silence(phrases: &'static [&'static str], meaning: &'static str, advice: [&'static str; 2]) -> Fault {
    Fault {
        has_response: false,
        ..refusal(phrases, meaning, advice)
    }
}

/// The most telling first.
static FAULTS: [Fault; 19] = [
    refusal(
        &["cluster id mismatch"],
        "The members have different cluster IDs: one began with another --initial-cluster or token, or has other data.",
        ["Compare `etcdctl endpoint status -w json` at each member, and keep all data directories."; 2],
    ),
    refusal(
        &["permanently removed", "failed to find local node"],
        "The other side does not list this member: it was removed, or the other side has an older member list.",
        ["Compare `etcdctl member list` at each member, and keep all data directories."; 2],
    ),
    refusal(
        &["expired", "not yet valid"],
        "TLS handshakes fail: a certificate has expired, or a wrong clock makes it invalid.",
        ["Check the clocks of both sides. If they are right, renew the certificate. With kubeadm, see `kubeadm certs check-expiration`.";
            2],
    ),
    refusal(
        &["does not match any"],
        "TLS handshakes fail: a member connects from an address that its peer certificate does not name: it has another \
         host's certificate, or uses NAT or another interface.",
        ["Compare the address and the certificate's names under \"rejected connection\" in the log, and correct one.";
            2],
    ),
    refusal(
        &["is valid for", "not valid for", "ip sans", "common name field"],
        "TLS handshakes fail: a certificate's subject alternative names lack the host's name or address.",
        [
            "Reissue the member's --cert-file with that name, or connect to a name that it has.",
            "Reissue the --peer-cert-file with the host of that member's peer URL, and with the address from which it \
             connects, which differs under NAT. The log shows that address under \"rejected connection\".",
        ],
    ),
    refusal(
        &["authority", "unknownca"],
        "TLS handshakes fail: one side's certificate is from a CA that the other does not trust.",
        [
            "Compare the issuers of the client's and the member's certificates with --trusted-ca-file and --cacert.",
            "Compare each member's --peer-cert-file with the others' --peer-trusted-ca-file. During a rotation, trust both CAs.",
        ],
    ),
    refusal(
        &["key usage"],
        "TLS handshakes fail: a certificate lacks the extended key usage for its role.",
        [
            "Reissue it: a client needs clientAuth, and a member serverAuth.",
            "Reissue the peer certificate with both serverAuth and clientAuth.",
        ],
    ),
    refusal(
        &["certificate required", "certificaterequired", "provide a certificate"],
        "TLS handshakes fail: the member requires a client certificate, and gets none.",
        [
            "Give the client a certificate, as with --cert and --key.",
            "Set --peer-cert-file and --peer-key-file on all members.",
        ],
    ),
    refusal(
        &["revoked"],
        "TLS handshakes fail: a certificate is revoked.",
        [
            "Replace it, or correct --client-crl-file.",
            "Replace it, or correct --peer-crl-file.",
        ],
    ),
    refusal(
        &["certificate authentication failed"],
        "TLS handshakes fail: the member does not allow a certificate's common name or host name.",
        [
            "Compare it with --client-cert-allowed-cn and --client-cert-allowed-hostname.",
            "Compare it with --peer-cert-allowed-cn and --peer-cert-allowed-hostname.",
        ],
    ),
    refusal(
        &["look like a tls handshake", "invalidcontenttype", "invalid http version"],
        "One side uses TLS, and the other plaintext.",
        [
            "Compare the scheme of the client's endpoint with --listen-client-urls or --listen-metrics-urls.",
            "Compare the scheme in `etcdctl member list` with --listen-peer-urls. `etcdctl member update` changes the former.",
        ],
    ),
    refusal(
        &[
            "protocol version",
            "protocolversion",
            "handshake failure",
            "handshakefailure",
            "incompatible",
        ],
        "TLS handshakes fail: the two sides have no TLS version or cipher suite in common.",
        ["Check --tls-min-version, --tls-max-version and --cipher-suites."; 2],
    ),
    refusal(
        &["tls: ", "alert", "certificate"],
        "TLS handshakes fail.",
        [
            "Check --cacert, --cert and --key, and search the member's log for \"rejected connection\".",
            "Search the members' logs for \"rejected connection\", and compare their peer certificates and CA files.",
        ],
    ),
    silence(
        &["proxy"],
        "The connection goes to the proxy in HTTP_PROXY or HTTPS_PROXY, and fails there.",
        ["Add the members' hosts to NO_PROXY."; 2],
    ),
    silence(
        &["lookup"],
        "The host name does not resolve.",
        [
            "Check the name with `getent hosts NAME`.",
            "Check the peer URL's name with `getent hosts NAME` on the members' hosts.",
        ],
    ),
    silence(
        &["refused"],
        "Nothing listens at that address, or a firewall rejects it.",
        [
            "If the process runs, compare the address with its --listen-client-urls. Otherwise its last log lines say why it \
             exited: see `journalctl -u etcd` or `crictl logs`.",
            "Compare the URL in `etcdctl member list` with its --listen-peer-urls, and check its firewall.",
        ],
    ),
    silence(
        &["no route", "unreachable", "not permitted", "permission denied"],
        "There is no route to that address, or a firewall rejects it.",
        ["Check that the host still has that address, and its routes and firewall."; 2],
    ),
    refusal(
        &[
            "eof",
            "reset by peer",
            "connection was closed",
            "connection closed",
            "closed the connection",
        ],
        "The other side closes the connection: a TLS port that gets plaintext or rejects a certificate, or a proxy whose \
         member is down.",
        ["Check the URL's scheme, and search the member's log for \"rejected connection\"."; 2],
    ),
    silence(
        &["timeout", "timed out"],
        "The packets are dropped: by a firewall, a broken link, or because no host has that address.",
        [
            "Check the firewalls for the client port.",
            "Check the firewalls and routes for the peer port, with `curl -v PEER-URL/version` on the members' hosts.",
        ],
    ),
];

/// The most telling fault among the errors.
pub(super) fn fault<'e>(errors: impl IntoIterator<Item = &'e str>) -> Option<&'static Fault> {
    // An error can include a host name such as `proxy-1.example`, which would match a phrase. So words that look like
    // names or addresses are left out.
    let is_prose = |word: &&str| !word.trim_end_matches(':').contains(['.', '-', ':']);
    let prose = |error: &str| Vec::from_iter(error.split(' ').filter(is_prose)).join(" ").to_lowercase();
    let errors: Vec<String> = errors.into_iter().map(prose).collect();
    let applies = |fault: &&Fault| errors.iter().any(|error| fault.phrases.iter().any(|it| error.contains(it)));
    FAULTS.iter().find(applies)
}

/// Whether a URL can only be reached from its own host.
pub(crate) fn is_local(url: &str) -> bool {
    ["://localhost:", "://127.", "://[::1]", "://0.0.0.0:", "://[::]"]
        .iter()
        .any(|host| url.contains(host))
}

//! What the error of a connection shows, and what to check.

use crate::failure::CONNECTION_CLOSED;

/// The port to which a connection failed. The advice names its flags.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Client,
    Peer,
}

/// The step of a connection that failed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FaultKind {
    /// The name did not resolve, or an HTTP proxy failed. No packet was sent to the member.
    Name,
    Refused,
    NoRoute,
    Timeout,
    /// The two sides do not speak the same protocol, so neither got as far as a certificate.
    Protocol,
    /// The other side responded, and then one side rejected the other.
    Rejected,
}

pub(super) struct Fault {
    kind: FaultKind,
    /// Phrases of the errors, in lower case. Peers pass their errors on only as text.
    phrases: &'static [&'static str],
    /// A sentence without its period.
    summary: &'static str,
    /// Continues that sentence after a colon.
    reason: Option<&'static str>,
    /// For the client port, and for the peer port.
    advice: [&'static str; 2],
}

impl Fault {
    /// What the fault shows, as a sentence.
    pub(crate) fn meaning(&self) -> String {
        match self.reason {
            Some(reason) => format!("{}: {reason}.", self.summary),
            None => format!("{}.", self.summary),
        }
    }

    /// The part of the meaning that says why, for a finding that has already said what fails.
    pub(crate) fn reason(&self) -> Option<&'static str> {
        self.reason
    }

    pub(crate) fn advice(&self, port: Port) -> &'static str {
        self.advice[usize::from(port == Port::Peer)]
    }

    /// The other side has responded: the member, or a proxy in front of it.
    pub(crate) fn has_response(&self) -> bool {
        matches!(self.kind, FaultKind::Protocol | FaultKind::Rejected)
    }

    pub(crate) fn is_about_names(&self) -> bool {
        self.kind == FaultKind::Name
    }

    pub(crate) fn is_about_protocols(&self) -> bool {
        self.kind == FaultKind::Protocol
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.kind == FaultKind::Refused
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.kind == FaultKind::Timeout
    }
}

/// The most telling first.
static FAULTS: [Fault; 19] = [
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["cluster id mismatch"],
        summary: "The members have different cluster IDs",
        reason: Some("one began with another --initial-cluster or token, or has other data"),
        advice: ["Compare `etcdctl endpoint status -w json` at each member, and keep all data directories."; 2],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["permanently removed", "failed to find local node"],
        summary: "The other side does not list this member",
        reason: Some("it was removed, or the other side has an older member list"),
        advice: ["Compare `etcdctl member list` at each member, and keep all data directories."; 2],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["expired", "not yet valid"],
        summary: "TLS handshakes fail",
        reason: Some("a certificate has expired, or a wrong clock makes it invalid"),
        advice: ["Check the clocks of both sides. If they are right, renew the certificate. With kubeadm, see \
                  `kubeadm certs check-expiration`."; 2],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["does not match any"],
        summary: "TLS handshakes fail",
        reason: Some(
            "a member connects from an address that its peer certificate does not name: it has another \
         host's certificate, or uses NAT or another interface",
        ),
        advice: ["Compare the address and the certificate's names under \"rejected connection\" in the log, and \
                  correct one."; 2],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["is valid for", "not valid for", "ip sans", "common name field"],
        summary: "TLS handshakes fail",
        reason: Some("a certificate's subject alternative names lack the host's name or address"),
        advice: [
            "Reissue the member's --cert-file with that name, or connect to a name that it has.",
            "Reissue the --peer-cert-file with the host of that member's peer URL, and with the address from which it \
             connects, which differs under NAT. The log shows that address under \"rejected connection\".",
        ],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["authority", "unknownca"],
        summary: "TLS handshakes fail",
        reason: Some("one side's certificate is from a CA that the other does not trust"),
        advice: [
            "Compare the issuers of the client's and the member's certificates with --trusted-ca-file and --cacert.",
            "Compare each member's --peer-cert-file with the others' --peer-trusted-ca-file. During a rotation, trust both CAs.",
        ],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["key usage"],
        summary: "TLS handshakes fail",
        reason: Some("a certificate lacks the extended key usage for its role"),
        advice: [
            "Reissue it: a client needs clientAuth, and a member serverAuth.",
            "Reissue the peer certificate with both serverAuth and clientAuth.",
        ],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["certificate required", "certificaterequired", "provide a certificate"],
        summary: "TLS handshakes fail",
        reason: Some("the member requires a client certificate, and gets none"),
        advice: [
            "Give the client a certificate, as with --cert and --key.",
            "Set --peer-cert-file and --peer-key-file on all members.",
        ],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["revoked"],
        summary: "TLS handshakes fail",
        reason: Some("a certificate is revoked"),
        advice: [
            "Replace it, or correct --client-crl-file.",
            "Replace it, or correct --peer-crl-file.",
        ],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["certificate authentication failed"],
        summary: "TLS handshakes fail",
        reason: Some("the member does not allow a certificate's common name or host name"),
        advice: [
            "Compare it with --client-cert-allowed-cn and --client-cert-allowed-hostname.",
            "Compare it with --peer-cert-allowed-cn and --peer-cert-allowed-hostname.",
        ],
    },
    Fault {
        kind: FaultKind::Protocol,
        phrases: &["look like a tls handshake", "invalidcontenttype", "invalid http version"],
        summary: "One side uses TLS, and the other plaintext",
        reason: None,
        advice: [
            "Compare the scheme of the client's endpoint with --listen-client-urls or --listen-metrics-urls.",
            "Compare the scheme in `etcdctl member list` with --listen-peer-urls. `etcdctl member update` changes the former.",
        ],
    },
    Fault {
        kind: FaultKind::Protocol,
        phrases: &[
            "protocol version",
            "protocolversion",
            "handshake failure",
            "handshakefailure",
            "incompatible",
        ],
        summary: "TLS handshakes fail",
        reason: Some("the two sides have no TLS version or cipher suite in common"),
        advice: ["Check --tls-min-version, --tls-max-version and --cipher-suites."; 2],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &["tls: ", "alert", "certificate"],
        summary: "TLS handshakes fail",
        reason: None,
        advice: [
            "Check --cacert, --cert and --key, and search the member's log for \"rejected connection\".",
            "Search the members' logs for \"rejected connection\", and compare their peer certificates and CA files.",
        ],
    },
    Fault {
        kind: FaultKind::Name,
        phrases: &["proxy"],
        summary: "The connection goes to the proxy in HTTP_PROXY or HTTPS_PROXY, and fails there",
        reason: None,
        advice: ["Add the members' hosts to NO_PROXY."; 2],
    },
    Fault {
        kind: FaultKind::Name,
        phrases: &["lookup"],
        summary: "The host name does not resolve",
        reason: None,
        advice: [
            "Check the name with `getent hosts NAME`.",
            "Check the peer URL's name with `getent hosts NAME` on the members' hosts.",
        ],
    },
    Fault {
        kind: FaultKind::Refused,
        phrases: &["refused"],
        summary: "Nothing listens at that address, or a firewall rejects it",
        reason: None,
        advice: [
            "If the process runs, compare the address with its --listen-client-urls. Otherwise its last log lines say why it \
             exited: see `journalctl -u etcd` or `crictl logs`.",
            "Compare the URL in `etcdctl member list` with its --listen-peer-urls, and check its firewall.",
        ],
    },
    Fault {
        kind: FaultKind::NoRoute,
        phrases: &["no route", "unreachable", "not permitted", "permission denied"],
        summary: "There is no route to that address, or a firewall rejects it",
        reason: None,
        advice: ["Check that the host still has that address, and its routes and firewall."; 2],
    },
    Fault {
        kind: FaultKind::Rejected,
        phrases: &[
            "eof",
            "reset by peer",
            CONNECTION_CLOSED,
            "connection closed",
            "closed the connection",
        ],
        summary: "The other side closes the connection",
        reason: Some(
            "a TLS port that gets plaintext or rejects a certificate, or a proxy whose \
         member is down",
        ),
        advice: ["Check the URL's scheme, and search the member's log for \"rejected connection\"."; 2],
    },
    Fault {
        kind: FaultKind::Timeout,
        phrases: &["timeout", "timed out"],
        summary: "The packets are dropped",
        reason: Some("by a firewall, a broken link, or because no host has that address"),
        advice: [
            "Check the firewalls for the client port.",
            "Check the firewalls and routes for the peer port, with `curl -v PEER-URL/version` on the members' hosts.",
        ],
    },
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

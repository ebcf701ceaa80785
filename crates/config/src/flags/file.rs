//! Settings that only the configuration file has.

use super::Bind::*;
use super::{Flag, Shown, of_cluster, of_member};

pub(super) const FILE: &[Flag] = &[
    of_cluster(
        "client-transport-security.allowed-cn",
        List(|c| &mut c.client_cert_allowed_cn),
        "",
        "Accept only client certificates with one of these common names (CN); empty disables the check.",
    )
    .shown(Shown::Digest)
    .protects(),
    of_member(
        "client-transport-security.skip-client-san-verification",
        Ignored,
        "",
        "No effect: the SANs of client certificates are never checked against the client's address.",
    ),
    of_member(
        "discovery-config.client.auth.token",
        Text(|c| &mut c.discovery_auth_token),
        "",
        "Auth token for the discovery service, used instead of a user name and password.",
    ),
    of_member(
        "discovery-config.client.max-recv-bytes",
        Int(|c| &mut c.discovery_max_recv_bytes),
        "0",
        "Maximum size of a response from the discovery service, in bytes; 0 means 2 GiB.",
    ),
    of_member(
        "discovery-config.client.max-request-bytes",
        Int(|c| &mut c.discovery_max_request_bytes),
        "0",
        "Maximum size of a request to the discovery service, in bytes; 0 means 2 MiB.",
    ),
    of_member(
        "discovery-config.client.secure.server-name",
        Text(|c| &mut c.discovery_server_name),
        "",
        "Server name to verify in the discovery service's certificate; empty means the endpoint's host.",
    ),
];

//! Settings that only the configuration file has.

use super::Bind::*;
use super::{Flag, flag};

pub(super) const FILE: &[Flag] = &[
    flag(
        "client-transport-security.allowed-cn",
        List(|c| &mut c.client_cert_allowed_cn),
        "",
        "Accept only client certificates with one of these common names (CN); empty disables the check.",
    ),
    flag(
        "client-transport-security.skip-client-san-verification",
        Ignored,
        "",
        "No effect: the SANs of client certificates are never checked against the client's address.",
    ),
    flag(
        "discovery-config.client.auth.token",
        Text(|c| &mut c.discovery_auth_token),
        "",
        "Auth token for the discovery service, used instead of a user name and password.",
    ),
    flag(
        "discovery-config.client.max-recv-bytes",
        Int(|c| &mut c.discovery_max_recv_bytes),
        "0",
        "Maximum size of a response from the discovery service, in bytes; 0 means 2 GiB.",
    ),
    flag(
        "discovery-config.client.max-request-bytes",
        Int(|c| &mut c.discovery_max_request_bytes),
        "0",
        "Maximum size of a request to the discovery service, in bytes; 0 means 2 MiB.",
    ),
    flag(
        "discovery-config.client.secure.server-name",
        Text(|c| &mut c.discovery_server_name),
        "",
        "Server name to verify in the discovery service's certificate; empty means the endpoint's host.",
    ),
];

//! The command and flag tables of `etcd gateway` and `etcd grpc-proxy`.

use std::ffi::OsString;

use compat::cobra::{Command, Flag, Kind, Values};
use config::{Exit, print_stderr, print_stdout};

/// Runs a command to completion.
pub(crate) type Run = fn(&Values) -> Exit;

/// The subcommands of `etcd`. Without one, it runs a member, whose flags are defined in the `config` crate.
pub static ETCD: Command<Run> = Command {
    whole_names: true,
    commands: &[
        Command {
            commands: &[Command {
                flags: GATEWAY,
                run: Some(super::gateway::start),
                ..Command::new("start", "Starts the TCP gateway")
            }],
            ..Command::new("gateway <subcommand>", "Forwards TCP connections to the members of a cluster")
        },
        Command {
            commands: &[Command {
                flags: PROXY,
                run: Some(super::grpc::start),
                ..Command::new("start", "Starts the gRPC proxy")
            }],
            ..Command::new(
                "grpc-proxy <subcommand>",
                "Proxies gRPC requests to a cluster, coalescing watches and caching serializable reads",
            )
        },
    ],
    ..Command::new("etcd", "A distributed, reliable key-value store")
};

const DISCOVERY_SRV: Flag = Flag::new(
    "discovery-srv",
    Kind::Text,
    "",
    "Domain whose DNS SRV records list the cluster's client URLs; empty uses --endpoints",
);
const DISCOVERY_SRV_NAME: Flag = Flag::new(
    "discovery-srv-name",
    Kind::Text,
    "",
    "Suffix of the service name in DNS SRV queries; empty means none",
);

const GATEWAY: &[Flag] = &[
    DISCOVERY_SRV,
    DISCOVERY_SRV_NAME,
    Flag::new(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "Members to forward connections to, comma-separated",
    ),
    Flag::new(
        "insecure-discovery",
        Kind::Bool,
        "false",
        "Also accept SRV records of endpoints without TLS, and skip the reachability check",
    ),
    Flag::new("listen-addr", Kind::Text, "127.0.0.1:23790", "Address to listen on, as HOST:PORT"),
    Flag::new(
        "retry-delay",
        Kind::Duration,
        "1m0s",
        "Delay before retrying an unreachable member; 0 means 5m",
    ),
    Flag::new(
        "trusted-ca-file",
        Kind::Text,
        "",
        "CA file for SRV discovery. It must load, but the gateway does not verify the members' certificates",
    ),
];

const PROXY: &[Flag] = &[
    Flag::new(
        "advertise-client-url",
        Kind::Text,
        "127.0.0.1:23790",
        "Address advertised to clients in the member list; empty advertises the cluster's members",
    ),
    Flag::new(
        "auto-tls",
        Kind::Bool,
        "false",
        "Serve TLS with a generated self-signed certificate",
    ),
    Flag::new("cacert", Kind::Text, "", "CA file for verifying the cluster's server certificates"),
    Flag::new(
        "cert",
        Kind::Text,
        "",
        "Client certificate file for connections to the cluster; its common name (CN) must be empty",
    ),
    Flag::new(
        "cert-file",
        Kind::Text,
        "",
        "Server certificate file for TLS connections from clients",
    ),
    Flag::new(
        "client-crl-file",
        Kind::Text,
        "",
        "Certificate revocation list (CRL) file for client certificates; empty disables the check",
    ),
    Flag::new(
        "data-dir",
        Kind::Text,
        "default.proxy",
        "Directory for the certificate that --auto-tls generates",
    ),
    Flag::new("debug", Kind::Bool, "false", "Log at debug level"),
    Flag::new(
        "dial-keepalive-time",
        Kind::Duration,
        "0s",
        "Interval between keepalive pings to the cluster; 0 disables them",
    ),
    Flag::new(
        "dial-keepalive-timeout",
        Kind::Duration,
        "20s",
        "Timeout for the cluster's response to a keepalive ping",
    ),
    DISCOVERY_SRV,
    DISCOVERY_SRV_NAME,
    Flag::new(
        "enable-pprof",
        Kind::Bool,
        "false",
        "Serve /debug/pprof/ for compatibility; the profiles are empty",
    ),
    Flag::new(
        "endpoints",
        Kind::List,
        "127.0.0.1:2379",
        "Client endpoints of the cluster, comma-separated",
    ),
    Flag::new(
        "endpoints-auto-sync-interval",
        Kind::Duration,
        "0s",
        "Interval for refreshing the endpoints from the cluster's member list; 0 disables it",
    ),
    Flag::new("experimental-enable-grpc-logging", Kind::Bool, "false", "Log each gRPC call"),
    Flag::new(
        "experimental-leasing-prefix",
        Kind::Text,
        "",
        "Key prefix for ownership records that let the proxy serve linearizable reads from its cache; empty disables \
         leasing",
    ),
    Flag::new(
        "experimental-serializable-ordering",
        Kind::Bool,
        "false",
        "Keep serializable reads monotonic: never return an older revision than an earlier read did",
    ),
    Flag::new(
        "grpc-keepalive-interval",
        Kind::Duration,
        "2h0m0s",
        "Interval between keepalive pings to idle clients; 0 means 2h",
    ),
    Flag::new(
        "grpc-keepalive-min-time",
        Kind::Duration,
        "5s",
        "Minimum interval allowed between a client's keepalive pings; 0 means 5s",
    ),
    Flag::new(
        "grpc-keepalive-timeout",
        Kind::Duration,
        "20s",
        "Timeout for a client's response to a keepalive ping; 0 means 20s",
    ),
    Flag::new(
        "insecure-discovery",
        Kind::Bool,
        "false",
        "Also accept SRV records of endpoints without TLS, and skip the reachability check",
    ),
    Flag::new(
        "insecure-skip-tls-verify",
        Kind::Bool,
        "false",
        "Do not verify the cluster's server certificates (insecure; for tests only)",
    ),
    Flag::new("key", Kind::Text, "", "Private key file for --cert"),
    Flag::new("key-file", Kind::Text, "", "Private key file for --cert-file"),
    Flag::new("listen-addr", Kind::Text, "127.0.0.1:23790", "Address to listen on, as HOST:PORT"),
    Flag::new(
        "listen-cipher-suites",
        Kind::List,
        "",
        "TLS 1.2 cipher suites accepted from clients, comma-separated; empty means all supported suites",
    ),
    Flag::new(
        "max-concurrent-streams",
        Kind::Uint32,
        "4294967295",
        "Maximum number of concurrent streams per client connection",
    ),
    Flag::new(
        "max-recv-bytes",
        Kind::Int,
        "2147483647",
        "Maximum size of a response from the cluster, in bytes; 0 means 2 GiB",
    ),
    Flag::new(
        "max-send-bytes",
        Kind::Int,
        "1572864",
        "Maximum size of a request to the cluster, in bytes; 0 means 2 MiB",
    ),
    Flag::new(
        "metrics-addr",
        Kind::Text,
        "",
        "Additional URL that serves the metrics and health endpoints; empty means none",
    ),
    Flag::new(
        "namespace",
        Kind::Text,
        "",
        "Prefix added to every key in requests and removed from responses; empty means none",
    ),
    Flag::new(
        "permit-without-stream",
        Kind::Bool,
        "false",
        "Send keepalive pings to the cluster even when no request is in flight",
    ),
    Flag::new(
        "resolver-prefix",
        Kind::Text,
        "",
        "Key prefix under which the proxy registers itself for discovery; empty disables registration",
    ),
    Flag::new(
        "resolver-ttl",
        Kind::Int,
        "0",
        "TTL of the proxy's registration, in seconds; must be at least 1 with --resolver-prefix",
    ),
    Flag::new(
        "self-signed-cert-validity",
        Kind::Uint,
        "1",
        "Validity of the certificate that --auto-tls generates, in years",
    ),
    Flag::new(
        "tls-max-version",
        Kind::Text,
        "",
        "Maximum TLS version for clients: TLS1.2 or TLS1.3; empty means TLS1.3",
    ),
    Flag::new(
        "tls-min-version",
        Kind::Text,
        "TLS1.2",
        "Minimum TLS version for clients: TLS1.2 or TLS1.3",
    ),
    Flag::new(
        "trusted-ca-file",
        Kind::Text,
        "",
        "CA file for verifying client certificates; setting it requires mutual TLS (mTLS)",
    ),
];

/// Runs the subcommand in `arguments`, which start with the program name. Returns `None` if there is no subcommand.
pub fn run_subcommand(arguments: &[String]) -> Option<Exit> {
    let args: Vec<OsString> = arguments.iter().skip(1).map(OsString::from).collect();
    let first = args.first()?;
    ETCD.commands.iter().find(|command| first == command.name())?;
    let output = match ETCD.call(&args) {
        Ok(call) => return Some((call.run)(&call.flags)),
        Err(output) => output,
    };
    print_stdout(&output.stdout);
    print_stderr(&output.stderr);
    let Some(error) = output.error else { return Some(Exit::OK) };
    // As in etcd, the error is repeated after the usage, without a trailing newline.
    print_stderr(error.first_line());
    Some(Exit::REFUSED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_match_the_contract() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/contract/etcd-subcommand-flags.tsv");
        let text = std::fs::read_to_string(path).unwrap();
        let wanted: Vec<Vec<&str>> = text.lines().skip(1).map(|line| line.split('\t').take(5).collect()).collect();
        let mut ours = Vec::new();
        for command in ETCD.commands {
            let path = match command.name() {
                "gateway" => "etcd gateway start",
                _ => "etcd grpc-proxy start",
            };
            let flags = command.commands[0].flags.iter();
            ours.extend(flags.map(|flag| vec![path, flag.name, "", flag.kind.name(), flag.default]));
        }
        assert_eq!(ours, wanted);
    }
}

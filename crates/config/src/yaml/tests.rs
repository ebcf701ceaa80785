//! Compares the parsing of configuration files with etcd's.

use super::*;

fn error(text: &str) -> String {
    parse(text.as_bytes()).unwrap_err().to_string()
}

#[test]
fn reads_settings() {
    let config = parse(
        b"name: '7'\nHeartbeat-Interval: 1e2\nlisten-client-urls: http://127.0.0.1:2,http://127.0.0.1:1\nlog-outputs: \
          [stdout, a.log]\nbackend-batch-interval: 5000000\nclient-transport-security:\n  cert-file: c.pem\n  \
          client-cert-auth: on\nsocket-options:\n  reuse-port: true\nquota-backend-bytes: 8589934592\nnosuch: {a: \
          [1]}\nhost-whitelist: a,b\ncors: '*'\nv2-deprecation: anything\nfeature-gates: AllBeta=false\nmax-wals: ~\n",
    )
    .unwrap();
    assert_eq!(config.name, "7");
    assert_eq!(config.heartbeat_interval, 100);
    assert_eq!(
        config.listen_client_urls.iter().map(|u| u.to_string()).collect::<Vec<_>>(),
        ["http://127.0.0.1:1", "http://127.0.0.1:2"]
    );
    assert_eq!(
        config.log_outputs.iter().map(String::as_str).collect::<Vec<_>>(),
        ["a.log", "stdout"]
    );
    assert_eq!(config.batch_interval(), std::time::Duration::from_millis(5));
    assert!(config.client_cert_auth && config.socket_reuse_port && config.cert_file == "c.pem");
    assert_eq!(config.quota_bytes(), Some(8 << 30));
    assert_eq!(config.host_whitelist.len(), 2);
    assert!(!config.feature_gates.is_on("FastLeaseKeepAlive"));
    assert_eq!(config.max_wals, 5);
}

#[test]
fn a_backup_period_without_a_unit_is_refused() {
    assert_eq!(
        error("backup-keep: 14"),
        "backup-keep: 14 would be 14 nanoseconds; add a unit, as in 14h or 14d"
    );
    assert_eq!(parse(b"backup-keep: 14d").unwrap().backup_keep.to_string(), "336h0m0s");
}

/// The value that the file `text` gives to `flag`, in command-line syntax.
fn flag_value(text: &str, flag: &str) -> String {
    let mut config = parse(text.as_bytes()).unwrap_or_else(|error| panic!("{text}: {error}"));
    flags::find(flag).unwrap().text(&mut config)
}

/// A file that sets only `key`, in which dots separate nested maps.
fn file_with(key: &str, value: &str) -> String {
    match key.split_once('.') {
        Some((section, rest)) => format!("{section}: {{{}}}", file_with(rest, value)),
        None => format!("{key}: {value}"),
    }
}

#[test]
fn every_duration_accepts_a_unit_or_nanoseconds() {
    let mut checked = 0;
    for flag in flags::all().filter(|flag| matches!(flag.bind, Bind::Duration(_) | Bind::Period(_))) {
        let Some(key) = flag.yaml_key() else { continue };
        for (value, expected) in [("90m", "1h30m0s"), ("'1.5s'", "1.5s"), ("2d", "48h0m0s"), ("7000000000", "7s")] {
            assert_eq!(flag_value(&file_with(key, value), flag.name), expected, "{key}: {value}");
        }
        checked += 1;
    }
    assert!(checked >= 18, "only {checked} durations were found");
    assert_eq!(flag_value("experimental-corrupt-check-time: 5m", "corrupt-check-time"), "5m0s");
}

#[test]
fn keys_in_milliseconds_or_seconds_accept_a_unit() {
    for (key, value, expected) in [
        ("heartbeat-interval", "250ms", "250"),
        ("election-timeout", "2.5s", "2500"),
        ("auth-token-ttl", "10m", "600"),
    ] {
        assert_eq!(flag_value(&file_with(key, value), key), expected, "{key}: {value}");
    }
}

#[test]
fn a_duration_is_never_rounded() {
    // Rounded down to 0, this would mean the default of five minutes.
    assert_eq!(
        error("auth-token-ttl: 500ms"),
        "auth-token-ttl: cannot use 500ms; give a positive multiple of 1s"
    );
    assert_eq!(
        error("election-timeout: -1s"),
        "election-timeout: cannot use -1s; give a positive multiple of 1ms"
    );
}

#[test]
fn a_bare_number_keeps_its_unit() {
    assert_eq!(flag_value("scrub-interval: 3600", "scrub-interval"), "3.6µs");
    assert_eq!(flag_value("election-timeout: 3600", "election-timeout"), "3600");
    assert_eq!(flag_value("auth-token-ttl: 3600", "auth-token-ttl"), "3600");
}

#[test]
fn warns_of_a_number_that_seems_to_lack_its_unit() {
    for (key, value, warns) in [
        ("scrub-interval", "3600", true),
        ("scrub-interval", "3600000", true),
        ("scrub-interval", "3600000000000", false),
        ("scrub-interval", "0", false),
        ("discovery-config.client.dial-timeout", "5", true),
        ("backend-batch-interval", "1000000", false),
        ("backend-batch-interval", "500us", false),
        ("election-timeout", "1000", false),
    ] {
        let contents = contents(file_with(key, value).as_bytes()).unwrap();
        let has_warning = contents.missing_units.iter().any(|missing| missing.key == key);
        assert_eq!(has_warning, warns, "{key}: {value}");
    }
}

#[test]
fn a_mistyped_duration_is_told_the_units() {
    for (key, value) in [
        ("scrub-interval", "1hr"),
        ("scrub-interval", "3600"),
        ("backup-keep", "14 days"),
        ("election-timeout", "2sec"),
    ] {
        assert_eq!(
            error(&format!("{key}: '{value}'")),
            format!(
                "{key}: \"{value}\" is not a valid duration; write a number and a unit (ns, us, ms, s, m, h, d or w), as in 90s"
            )
        );
    }
}

#[test]
fn other_strings_are_not_durations() {
    for text in ["scrub-interval: hourly", "max-wals: 5s"] {
        assert!(error(text).contains("cannot unmarshal string"), "{text}");
    }
}

#[test]
fn an_empty_file_means_defaults() {
    let config = parse(b"").unwrap();
    assert_eq!((config.name.as_str(), config.initial_cluster_state.as_str()), ("default", "new"));
}

#[test]
fn rejects_with_gos_messages() {
    let type_error = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal ";
    for (text, message) in [
        (
            "heartbeat-interval: abc",
            "string into Go struct field configYAML.Config.heartbeat-interval of type uint",
        ),
        (
            "heartbeat-interval: -1",
            "number -1 into Go struct field configYAML.Config.heartbeat-interval of type uint",
        ),
        ("pre-vote: 1", "number into Go struct field configYAML.Config.pre-vote of type bool"),
        (
            "log-outputs: stderr",
            "string into Go struct field configYAML.Config.log-outputs of type []string",
        ),
        (
            "log-outputs: [1]",
            "number into Go struct field configYAML.Config.log-outputs of type string",
        ),
        (
            "name: x\nname: [a]",
            "array into Go struct field configYAML.Config.name of type string",
        ),
        (
            "listen-peer-urls: [a]",
            "array into Go struct field configYAML.configJSON.listen-peer-urls of type string",
        ),
        (
            "max-concurrent-streams: 4294967296",
            "number 4294967296 into Go struct field configYAML.Config.max-concurrent-streams of type uint32",
        ),
        (
            "discovery-config: {client: {dial-timeout: x}}",
            "string into Go struct field ConfigSpec.Config.discovery-config.client.dial-timeout of type time.Duration",
        ),
        (
            "client-transport-security: {auto-tls: 1}",
            "number into Go struct field securityConfig.configJSON.client-transport-security.auto-tls of type bool",
        ),
        ("just words", "string into Go value of type embed.configYAML"),
        (
            "initial-cluster-token: 1.10",
            "number into Go struct field configYAML.Config.initial-cluster-token of type string",
        ),
        ("name: yes", "bool into Go struct field configYAML.Config.name of type string"),
        (
            "quota-backend-bytes: 99999999999999999999999",
            "number 1e+23 into Go struct field configYAML.Config.quota-backend-bytes of type int64",
        ),
        (
            "quota-backend-bytes: 1:30",
            "string into Go struct field configYAML.Config.quota-backend-bytes of type int64",
        ),
        (
            "discovery-config: {client: {auth: {token: 7}}}",
            "number into Go struct field AuthConfig.Config.discovery-config.client.auth.token of type string",
        ),
        (
            "client-transport-security: {allowed-cn: x}",
            "string into Go struct field securityConfig.configJSON.client-transport-security.allowed-cn of type \
             []string",
        ),
        (
            "v2-deprecation: [gone]",
            "array into Go struct field configYAML.Config.v2-deprecation of type config.V2DeprecationEnum",
        ),
    ] {
        assert_eq!(error(text), format!("{type_error}{message}"), "{text}");
    }
    assert_eq!(
        error("name: [unclosed\n"),
        "error converting YAML to JSON: yaml: line 1: did not find expected ',' or ']'"
    );
    assert_eq!(
        error("\tname: x\n"),
        "error converting YAML to JSON: yaml: found character that cannot start any token"
    );
    assert_eq!(error("feature-gates: Nosuch=true"), "unrecognized feature gate: Nosuch");
    assert_eq!(
        error("advertise-client-urls: bad"),
        "unexpected error setting up advertise-peer-urls: URL scheme must be http, https, unix, or unixs: bad"
    );
}

#[test]
fn settings_without_a_flag() {
    let config = parse(
        b"client-transport-security: {allowed-cn: [operator], skip-client-san-verification: true}\ndiscovery-config: \
          {client: {max-recv-bytes: 7, max-request-bytes: 8, secure: {server-name: a}, auth: {token: t}}}\n",
    )
    .unwrap();
    assert_eq!(config.client_cert_allowed_cn, ["operator"]);
    assert_eq!((config.discovery_max_recv_bytes, config.discovery_max_request_bytes), (7, 8));
    assert_eq!(
        (config.discovery_server_name.as_str(), config.discovery_auth_token.as_str()),
        ("a", "t")
    );
}

#[test]
fn no_key_is_silently_ignored() {
    let text =
        "name: m\nsnapshot_count: 7\nclient-transport-security:\n  crl-file: x\n  cert-file: z\n---\nmax-wals: 7\n";
    let contents = contents(text.as_bytes()).unwrap();
    let unknown: Vec<(&str, usize)> = contents.unknown.iter().map(|(key, node)| (key.as_str(), node.line)).collect();
    assert_eq!(unknown, [("client-transport-security.crl-file", 4), ("snapshot_count", 2)]);
    assert_eq!((contents.rest, contents.config.max_wals), (Some(7), 5));
    assert_eq!(
        error("ClientTLSInfo: {CRLFile: x}"),
        "\"ClientTLSInfo\" is an internal field of etcd's Go configuration and cannot be set here: use \
         client-transport-security, or flags"
    );
    assert_eq!(error("peer-transport-security:\n"), "invalid peer-transport-security");
}

#[test]
fn errors_have_key_and_line() {
    for (text, key, line) in [
        ("name: m\nheartbeat-interval: x\n", "heartbeat-interval", Some(2)),
        (
            "a: &a {cert-file: 7}\nclient-transport-security:\n  <<: *a\n",
            "client-transport-security.cert-file",
            Some(1),
        ),
        ("name: m\n\nlisten-peer-urls: bad\n", "listen-peer-urls", Some(3)),
        ("name: m\nfeature-gates: Nosuch=true\n", "feature-gates", Some(2)),
        ("name: m\nname: [\n", "", Some(3)),
    ] {
        let error = parse(text.as_bytes()).unwrap_err();
        assert_eq!((error.key.as_str(), error.line), (key, line), "{text}");
    }
}

/// The expected results were recorded from the log of etcd 3.7.4.
#[test]
fn values_match_etcd() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/config/values.tsv");
    let table = std::fs::read_to_string(path).unwrap();
    let mut mismatches = Vec::new();
    for row in table.lines().skip(1) {
        let [text, setting, value] = row.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        let unquoted = |json: &str| serde_json::from_str::<String>(json).unwrap();
        // etcd refuses a duration or a size with a unit. `docs/reference/differences.md` lists this difference.
        let expected = match unquoted(text).trim_end() {
            "quota-backend-bytes: 10GB" | "quota-backend-bytes: 8G" => ("taken", String::new()),
            "corrupt-check-time: 5s" | "corrupt-check-time: '5s'" | "corrupt-check-time: 1m" => {
                ("taken", String::new())
            }
            _ => (setting, unquoted(value)),
        };
        let ours = match parse(unquoted(text).as_bytes()) {
            Err(error) => ("refused", error.to_string()),
            Ok(_) if setting == "refused" => ("taken", String::new()),
            Ok(mut config) => (setting, flags::find(setting).unwrap().text(&mut config)),
        };
        if ours != expected {
            mismatches.push(format!("{row}\n    ours: {ours:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

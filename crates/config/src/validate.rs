//! Validates the settings, and installs the logger. `startup` checks the data directory and the certificates.
//!
//! The messages are etcd's, and so is the order, because only the first failure is reported.

use super::Config;
use crate::feature_gates::Feature;
use compat::duration::GoDuration;
use compat::strconv::quote;
use compat::url::{self, Url};
use telemetry::log::{self, Format, Level, Logger, Rotation, Sinks, field};

const MAX_ELECTION_MS: u64 = 50_000;
/// The default of `--name`, which several members could end up sharing.
const DEFAULT_NAME: &str = "default";
/// The sampling rate is per million.
const MAX_SAMPLING_RATE: i64 = 1_000_000;
const MAX_LEADER_PRIORITY: u64 = 100;
const MAX_ZONE_BYTES: usize = 253;

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// With etcd's message.
    #[error("{text}")]
    Setting { flags: Vec<&'static str>, text: String },
    /// Client listeners without advertised client URLs. etcd logs an additional line for this error.
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    AdvertiseClientUrls,
    /// An unknown log level. etcd panics on it, and exits with status 2.
    #[error("unrecognized level: {}", quote(.0))]
    LogLevel(String),
}

impl Invalid {
    pub(crate) fn new(flags: &[&'static str], text: impl ToString) -> Invalid {
        Invalid::Setting {
            flags: flags.to_vec(),
            text: text.to_string(),
        }
    }

    /// The settings that the error is about.
    pub(crate) fn flags(&self) -> &[&'static str] {
        match self {
            Invalid::Setting { flags, .. } => flags,
            Invalid::AdvertiseClientUrls => &["advertise-client-urls", "listen-client-urls"],
            Invalid::LogLevel(_) => &["log-level"],
        }
    }
}

pub(crate) fn invalid<T>(flags: &[&'static str], text: impl ToString) -> Result<T, Invalid> {
    Err(Invalid::new(flags, text))
}

/// Validates all settings. The logger that they describe is installed first, so that it receives the warnings.
///
/// # Errors
/// The first invalid setting.
pub(super) fn check(config: &Config) -> Result<(), Invalid> {
    log::install(logger(config)?);
    check_urls(config)?;
    check_bootstrap(config)?;
    check_raft_timing(config)?;
    if !config.listen_client_urls.is_empty() && config.advertise_client_urls.is_empty() {
        return Err(Invalid::AdvertiseClientUrls);
    }
    match config.auto_compaction_mode.as_str() {
        "periodic" | "revision" => {}
        "" => return invalid(&["auto-compaction-mode"], "undefined auto-compaction-mode"),
        mode => return invalid(&["auto-compaction-mode"], format!("unknown auto-compaction-mode {}", quote(mode))),
    }
    check_tracing(config)?;
    check_gates(config)?;
    check_backup(config)?;
    check_audit(config)?;
    check_placement(config)?;
    check_auto_join(config)?;
    check_shadow(config)?;
    if !["", "3.5", "3.6", "3.7"].contains(&&*config.max_cluster_version) {
        let version = quote(&config.max_cluster_version);
        return invalid(
            &["max-cluster-version"],
            format!("--max-cluster-version must be 3.5, 3.6 or 3.7 (set to {version})"),
        );
    }
    if config.compact_hash_check_time <= GoDuration::default() {
        return invalid(
            &["compact-hash-check-time"],
            format!("--compact-hash-check-time must be >0 (set to {})", config.compact_hash_check_time),
        );
    }
    if config.name == DEFAULT_NAME {
        log::warn(
            "it isn't recommended to use default name, please set a value for --name. \
             Note that etcd might run into issue when multiple members have the same default name",
            &[field("name", &config.name)],
        );
    }
    check_tls_versions(&config.tls_min_version, &config.tls_max_version, &config.cipher_suites)
}

/// A join needs no user, so only a certificate can authorize it.
fn check_auto_join(config: &Config) -> Result<(), Invalid> {
    let has_certificates = !config.peer_trusted_ca_file.is_empty() && !config.peer_cert_file.is_empty();
    let is_authenticated = has_certificates && config.listen_peer_urls.iter().all(|url| url.is_secure());
    if config.auto_join && !is_authenticated && !config.auto_join_insecure {
        return invalid(
            &["auto-join"],
            "--auto-join needs https peer URLs, --peer-cert-file and --peer-trusted-ca-file; on a trusted network, add \
             --auto-join-insecure to do without them",
        );
    }
    if config.auto_join && !config.discovery_endpoints.is_empty() {
        return invalid(
            &["auto-join", "discovery-endpoints"],
            "--auto-join cannot be combined with --discovery-endpoints; use --initial-cluster",
        );
    }
    Ok(())
}

/// Each of these settings could make a shadow a voter, or let it change its cluster.
fn check_shadow(config: &Config) -> Result<(), Invalid> {
    if config.shadow && (config.auto_join || config.force_new_cluster) {
        return invalid(
            &["shadow", "auto-join", "force-new-cluster"],
            "--shadow cannot be combined with --auto-join or --force-new-cluster",
        );
    }
    if config.shadow && !config.bootstrap_auth_dir.is_empty() {
        return invalid(
            &["shadow", "bootstrap-auth-dir"],
            "--shadow cannot be combined with --bootstrap-auth-dir",
        );
    }
    if config.shadow && config.initial_cluster_state != "existing" {
        return invalid(
            &["shadow", "initial-cluster-state"],
            "--shadow needs --initial-cluster-state=existing: add the member with etcdctl member add --learner, and use \
             the settings that it prints",
        );
    }
    Ok(())
}

fn check_placement(config: &Config) -> Result<(), Invalid> {
    let (priority, zone) = (config.leader_priority, &config.zone);
    if priority > MAX_LEADER_PRIORITY {
        return invalid(
            &["leader-priority"],
            format!("--leader-priority must be from 0 to {MAX_LEADER_PRIORITY} (set to {priority})"),
        );
    }
    if zone.len() > MAX_ZONE_BYTES || zone.chars().any(char::is_control) {
        let zone = quote(zone);
        return invalid(
            &["zone"],
            format!("--zone must have at most {MAX_ZONE_BYTES} bytes and no control character (set to {zone})"),
        );
    }
    Ok(())
}

/// The logger that `--log-level`, `--log-format` and `--log-outputs` describe.
fn logger(config: &Config) -> Result<Logger, Invalid> {
    match config.logger.as_str() {
        "zap" => {}
        "capnslog" => return invalid(&["logger"], "--logger=capnslog is removed in v3.5"),
        other => return invalid(&["logger"], format!("unknown logger option {}", quote(other))),
    }
    let outputs = &config.log_outputs;
    if outputs.len() > 1 && outputs.contains("default") {
        return invalid(&["log-outputs"], "multi logoutput for \"default\" is not supported yet");
    }
    let rotation = if config.enable_log_rotation {
        Some(rotation(config)?)
    } else {
        None
    };
    let level = Level::parse(&config.log_level).ok_or_else(|| Invalid::LogLevel(config.log_level.clone()))?;
    let format = match config.log_format.as_str() {
        "json" | "" => Format::Json,
        "console" => Format::Console,
        other => {
            return invalid(
                &["log-format"],
                format!("unknown log format: {other}, supported values json, console"),
            );
        }
    };
    // The member could not write to a log file that another user's check has created.
    if config.check_config {
        return Ok(Logger::new(Level::Warn, Format::Console, Sinks::stderr()));
    }
    let sinks = if outputs.is_empty() {
        Sinks::stderr()
    } else {
        Sinks::open(outputs.iter().map(String::as_str), rotation).or_else(|error| invalid(&["log-outputs"], error))?
    };
    Ok(Logger::new(level, format, sinks))
}

fn rotation(config: &Config) -> Result<Rotation, Invalid> {
    let files = config
        .log_outputs
        .iter()
        .filter(|output| !matches!(output.as_str(), "default" | "stderr" | "stdout"))
        .count();
    // Standard streams are not rotated, and may be listed together with one file.
    if files > 1 || files == 0 && config.log_outputs.len() <= 1 {
        return invalid(
            &["log-outputs"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        );
    }
    let json = &config.log_rotation_config_json;
    Rotation::parse(json).or_else(|error| match json.trim_start().chars().next() {
        None => invalid(
            &["log-rotation-config-json"],
            "improperly formatted log rotation config: unexpected end of JSON input",
        ),
        Some(_) if error.is_data() => {
            invalid(&["log-rotation-config-json"], format!("invalid log rotation config: {error}"))
        }
        // Go names the offending character. For text that is not JSON at all, that is the first one.
        Some(first) if error.is_syntax() && error.column() <= 1 => invalid(
            &["log-rotation-config-json"],
            format!(
                "improperly formatted log rotation config: invalid character '{first}' looking for beginning of value"
            ),
        ),
        _ => invalid(
            &["log-rotation-config-json"],
            format!("improperly formatted log rotation config: {error}"),
        ),
    })
}

fn check_urls(config: &Config) -> Result<(), Invalid> {
    let bound = |flag, urls: &[Url]| url::check_bind(urls).or_else(|error| invalid(&[flag], error));
    bound("listen-peer-urls", &config.listen_peer_urls)?;
    bound("listen-client-urls", &config.listen_client_urls)?;
    bound("listen-client-http-urls", &config.listen_client_http_urls)?;
    if config.listen_client_http_urls.is_empty() {
        log::warn(
            "Running http and grpc server on single port. This is not recommended for production.",
            &[],
        );
    }
    bound("listen-metrics-urls", &config.listen_metrics_urls)?;
    let advertised = |flag: &'static str, urls: &[Url]| match url::check_advertised(urls) {
        Ok(()) => Ok(()),
        Err(error) => {
            let list: Vec<String> = urls.iter().map(Url::to_string).collect();
            invalid(
                &[flag],
                format!("--{flag} {} must be \"host:port\" ({error})", quote(&list.join(","))),
            )
        }
    };
    advertised("initial-advertise-peer-urls", &config.initial_advertise_peer_urls)?;
    advertised("advertise-client-urls", &config.advertise_client_urls)
}

/// Checks that at most one bootstrap method is set, and that its settings are complete.
fn check_bootstrap(config: &Config) -> Result<(), Invalid> {
    if !matches!(config.initial_cluster_state.as_str(), "new" | "existing") {
        return invalid(
            &["initial-cluster-state"],
            format!("unexpected clusterState {}", quote(&config.initial_cluster_state)),
        );
    }
    let methods = [
        !config.initial_cluster.is_empty(),
        !config.discovery_srv.is_empty(),
        !config.discovery_endpoints.is_empty(),
    ];
    if methods.iter().filter(|is_set| **is_set).count() > 1 {
        return invalid(
            &["initial-cluster", "discovery-endpoints", "discovery-srv"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
             \"discovery-endpoints\" or \"discovery-srv\"",
        );
    }
    if config.discovery_token.is_empty() != config.discovery_endpoints.is_empty() {
        return invalid(
            &["discovery-token", "discovery-endpoints"],
            "both --discovery-token and --discovery-endpoints must be set",
        );
    }
    Ok(())
}

fn check_raft_timing(config: &Config) -> Result<(), Invalid> {
    let (heartbeat, election) = (config.heartbeat_interval, config.election_timeout);
    if heartbeat == 0 {
        return invalid(&["heartbeat-interval"], "--heartbeat-interval must be >0 (set to 0ms)");
    }
    if election == 0 {
        return invalid(&["election-timeout"], "--election-timeout must be >0 (set to 0ms)");
    }
    if heartbeat.saturating_mul(5) > election {
        return invalid(
            &["election-timeout", "heartbeat-interval"],
            format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            ),
        );
    }
    if election > MAX_ELECTION_MS {
        return invalid(
            &["election-timeout"],
            format!("--election-timeout[{election}ms] is too long, and should be set less than {MAX_ELECTION_MS}ms"),
        );
    }
    Ok(())
}

fn check_tracing(config: &Config) -> Result<(), Invalid> {
    let reason = match config.distributed_tracing_sampling_rate {
        _ if !config.enable_distributed_tracing => return Ok(()),
        ..0 => "tracing sampling rate must be positive",
        rate if rate > MAX_SAMPLING_RATE => "tracing sampling rate must be less than 1000000",
        _ => return Ok(()),
    };
    // The misspelling is etcd's.
    invalid(
        &["distributed-tracing-sampling-rate"],
        format!("distributed tracing configurition is not valid: ({reason})"),
    )
}

fn check_backup(config: &Config) -> Result<(), Invalid> {
    if config.backup_to.is_empty() {
        return Ok(());
    }
    config.backup_target()?;
    for (flag, time) in [("backup-interval", config.backup_interval), ("backup-keep", config.backup_keep)] {
        if time <= GoDuration::default() {
            return invalid(&[flag], format!("--{flag} must be >0 (set to {time})"));
        }
    }
    Ok(())
}

fn check_audit(config: &Config) -> Result<(), Invalid> {
    let is_on = config.audit()?.is_some();
    if let Some(flag) = config
        .set
        .iter()
        .find(|flag| !is_on && flag.starts_with("audit-") && **flag != "audit-log")
    {
        log::warn("nothing is audited without --audit-log", &[field("ignored-flag", *flag)]);
    }
    Ok(())
}

fn check_gates(config: &Config) -> Result<(), Invalid> {
    let gates = &config.feature_gates;
    if gates.is_enabled(Feature::LeaseCheckpointPersist) && !gates.is_enabled(Feature::LeaseCheckpoint) {
        return invalid(
            &["feature-gates"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        );
    }
    if gates.is_enabled(Feature::LeaseCheckpoint) && !gates.is_enabled(Feature::LeaseCheckpointPersist) {
        log::warn(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate \
             LeaseCheckpointPersist",
            &[],
        );
    }
    Ok(())
}

/// The minor version of `TLS1.x`, or 0 for an empty string.
pub fn tls_version(text: &str) -> Result<u8, String> {
    match text {
        "" => Ok(0),
        "TLS1.2" => Ok(2),
        "TLS1.3" => Ok(3),
        other => Err(format!("unexpected TLS version {} (must be one of: TLS1.2, TLS1.3)", quote(other))),
    }
}

pub fn check_tls_versions(min: &str, max: &str, cipher_suites: &[String]) -> Result<(), Invalid> {
    let lowest = tls_version(min).or_else(|error| invalid(&["tls-min-version"], error))?;
    let highest = tls_version(max).or_else(|error| invalid(&["tls-max-version"], error))?;
    if highest != 0 && lowest > highest {
        return invalid(
            &["tls-min-version", "tls-max-version"],
            format!("min version ({min}) is greater than max version ({max})"),
        );
    }
    if lowest == 3 && !cipher_suites.is_empty() {
        return invalid(
            &["cipher-suites", "tls-min-version"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_level_ignores_case() {
        for level in ["warn", "Warn", "WARN"] {
            let mut config = Config::new();
            config.log_level = level.to_owned();
            let logger = logger(&config).expect(level);
            assert!(logger.is_on(Level::Warn) && !logger.is_on(Level::Info), "{level}");
        }
    }

    /// A unit file passes an empty value if its variable is not set.
    #[test]
    fn the_log_format_may_be_empty() {
        let mut config = Config::new();
        config.log_format = String::new();
        assert_eq!(logger(&config).err(), None);
    }

    #[test]
    fn log_rotation_allows_standard_streams_but_no_second_file() {
        for (outputs, is_valid) in [
            ("a.log", true),
            ("a.log,stderr", true),
            ("a.log,stderr,stdout", true),
            ("a.log,b.log", false),
            ("stderr", false),
        ] {
            let mut config = Config::new();
            config.log_outputs = outputs.split(',').map(str::to_owned).collect();
            assert_eq!(rotation(&config).is_ok(), is_valid, "{outputs}");
        }
    }
}

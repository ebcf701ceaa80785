//! Builds a validated [`Config`] from the arguments and the environment. This is the first step of startup.
//!
//! The command line is parsed first. A configuration file then replaces it, apart from `protections`. Without one,
//! `ETCD_*` variables set the remaining flags.

use super::validate::{self, Invalid};
use super::variables::{self, EnvironmentError};
use super::{Config, flags, former, help, protections, yaml};
use compat::goflag::{self, ParseError};
use std::collections::BTreeMap;
use std::io::Write;
use telemetry::log::{self, error_field, field};

/// The process must exit with this status. The reason has already been printed or logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exit(pub i32);

impl Exit {
    pub const OK: Exit = Exit(0);
    /// The settings are invalid, or a startup check failed.
    pub const REFUSED: Exit = Exit(1);
    /// A usage error, or an invalid setting on which etcd panics.
    pub(crate) const USAGE: Exit = Exit(2);
}

/// The process's arguments, including the program name. Invalid UTF-8 is replaced with U+FFFD instead of panicking.
pub fn arguments() -> Vec<String> {
    std::env::args_os()
        .map(|argument| argument.to_string_lossy().into_owned())
        .collect()
}

/// The environment, converted lossily, so that an unrelated variable that is not UTF-8 does not prevent startup.
pub fn environment() -> Vec<(String, String)> {
    let text = |part: std::ffi::OsString| part.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// Reads the settings from `arguments`, which start with the program name, and from `environment`.
///
/// # Errors
/// `Exit` if the server must not start: after `--help` or `--version`, or for invalid settings. The reason has been
/// printed or logged.
pub fn load(arguments: &[String], environment: &[(String, String)]) -> Result<Config, Exit> {
    let mut line = CommandLine::new();
    let rest = match goflag::parse(arguments.get(1..).unwrap_or_default(), &mut line) {
        Ok(rest) => rest,
        Err(ParseError::Help) => {
            print_stderr(help::USAGE);
            print_stdout(&help::flags_text());
            return Err(Exit::OK);
        }
        Err(error) => {
            print_stderr(&format!("{error}\n{}", help::USAGE));
            return Err(Exit::USAGE);
        }
    };
    let result = match rest.first() {
        Some(extra) => Err(LoadError::ExtraArgument(extra.clone())),
        None if line.config.print_version => {
            print_stdout(&help::version_text());
            return Err(Exit::OK);
        }
        None => resolve(&mut line, environment, validate::check),
    };
    report(arguments, result)?;
    Ok(line.config)
}

/// Reads the settings from flag names and values. It reads no environment variable, and prints nothing.
///
/// # Errors
/// The first invalid setting.
pub fn from_flags(flags: &[(String, String)]) -> Result<Config, String> {
    let mut line = CommandLine::new();
    for (name, value) in flags {
        let set = goflag::Flags::set(&mut line, name, value);
        set.map_err(|reason| format!("--{name}: {reason}"))?;
    }
    resolve(&mut line, &[], validate::check).map_err(|failure| failure.to_string())?;
    Ok(line.config)
}

/// For a tool: the settings with which a member would start. It turns off this process's log below errors.
///
/// They are not validated, because that opens the member's log files, and needs the credentials of its backup.
///
/// # Errors
/// The first setting that cannot be read.
pub fn of_stopped_member(flags: &[String], environment: &[(String, String)]) -> Result<Config, String> {
    log::install(log::Logger::new(log::Level::Error, log::Format::Console, log::Sinks::stderr()));
    let mut config = unchecked(flags, environment)?;
    super::startup::apply_derived_defaults(&mut config);
    Ok(config)
}

pub(crate) fn unchecked(flags: &[String], environment: &[(String, String)]) -> Result<Config, String> {
    let mut line = CommandLine::new();
    let rest = goflag::parse(flags, &mut line).map_err(|error| error.to_string())?;
    if let Some(extra) = rest.first() {
        return Err(LoadError::ExtraArgument(extra.clone()).to_string());
    }
    resolve(&mut line, environment, |_| Ok(())).map_err(|failure| failure.to_string())?;
    Ok(line.config)
}

/// Flushes the log and prints to stdout. Ignores errors, because the reader may have closed it (`etcd --help | head`).
pub fn print_stdout(text: &str) {
    telemetry::log::flush();
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

/// Flushes the log and prints to stderr, ignoring errors.
pub fn print_stderr(text: &str) {
    telemetry::log::flush();
    let _ = std::io::stderr().lock().write_all(text.as_bytes());
}

/// Adapts the flag table to the command-line parser.
struct CommandLine {
    config: Config,
    /// The flags of earlier etcd versions, which apply after all others.
    former: BTreeMap<String, String>,
}

impl CommandLine {
    fn new() -> CommandLine {
        CommandLine {
            config: Config::new(),
            former: BTreeMap::new(),
        }
    }
}

impl goflag::Flags for CommandLine {
    fn is_bool(&self, name: &str) -> Option<bool> {
        let current = flags::find(name).map(flags::Flag::is_bool);
        current.or_else(|| former::find(name).map(former::Successor::is_bool))
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        protections::check_flag_value(value)?;
        if let Some(successor) = former::find(name) {
            self.former.insert(name.to_owned(), value.to_owned());
            // Only for the error.
            return successor.set(&mut Config::new(), value);
        }
        let flag = flags::find(name).ok_or("no such flag")?;
        if flag.name == "force-new-cluster" {
            self.config.repeats_force = self.config.force_new_cluster;
        }
        flag.set(&mut self.config, value).map_err(|reason| reason.to_string())?;
        self.config.set.insert(flag.name);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("{} is not a valid flag", compat::strconv::quote(.0))]
    ExtraArgument(String),
    #[error(transparent)]
    Environment(#[from] EnvironmentError),
    #[error(transparent)]
    File(#[from] yaml::FileError),
    #[error(transparent)]
    Invalid(#[from] Invalid),
}

type Check = fn(&Config) -> Result<(), Invalid>;

/// Applies the configuration file, or else the environment, and checks the result.
fn resolve(line: &mut CommandLine, environment: &[(String, String)], check: Check) -> Result<(), LoadError> {
    let config = &mut line.config;
    let variable = |wanted: &str| environment.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
    let file = match config.config_file.as_str() {
        "" => variable("ETCD_CONFIG_FILE").unwrap_or_default(),
        path => path.to_owned(),
    };
    let given = config.set.clone();
    if file.is_empty() {
        from_command_line(config, &line.former, environment)?;
        check(config)?;
        protections::check_variables(config, environment)?;
    } else {
        let contents = yaml::read(&file).inspect_err(|error| error.log_location(&file))?;
        let mut ignored = std::mem::replace(config, contents.config.clone());
        (config.config_file, config.check_config) = (file.clone(), ignored.check_config);
        // A flag that is ignored still counts as a repetition of the file's setting.
        config.repeats_force = ignored.force_new_cluster;
        protections::apply_beside_file(config, &mut ignored, environment)?;
        let checked = check(config);
        contents.warn(&file);
        checked.inspect_err(|error| contents.log_locations(&file, error.flags()))?;
        protections::check_variables(config, environment)?;
        protections::check_keys(config, contents.unknown_keys().iter().map(String::as_str))?;
        protections::check_ignored_keys(config, contents.ignored_keys())?;
        log::info(
            "loaded server configuration, other configuration command line flags and environment variables will be \
             ignored if provided",
            &[field("path", &file)],
        );
    }
    for (flag, warning) in DEPRECATED {
        if config.is_set(flag) || given.contains(flag) {
            log::warn(warning, &[]);
        }
    }
    Ok(())
}

/// Flags that log a warning when set, with etcd's text.
const DEPRECATED: &[(&str, &str)] = &[
    (
        "max-snapshots",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    ),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
         user input.",
    ),
];

/// etcd's minimum for `--raft-read-timeout` and `--raft-write-timeout`.
const MIN_PEER_TIMEOUT: compat::duration::GoDuration = compat::duration::GoDuration::from_millis(5_000);

fn from_command_line(
    config: &mut Config,
    former: &BTreeMap<String, String>,
    environment: &[(String, String)],
) -> Result<(), LoadError> {
    let mut usable = environment.to_vec();
    usable.retain(|(name, value)| {
        // No server could start in an environment that exports one of these.
        let special = ["ETCD_VERSION", "ETCD_CHECK_CONFIG"].contains(&&**name) && !value.is_empty();
        if special {
            log::warn(
                "cannot set special environment variable",
                &[field("key", name), field("value", value)],
            );
        }
        !special
    });
    variables::apply(config, &usable)?;
    variables::apply_former(config, former, &usable)?;
    for (flag, timeout) in [("read", &mut config.raft_read_timeout), ("write", &mut config.raft_write_timeout)] {
        if *timeout < MIN_PEER_TIMEOUT {
            *timeout = MIN_PEER_TIMEOUT;
            log::info(&format!("raft-{flag}-timeout increased to minimum value: {MIN_PEER_TIMEOUT}"), &[]);
        }
    }
    if config.is_set("listen-client-urls") && !config.is_set("advertise-client-urls") {
        config.advertise_client_urls.clear();
    }
    let discovers = !config.discovery_srv.is_empty()
        || !config.discovery_srv_name.is_empty()
        || !config.discovery_endpoints.is_empty();
    if discovers && !config.is_set("initial-cluster") {
        config.initial_cluster.clear();
    }
    if config.discovery_fallback == "proxy" {
        return Err(Invalid::new(
            &["discovery-fallback"],
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as 'proxy'",
        )
        .into());
    }
    Ok(())
}

/// Logs the command line and the failure, if any, and maps that to an exit status.
fn report(arguments: &[String], result: Result<(), LoadError>) -> Result<(), Exit> {
    let failure = match result {
        // etcd panics here, before it has a logger, and exits with status 2.
        Err(LoadError::Invalid(error @ Invalid::LogLevel(_))) => {
            print_stderr(&format!("panic: {error}\n"));
            return Err(Exit::USAGE);
        }
        Err(LoadError::Environment(EnvironmentError::Shadowed(variable))) => {
            log::current().log(log::Level::Fatal, variables::SHADOWED, &[field("environment-variable", &variable)]);
            return Err(Exit::REFUSED);
        }
        // etcd reports an invalid URL in the file on stderr, not in the log.
        Err(LoadError::File(error)) if error.is_url() => {
            print_stderr(&format!("{error}\n"));
            return Err(Exit::REFUSED);
        }
        other => other.err(),
    };
    log::info(
        "Running: ",
        &[field("args", super::shown_arguments(arguments.iter().cloned()).as_slice())],
    );
    let Some(failure) = failure else { return Ok(()) };
    log::warn("failed to verify flags", &[error_field(&failure)]);
    if matches!(failure, LoadError::Invalid(Invalid::AdvertiseClientUrls)) {
        log::warn("advertise client URLs are not set", &[error_field(&failure)]);
    }
    Err(Exit::REFUSED)
}

#[cfg(test)]
mod tests {
    use super::unchecked;

    #[test]
    fn only_a_true_force_is_repeated() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "force-new-cluster: true").unwrap();
        let key = format!("--config-file={}", file.path().display());
        let (on, off) = ("--force-new-cluster", "--force-new-cluster=false");
        for (flags, is_twice) in [([on, on], true), ([&key, on], true), ([off, on], false), ([&key, off], false)] {
            let config = unchecked(&flags.map(str::to_owned), &[]).unwrap();
            assert_eq!((config.force_new_cluster, config.repeats_force()), (true, is_twice), "{flags:?}");
        }
    }
}

//! The global flags, their `ETCDCTL_*` variables, and the construction of clients from them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::{Error, Status};
use client::{Client, Observer, Options};
use compat::cobra::{Kind, Values};
use compat::strconv::quote;
use compat::zap::{Level, field};
use compat::{errno, table};
use dial::{ClientConfig, Endpoint, FileError, TlsConnector, TlsFiles, srv};

use crate::dialler::Dialler;
use crate::exit::{CONNECTION, ERROR, Exit, error_text};
use crate::print::{Format, Printer};
use crate::{Context, dialler, lines, print, terminal};

/// The kernel accepts connections for a frozen member. Behind a load balancer, only a new one can reach another member.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);

const PREFIX: &str = "ETCDCTL_";
/// The variables that `watch` reads besides those of the flags: its key and its range end.
pub(crate) const WATCH_VARIABLES: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
/// The default of `--max-request-bytes`.
const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// The global settings, from which clients are created.
#[derive(Clone)]
pub(crate) struct Settings {
    pub endpoints: Vec<String>,
    pub command_timeout: Duration,
    pub dial_timeout: Duration,
    pub keepalive: (Duration, Duration),
    pub max_request_bytes: usize,
    pub max_receive_bytes: usize,
    pub security: Security,
    pub login: Login,
    pub printer: Printer,
}

/// The TLS flags, of the source or of a mirror's destination.
#[derive(Clone, Debug, Default)]
pub(crate) struct Security {
    pub files: TlsFiles,
    /// `--insecure-transport`: endpoints without a scheme use no TLS, unless another TLS setting is given.
    pub insecure: bool,
    /// The name that server certificates must match; empty means the endpoint's host.
    pub server_name: String,
    /// The parsed files. They are read only once, because they may be pipes.
    pub config: Arc<OnceLock<ClientConfig>>,
}

/// The client's credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Login {
    #[default]
    Anonymous,
    Password(String, String),
    /// `--auth-jwt-token`.
    Token(String),
}

/// A logged-in client and its settings.
pub(crate) struct Session {
    /// Has no request timeout. [`Session::timed_client`] adds one.
    pub client: Client,
    pub settings: Settings,
}

impl Session {
    /// A client with `--command-timeout` as its request timeout.
    pub(crate) fn timed_client(&self) -> Client {
        self.client.with_timeout(Some(self.settings.command_timeout))
    }

    pub(crate) fn printer(&self) -> &Printer {
        &self.settings.printer
    }
}

impl Context {
    /// Reads the global flags and connects.
    ///
    /// # Errors
    /// A flag, a variable or a TLS file is invalid, or the login failed.
    pub(crate) async fn connect(&mut self) -> Result<Session, Exit> {
        Settings::read(self, &[])?.connect().await
    }

    /// Removes the client's request timeout unless `--command-timeout` was given. For requests that scan the whole
    /// database, which can take longer than the default.
    pub(crate) fn without_default_timeout(&self, client: Client) -> Client {
        if self.flags.given("command-timeout") {
            client
        } else {
            client.without_timeout()
        }
    }
}

impl Settings {
    /// Reads the global flags, and the `ETCDCTL_*` variables of those that are not given. `variables` are additional
    /// ones that the command accepts.
    ///
    /// # Errors
    /// A setting is invalid. They are checked in the same order as in etcd's etcdctl.
    pub(crate) fn read(context: &mut Context, variables: &[&str]) -> Result<Settings, Exit> {
        let flags = &mut context.flags;
        apply_environment(flags, variables)?;
        if flags.flag("debug") {
            print_settings(flags, variables);
        }
        let (endpoints, server_name) = endpoints(flags)?;
        let file = |name: &str| match flags.text(name) {
            "" if flags.given(name) => Err(Exit::arguments(format!("empty string is passed to --{name} option"))),
            path => Ok(path.to_owned()),
        };
        let files = TlsFiles {
            cert: file("cert")?,
            key: file("key")?,
            authorities: file("cacert")?,
            trust_anybody: flags.flag("insecure-skip-tls-verify"),
        };
        let limit = |name: &str, default: usize| match usize::try_from(flags.int(name)) {
            Ok(0) | Err(_) => default,
            Ok(bytes) => bytes,
        };
        let duration = |name: &str| flags.duration(name).to_std();
        Ok(Settings {
            endpoints,
            command_timeout: duration("command-timeout"),
            dial_timeout: duration("dial-timeout"),
            keepalive: (duration("keepalive-time"), duration("keepalive-timeout")),
            max_request_bytes: limit("max-request-bytes", MAX_REQUEST_BYTES),
            max_receive_bytes: limit("max-recv-bytes", i32::MAX as usize),
            security: Security {
                files,
                insecure: flags.flag("insecure-transport"),
                server_name,
                config: Arc::default(),
            },
            login: match flags.text("auth-jwt-token") {
                "" => login(flags.text("user"), flags.text("password"), "Password: ")?,
                token => Login::Token(token.to_owned()),
            },
            printer: Printer {
                format: Format::parse(flags.text("write-out"))?,
                hex: flags.flag("hex"),
                values_only: false,
                style: table::Style::from_env(),
            },
        })
    }

    /// Creates a client for all endpoints, and logs in.
    ///
    /// # Errors
    /// As `client` and `log_in`.
    pub(crate) async fn connect(self) -> Result<Session, Exit> {
        let client = self.client(&self.endpoints, "etcd-client")?;
        self.log_in(&client)
            .await
            .map_err(|error| Exit::new(CONNECTION, error_text(&error)))?;
        Ok(Session { client, settings: self })
    }

    /// Whether endpoints without a scheme use TLS. Any TLS setting turns it on.
    fn uses_tls(&self) -> bool {
        let Security {
            files,
            insecure,
            server_name,
            ..
        } = &self.security;
        !insecure || !server_name.is_empty() || *files != TlsFiles::default()
    }

    pub(crate) fn endpoint(&self, text: &str) -> Endpoint {
        dialler::endpoint(text, self.uses_tls())
    }

    /// A connector with the ALPN `protocol`: `h2` for gRPC, or `http/1.1` for the HTTP endpoints.
    ///
    /// # Errors
    /// The TLS files or the server name are invalid.
    pub(crate) fn dialler(&self, protocol: &str, is_tls: bool) -> Result<Dialler, Exit> {
        let Security {
            files,
            server_name,
            config,
            ..
        } = &self.security;
        if files.cert.is_empty() != files.key.is_empty() {
            let text = format!(
                "KeyFile and CertFile must both be present[key: {}, cert: {}]",
                files.key, files.cert
            );
            return Err(Exit::arguments(text));
        }
        let tls = match is_tls || self.uses_tls() {
            false => None,
            true => {
                let config = match config.get() {
                    Some(config) => config.clone(),
                    None => {
                        let read = files.config().map_err(|error| Exit::arguments(file_error_text(&error)))?;
                        config.get_or_init(|| read).clone()
                    }
                };
                let name = match server_name.as_str() {
                    "" => None,
                    name => Some(dial::server_name(name).map_err(Exit::arguments)?),
                };
                Some(TlsConnector::with_alpn(protocol, config, name))
            }
        };
        let timeout = if self.dial_timeout.is_zero() {
            Duration::MAX
        } else {
            self.dial_timeout
        };
        Ok(Dialler::new(timeout, tls))
    }

    /// Creates a client for these endpoints, without connecting. `logger` is the name in its log lines.
    ///
    /// # Errors
    /// An endpoint or a TLS file is invalid.
    pub(crate) fn client(&self, endpoints: &[String], logger: &'static str) -> Result<Client, Exit> {
        let parsed: Vec<Endpoint> = endpoints.iter().map(|text| self.endpoint(text)).collect();
        let dialler = self.dialler("h2", parsed.iter().any(|endpoint| endpoint.is_tls))?;
        check_endpoints(endpoints)?;
        let target = endpoints[0].split_once("://").map_or(&*endpoints[0], |(_, rest)| rest).to_owned();
        let options = Options {
            endpoints: parsed,
            // The connector applies `--dial-timeout` itself, so that its error names the step that timed out.
            dial_timeout: self.dial_timeout.saturating_add(PREFACE_TIMEOUT),
            wait_for_connection: true,
            max_send_message_bytes: self.max_request_bytes,
            max_receive_message_bytes: self.max_receive_bytes,
            keepalive_interval: Some(self.keepalive.0),
            keepalive_timeout: self.keepalive.1,
            observer: Some(Observer(Arc::new(move |failed| lines::log_failed_attempt(logger, &target, failed)))),
            ..Options::default()
        };
        let client = Client::with_connector(options, dialler);
        client.log_failovers(lines::log_failover);
        Ok(client)
    }

    /// Logs in if there are credentials. It is not an error if the cluster has authentication disabled.
    ///
    /// # Errors
    /// The Authenticate call failed.
    pub(crate) async fn log_in(&self, client: &Client) -> Result<(), Status> {
        match &self.login {
            Login::Anonymous => {}
            Login::Token(token) => client.set_token(Some(token)),
            Login::Password(name, password) => {
                let timeout = Some(self.dial_timeout).filter(|timeout| !timeout.is_zero());
                match client.with_timeout(timeout).login(name, password).await {
                    Err(error) if error.is(Error::AuthNotEnabled) => {}
                    other => return other,
                }
            }
        }
        Ok(())
    }
}

/// The credentials of `--user` and `--password`; prompts for a missing password. With an empty name or password the
/// client stays anonymous, and the server decides whether to accept it.
///
/// # Errors
/// The password cannot be read.
pub(crate) fn login(user: &str, password: &str, prompt: &str) -> Result<Login, Exit> {
    let (name, password) = match (user, password) {
        ("", _) => return Ok(Login::Anonymous),
        (user, "") => match user.split_once(':') {
            Some((name, password)) => (name.to_owned(), password.to_owned()),
            None => (user.to_owned(), terminal::prompt_password(prompt)?),
        },
        (user, password) => (user.to_owned(), password.to_owned()),
    };
    Ok(match name.is_empty() || password.is_empty() {
        true => Login::Anonymous,
        false => Login::Password(name, password),
    })
}

pub(crate) fn file_error_text(error: &FileError) -> String {
    match error {
        FileError::Open(path, error) => errno::at_path("open", path.as_ref(), error),
        FileError::Content(text) => text.clone(),
    }
}

/// Rejects an empty list, and endpoints with an invalid URL escape, with Go's messages.
fn check_endpoints(endpoints: &[String]) -> Result<(), Exit> {
    if endpoints.is_empty() {
        return Err(Exit::new(CONNECTION, "etcdclient: no available endpoints"));
    }
    for endpoint in endpoints {
        let escape = endpoint.match_indices('%').map(|(at, _)| &endpoint[at..]).find(|rest| {
            let digits = rest.as_bytes().get(1..3);
            !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
        });
        if let Some(escape) = escape {
            let shown: String = escape.chars().take(3).collect();
            let url = format!("dns:///etcd-endpoints://0x0/{endpoint}");
            return Err(Exit::new(
                CONNECTION,
                format!("parse {}: invalid URL escape {}", quote(&url), quote(&shown)),
            ));
        }
    }
    Ok(())
}

/// Sets flags from `ETCDCTL_*` variables. A variable whose flag is also given is an error; an unknown one logs a
/// warning.
pub(crate) fn apply_environment(flags: &mut Values, extra_variables: &[&str]) -> Result<(), Exit> {
    let inherited: Vec<(&'static str, Kind, String)> = flags
        .inherited()
        .iter()
        .map(|(flag, _)| (flag.name, flag.kind, variable(flag.name)))
        .collect();
    for (name, value) in std::env::vars_os() {
        let name = &name.to_string_lossy().into_owned();
        if !name.starts_with(PREFIX) {
            continue;
        }
        let Some(value) = value.to_str() else {
            return Err(Exit::new(ERROR, format!("the value of {name} is not valid UTF-8")));
        };
        match inherited.iter().find(|(_, _, variable)| variable == name) {
            Some((flag, ..)) if flags.given(flag) => {
                let fields = [
                    field("environment-variable", name),
                    field("stacktrace", "the variable and the flag are both set"),
                ];
                let text = "conflicting environment variable is shadowed by corresponding command-line flag (either \
                            unset environment variable or disable flag))";
                lines::log(Level::Fatal, "", line!(), text, &fields);
                return Err(Exit::silent(ERROR));
            }
            // An invalid endpoint list must not fall back to the default, where another cluster may be listening.
            Some((flag, Kind::List, _)) if !value.is_empty() => {
                let refused = |reason| Exit::arguments(format!("invalid value {} for {name}: {reason}", quote(value)));
                flags.preset(flag, value).map_err(refused)?;
            }
            // As in etcd's etcdctl, a variable that is empty or invalid for the flag's type is ignored.
            Some((flag, ..)) if !value.is_empty() => drop(flags.preset(flag, value)),
            Some(_) => {}
            None if extra_variables.contains(&name.as_str()) || name == table::STYLE_VARIABLE => {}
            None => {
                let fields = [field("environment-variable", format!("{name}={value}"))];
                lines::log(Level::Warn, "", line!(), "unrecognized environment variable", &fields);
            }
        }
    }
    Ok(())
}

fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Prints the effective settings for `--debug`.
fn print_settings(flags: &Values, extra_variables: &[&str]) {
    let mut lines: Vec<String> = flags
        .inherited()
        .iter()
        .map(|(flag, value)| format!("{}={value}\n", variable(flag.name)))
        .chain(extra_variables.iter().map(|variable| format!("{variable}=\n")))
        .collect();
    lines.sort();
    print::to_stderr(&lines.concat());
}

/// The endpoints, from DNS SRV records if `--discovery-srv` is given, and the name that their certificates must match.
fn endpoints(flags: &Values) -> Result<(Vec<String>, String), Exit> {
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok((flags.list("endpoints").to_vec(), String::new()));
    }
    let found = srv::client_urls(&srv::Resolver::system(), domain, flags.text("discovery-srv-name"));
    let mut urls: Vec<String> = found
        .map_err(|error| Exit::new(ERROR, error))?
        .into_iter()
        .map(|found| found.url)
        .collect();
    if flags.flag("insecure-discovery") {
        return Ok((urls, String::new()));
    }
    urls.retain(|url| {
        let secure = !url.starts_with("http://");
        if !secure {
            print::to_stderr(&format!("ignoring discovered insecure endpoint {}\n", quote(url)));
        }
        secure
    });
    Ok((urls, domain.to_owned()))
}

//! The configuration file.
//!
//! YAML is turned into JSON and JSON into settings, because that is how etcd reads it and users know the corners of
//! that path: keys of any case, durations as nanoseconds, of a key that stands twice the last counts. The messages are
//! Go's. Unlike etcd, it says which keys nobody knows, and on which line it found what can't be used.

mod values;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::Path;

use compat::duration::GoDuration;
use compat::errno;
use compat::strconv::quote;
use compat::url::{self, UrlError};
use compat::yaml::{self, Node, Value};
use telemetry::log::{self, field};

use super::flags::{self, Bind, Flag, YamlForm};
use super::{Config, feature_gates::GateError};
use values::{boolean, kind, list, number, text, wrong};

/// A configuration file that can't be used; prints in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct FileError {
    reason: Box<Reason>,
    /// The key that is at fault, if it is one.
    key: String,
    line: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Reason {
    /// It can't be read.
    #[error("{0}")]
    Read(String),
    /// It is not YAML.
    #[error("error converting YAML to JSON: {0}")]
    Syntax(yaml::Error),
    /// A value of the wrong type.
    #[error(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go {place} of type {wanted}"
    )]
    Type {
        found: String,
        place: String,
        wanted: &'static str,
    },
    #[error("invalid {0}")]
    Section(&'static str),
    /// A key that sets a part of etcd's own Go structures, past all that users know.
    #[error("{} is an internal field of etcd's Go configuration and cannot be set here: use {}", quote(.0), .1)]
    Field(String, &'static str),
    #[error(transparent)]
    Gates(#[from] GateError),
    /// A refused URL, under the name that etcd prints.
    #[error("unexpected error setting up {0}: {1}")]
    Url(&'static str, UrlError),
}

impl Reason {
    fn at(self, key: &str, line: usize) -> FileError {
        FileError {
            reason: self.into(),
            key: key.to_owned(),
            line: Some(line),
        }
    }
}

impl FileError {
    /// Whether it is about an URL: etcd tells those outside its log.
    pub fn is_url(&self) -> bool {
        matches!(*self.reason, Reason::Url(..))
    }

    /// Says in the log where it is. Of an URL, which etcd tells without its log, only where people read it: on a
    /// terminal or in the journal.
    pub fn tell(&self, path: &str) {
        let is_read = || std::io::stderr().is_terminal() || std::env::var_os("JOURNAL_STREAM").is_some();
        if let Some(line) = self.line.filter(|_| !self.is_url() || is_read()) {
            tell(path, &self.key, line);
        }
    }
}

fn tell(path: &str, key: &str, line: usize) {
    let fields = [field("path", path), field("line", line), field("key", key)];
    log::warn("invalid setting in the configuration file", &fields);
}

/// What a file says.
pub struct Contents {
    pub config: Config,
    /// Each key that was found, the text it has if that is its value, and its line.
    found: Vec<(&'static str, String, usize)>,
    /// Keys that nobody knows, and their lines.
    unknown: Vec<(String, usize)>,
    /// Where a second document begins.
    rest: Option<usize>,
}

impl Contents {
    /// Says in the log what has no effect.
    pub fn warn(&self, path: &str) {
        for (key, line) in &self.unknown {
            let fields = [field("path", path), field("line", *line), field("key", key)];
            log::warn("the configuration file has an unknown key; it has no effect", &fields);
        }
        if let Some(line) = self.rest {
            let fields = [field("path", path), field("line", line)];
            log::warn("the configuration file has more than one document; only the first is used", &fields);
        }
    }

    /// Says in the log where the settings are that were refused with these words: they name them, or quote them.
    pub fn tell(&self, path: &str, refusal: &str) {
        let words = refusal.replace(' ', "-");
        for (key, text, line) in &self.found {
            let named = key.contains('-') && words.contains(key);
            if named || !text.is_empty() && refusal.contains(&quote(text)) {
                tell(path, key, *line);
            }
        }
    }
}

/// Reads a file into settings; what it does not name has its default.
///
/// # Errors
/// `FileError` in Go's words.
pub(super) fn read(path: &str) -> Result<Contents, FileError> {
    let path = Path::new(path);
    let bytes = std::fs::read(path).map_err(|error| {
        // A folder can be opened, but not read.
        let action = if error.kind() == std::io::ErrorKind::IsADirectory {
            "read"
        } else {
            "open"
        };
        FileError {
            reason: Reason::Read(errno::at_path(action, path, &error)).into(),
            key: String::new(),
            line: None,
        }
    })?;
    contents(&bytes)
}

/// The settings that a file's content gives.
///
/// # Errors
/// `FileError` in Go's words.
pub fn parse(bytes: &[u8]) -> Result<Config, FileError> {
    contents(bytes).map(|contents| contents.config)
}

fn contents(bytes: &[u8]) -> Result<Contents, FileError> {
    let document = yaml::read(bytes).map_err(|error| FileError {
        line: error.line,
        key: String::new(),
        reason: Reason::Syntax(error).into(),
    })?;
    let mut contents = Contents {
        config: Config::new(),
        found: Vec::new(),
        unknown: Vec::new(),
        rest: document.rest,
    };
    let usual_cluster = contents.config.initial_cluster.clone();
    let mut late = Late::default();
    match document.root.value {
        Value::Null => {}
        Value::Map(map) => contents.section(&mut late, "", map)?,
        other => {
            let reason = Reason::Type {
                found: kind(&other).to_owned(),
                place: "value".to_owned(),
                wanted: "embed.configYAML",
            };
            return Err(reason.at("", document.root.line));
        }
    }
    let config = &mut contents.config;
    late.apply(config)?;
    if (!config.discovery_srv.is_empty() || !config.discovery_endpoints.is_empty())
        && config.initial_cluster == usual_cluster
    {
        config.initial_cluster.clear();
    }
    if config.initial_cluster_state.is_empty() {
        config.initial_cluster_state = "new".to_owned();
    }
    if config.self_signed_cert_validity == 0 {
        config.self_signed_cert_validity = 1;
    }
    Ok(contents)
}

/// Texts that are only parsed once the whole file has the right types: gates first, then URLs, in etcd's order.
#[derive(Default)]
struct Late {
    texts: BTreeMap<&'static str, (String, usize)>,
}

impl Late {
    const URLS: &'static [(&'static str, &'static str)] = &[
        ("listen-peer-urls", "listen-peer-urls"),
        ("listen-client-urls", "listen-client-urls"),
        ("listen-client-http-urls", "listen-client-http-urls"),
        ("initial-advertise-peer-urls", "initial-advertise-peer-urls"),
        // etcd prints another flag's name here.
        ("advertise-client-urls", "advertise-peer-urls"),
        ("listen-metrics-urls", "listen-metrics-urls"),
        ("cors", "cors"),
    ];

    fn apply(mut self, config: &mut Config) -> Result<(), FileError> {
        if let Some((text, line)) = self.texts.remove("feature-gates") {
            let set = config.feature_gates.set(&text);
            set.map_err(|error| Reason::from(error).at("feature-gates", line))?;
        }
        for (name, shown) in Self::URLS {
            let Some((text, line)) = self.texts.remove(name).filter(|(text, _)| !text.is_empty()) else {
                continue;
            };
            let Some(flag) = flags::find(name) else { continue };
            let urls = || url::parse_list(&text).map_err(|error| Reason::Url(shown, error).at(name, line));
            match flag.bind {
                Bind::Urls(slot) => *slot(config) = urls()?,
                Bind::Origins(slot) if text == "*" => *slot(config) = [text].into(),
                Bind::Origins(slot) => *slot(config) = urls()?.iter().map(url::Url::to_string).collect(),
                _ => {}
            }
        }
        if let Some((text, _)) = self.texts.remove("host-whitelist").filter(|(text, _)| !text.is_empty()) {
            config.host_whitelist = text.split(',').map(str::to_owned).collect();
        }
        Ok(())
    }
}

/// The maps in the file, the Go structure that holds their keys, and its type as errors print it.
const SECTIONS: &[(&str, &str, &str)] = &[
    ("client-transport-security", "securityConfig", "embed.securityConfig"),
    ("peer-transport-security", "securityConfig", "embed.securityConfig"),
    ("socket-options", "SocketOpts", "transport.SocketOpts"),
    ("discovery-config", "DiscoveryConfig", "v3discovery.DiscoveryConfig"),
    ("discovery-config.client", "ConfigSpec", "clientv3.ConfigSpec"),
    ("discovery-config.client.secure", "SecureConfig", "clientv3.SecureConfig"),
    ("discovery-config.client.auth", "AuthConfig", "clientv3.AuthConfig"),
];

/// Fields of etcd's Go program that its file reaches under their own names, and what users have for them. To pass over
/// one of these could open a door that etcd keeps shut.
const GO_FIELDS: &[(&str, &str)] = &[
    ("AdvertiseClientUrls", "advertise-client-urls"),
    ("AdvertisePeerUrls", "initial-advertise-peer-urls"),
    ("ClientTLSInfo", "client-transport-security, or flags"),
    ("CORS", "cors, in lower case"),
    ("HostWhitelist", "host-whitelist"),
    ("ListenClientHttpUrls", "listen-client-http-urls"),
    ("ListenClientUrls", "listen-client-urls"),
    ("ListenMetricsUrls", "listen-metrics-urls"),
    ("ListenPeerUrls", "listen-peer-urls"),
    ("PeerTLSInfo", "peer-transport-security, or flags"),
    ("ServerFeatureGate", "feature-gates"),
    ("ZapLoggerBuilder", "logger"),
];

impl Contents {
    /// Sets what one map of the file holds, in the order of its keys. `path` is the map's own place, with a dot at its
    /// end.
    fn section(&mut self, late: &mut Late, path: &str, map: BTreeMap<String, Node>) -> Result<(), FileError> {
        for (key, node) in map {
            let place = format!("{path}{key}");
            if node.value == Value::Null {
                // etcd looks at this one again, by its exact name.
                if place == "peer-transport-security" {
                    return Err(Reason::Section("peer-transport-security").at(&place, node.line));
                }
                continue;
            }
            let same = |candidate: &str| candidate.eq_ignore_ascii_case(&place);
            let go_field = GO_FIELDS.iter().find(|(name, _)| same(name) && place != "cors");
            if let Some((_, instead)) = go_field {
                return Err(Reason::Field(key, instead).at(&place, node.line));
            } else if let Some(flag) = flags::in_file().find(|flag| flag.yaml_key().is_some_and(same)) {
                self.setting(late, flag, node)?;
            } else if let Some((section, _, type_name)) = SECTIONS.iter().find(|(section, ..)| same(section)) {
                match node.value {
                    Value::Map(map) => self.section(late, &format!("{section}."), map)?,
                    _ => return Err(wrong(&node, section, type_name)),
                }
            } else {
                self.unknown.push((place, node.line));
            }
        }
        Ok(())
    }

    fn setting(&mut self, late: &mut Late, flag: &'static Flag, node: Node) -> Result<(), FileError> {
        let name = flag.yaml_key().unwrap_or(flag.name);
        let shown = match &node.value {
            Value::Text(text) => text.clone(),
            _ => String::new(),
        };
        self.found.push((name, shown, node.line));
        let config = &mut self.config;
        config.set.insert(flag.name);
        match (flag.bind, flag.yaml_form) {
            (_, YamlForm::Ignored) => drop(text(node, name, "config.V2DeprecationEnum")?),
            (Bind::Urls(_) | Bind::Origins(_) | Bind::Gates(_), _) | (_, YamlForm::Commas) => {
                let line = node.line;
                late.texts.insert(flag.name, (text(node, name, "string")?, line));
            }
            (Bind::Text(slot) | Bind::Choice(_, slot), _) => *slot(config) = text(node, name, "string")?,
            (Bind::Bool(slot), _) => *slot(config) = boolean(&node, name)?,
            (Bind::Int(slot), _) => *slot(config) = number(&node, name, "int")?,
            (Bind::Int64(slot), _) => *slot(config) = number(&node, name, "int64")?,
            (Bind::Period(slot), _)
                if let Value::Text(text) = &node.value
                    && let Ok(period) = GoDuration::parse_with_days(text) =>
            {
                *slot(config) = period;
            }
            (Bind::Duration(slot) | Bind::Period(slot), _) => {
                *slot(config) = GoDuration::from_nanos(number(&node, name, "time.Duration")?)
            }
            (Bind::Uint(slot), _) => *slot(config) = number(&node, name, "uint")?,
            (Bind::Uint64(slot), _) => *slot(config) = number(&node, name, "uint64")?,
            (Bind::Uint32(slot), _) => *slot(config) = number(&node, name, "uint32")?,
            (Bind::List(slot) | Bind::Choices(_, slot), _) => *slot(config) = list(node, name)?,
            (Bind::Set(slot), _) => *slot(config) = list(node, name)?.into_iter().collect(),
            (Bind::Ignored | Bind::Removed, _) => {
                boolean(&node, name)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

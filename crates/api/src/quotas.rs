//! The stored form of prefix quotas: the JSON value of one ordinary key. docs/operating/quotas.md describes the format.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The settings key. It counts against no quota.
pub const KEY: &str = "/quorate/quotas";
/// The start of the error for a write beyond a quota.
pub const REJECTED: &str = "etcdserver: prefix quota exceeded";
pub(crate) const MAX_QUOTAS: usize = 10_000;
pub(crate) const MAX_PREFIX_BYTES: usize = 1024;
const VERSION: u64 = 1;

/// Stands for a prefix where no key may be named.
pub fn id(prefix: &[u8]) -> String {
    format!("id-{}", hex::encode(&Sha256::digest(prefix)[..8]))
}

/// The limits of one prefix. At least one is set, and none is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The lengths of live keys plus values.
    pub bytes: Option<u64>,
    pub keys: Option<u64>,
    /// Report writes beyond the limits, and accept them.
    pub warn: bool,
}

/// All quotas, by prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings(pub BTreeMap<Vec<u8>, Limits>);

#[derive(Deserialize)]
struct Versioned {
    version: u64,
}

// A misspelled field must not read as "no limit".
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    version: u64,
    quotas: Vec<StoredQuota>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct StoredQuota {
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    warn: bool,
}

/// Whether a value is settings of a format that only a later release reads.
pub fn is_later_version(value: &[u8]) -> bool {
    serde_json::from_slice(value).is_ok_and(|Versioned { version }| version > VERSION)
}

impl Limits {
    /// The share of the fuller limit that is in use; above 1 beyond it.
    pub fn used_share(&self, bytes: u64, keys: u64) -> f64 {
        let share = |used: u64, limit: Option<u64>| limit.map_or(0.0, |limit| used as f64 / limit as f64);
        share(bytes, self.bytes).max(share(keys, self.keys))
    }
}

impl Settings {
    /// Adds or replaces a quota, and returns the previous limits.
    ///
    /// # Errors
    /// The quota is invalid, or there are too many.
    pub fn set(&mut self, prefix: Vec<u8>, limits: Limits) -> Result<Option<Limits>, String> {
        let problem = match limits {
            _ if prefix.is_empty() => "the prefix is empty; --quota-backend-bytes limits the whole database".into(),
            _ if prefix.len() > MAX_PREFIX_BYTES => format!("the prefix is longer than {MAX_PREFIX_BYTES} bytes"),
            Limits {
                bytes: None, keys: None, ..
            } => "a quota needs a limit on bytes, on keys or on both".into(),
            Limits { bytes: Some(0), .. } | Limits { keys: Some(0), .. } => {
                "a limit must be at least 1; omit it for no limit".into()
            }
            _ if self.0.len() >= MAX_QUOTAS && !self.0.contains_key(&prefix) => {
                format!("there can be at most {MAX_QUOTAS} quotas")
            }
            _ => return Ok(self.0.insert(prefix, limits)),
        };
        Err(problem)
    }

    /// # Errors
    /// The value is invalid, or has a later version. The text may quote parts of it.
    pub fn parse(value: &[u8]) -> Result<Settings, String> {
        let value = value.strip_prefix(b"\xef\xbb\xbf").unwrap_or(value);
        let invalid = |error: serde_json::Error| format!("invalid JSON: {error}");
        let Versioned { version } = serde_json::from_slice(value).map_err(invalid)?;
        if version != VERSION {
            return Err(format!("format version {version} is not supported by this release"));
        }
        let mut settings = Settings::default();
        for (n, quota) in serde_json::from_slice::<Stored>(value)
            .map_err(invalid)?
            .quotas
            .into_iter()
            .enumerate()
        {
            settings.add(quota).map_err(|problem| format!("quota {}: {problem}", n + 1))?;
        }
        Ok(settings)
    }

    fn add(&mut self, quota: StoredQuota) -> Result<(), String> {
        let prefix = match (quota.prefix, quota.prefix_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(encoded)) => STANDARD.decode(encoded).map_err(|error| format!("prefixBase64: {error}"))?,
            _ => return Err("it needs either prefix or prefixBase64".into()),
        };
        let StoredQuota { bytes, keys, warn, .. } = quota;
        match self.set(prefix, Limits { bytes, keys, warn })? {
            Some(_) => Err("its prefix is listed twice".into()),
            None => Ok(()),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let store = |(prefix, &Limits { bytes, keys, warn }): (&Vec<u8>, &Limits)| {
            let text = String::from_utf8(prefix.clone()).ok();
            StoredQuota {
                prefix_base64: text.is_none().then(|| STANDARD.encode(prefix)),
                prefix: text,
                bytes,
                keys,
                warn,
            }
        };
        let stored = Stored {
            version: VERSION,
            quotas: self.0.iter().map(store).collect(),
        };
        serde_json::to_vec(&stored).expect("the settings hold only strings and numbers")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Released: every later release has to read this.
    const VERSION_1: &str = r#"{"version":1,"quotas":[{"prefix":"/a\n/","bytes":100,"keys":5},{"prefixBase64":"/w==","keys":1,"warn":true}]}"#;

    /// Metrics and the doctor show it.
    #[test]
    fn an_id_is_the_start_of_the_prefixes_sha256() {
        assert_eq!(id(b"/a/"), "id-8290412f79ac2bb6");
    }

    #[test]
    fn version_1_round_trips() {
        let settings = Settings::parse(VERSION_1.as_bytes()).unwrap();
        let limits = |bytes, keys, warn| Limits { bytes, keys, warn };
        assert_eq!(settings.0[&b"/a\n/"[..]], limits(Some(100), Some(5), false));
        assert_eq!(settings.0[&b"\xff"[..]], limits(None, Some(1), true));
        assert_eq!(settings.encode(), VERSION_1.as_bytes());
        assert_eq!(Settings::parse(format!("\u{feff}{VERSION_1}\r\n").as_bytes()), Ok(settings));
    }

    #[test]
    fn at_the_maximum_number_only_existing_quotas_can_be_set() {
        let mut settings = Settings::default();
        let mut set = |number: usize| {
            let limits = Limits {
                bytes: None,
                keys: Some(1),
                warn: false,
            };
            settings.set(number.to_string().into_bytes(), limits)
        };
        assert!((0..MAX_QUOTAS).all(|number| set(number) == Ok(None)));
        assert!(set(MAX_QUOTAS).unwrap_err().contains("at most"));
        assert!(set(0).unwrap().is_some());
    }

    #[test]
    fn invalid_settings_say_why() {
        let quotas = |list: &str| format!(r#"{{"version":1,"quotas":[{list}]}}"#);
        for (value, reason) in [
            (String::new(), "invalid JSON"),
            (r#"{"version":2,"other":[]}"#.to_owned(), "version 2"),
            (quotas(r#"{"prefix":"a","byte":1,"keys":1}"#), "unknown field `byte`"),
            (quotas(r#"{"prefix":"a"}"#), "needs a limit"),
            (quotas(r#"{"prefix":"a","keys":0}"#), "at least 1"),
            (quotas(r#"{"prefix":"","keys":1}"#), "empty"),
            (quotas(r#"{"keys":1}"#), "either"),
            (
                quotas(r#"{"prefix":"a","keys":1},{"prefixBase64":"YQ==","keys":2}"#),
                "quota 2: its prefix",
            ),
        ] {
            let error = Settings::parse(value.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{value}: {error}");
        }
    }
}

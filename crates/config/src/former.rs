//! The `experimental-` flags of etcd 3.5 and 3.6, which etcd 3.7 rejects.
//!
//! Deployers write them, and an administrator often cannot remove them. So they work on the command line, as variables
//! and in the configuration file. If a setting also has its current name, that one applies.

use compat::strconv;
use telemetry::log::{self, field};

use super::Config;
use super::flags::{self, Flag};

const PREFIX: &str = "experimental-";

/// These have only lost the prefix.
const UNPREFIXED: [&str; 19] = [
    "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "max-learners",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

const GATES: [(&str, &str); 7] = [
    ("compact-hash-check-enabled", "CompactHashCheck"),
    ("enable-lease-checkpoint", "LeaseCheckpoint"),
    ("enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("initial-corrupt-check", "InitialCorruptCheck"),
    ("set-member-localaddr", "SetMemberLocalAddr"),
    ("stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    ("txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
];

/// What a former flag has become.
#[derive(Clone, Copy)]
pub(super) enum Successor {
    Flag(&'static Flag),
    Gate(&'static str),
    /// `--experimental-enable-v2v3`, which may only be empty.
    V2,
}

/// Looks up a flag's name, such as `experimental-memory-mlock`.
pub(super) fn find(name: &str) -> Option<Successor> {
    let name = name.strip_prefix(PREFIX)?;
    // The spelling of the configuration file.
    let name = if name == "snapshot-catch-up-entries" {
        "snapshot-catchup-entries"
    } else {
        name
    };
    if UNPREFIXED.contains(&name) {
        return flags::find(name).map(Successor::Flag);
    }
    let gate = GATES
        .iter()
        .find(|(former, _)| *former == name)
        .map(|(_, gate)| Successor::Gate(gate));
    gate.or((name == "enable-v2v3").then_some(Successor::V2))
}

/// The flag's name for a variable such as `ETCD_EXPERIMENTAL_MEMORY_MLOCK`.
pub(super) fn flag_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
    find(&name).map(|_| name)
}

impl Successor {
    pub(crate) fn is_bool(self) -> bool {
        match self {
            Successor::Flag(flag) => flag.is_bool(),
            Successor::Gate(_) => true,
            Successor::V2 => false,
        }
    }

    /// Logs the use of `name`, and returns whether its value applies.
    pub(crate) fn warn(self, config: &Config, name: &str) -> bool {
        let (instead, is_overridden) = match self {
            Successor::Flag(flag) => (format!("--{}", flag.name), config.is_set(flag.name)),
            Successor::Gate(gate) => (format!("--feature-gates={gate}"), config.feature_gates.is_set(gate)),
            Successor::V2 => (String::new(), false),
        };
        let message = match is_overridden {
            true => "ignoring a flag of etcd 3.5 or 3.6, because its replacement is set too",
            false => "using a flag of etcd 3.5 or 3.6, which etcd 3.7 rejects",
        };
        log::warn(message, &[field("flag", format!("--{name}")), field("replacement", instead)]);
        !is_overridden
    }

    /// # Errors
    /// Why the value is invalid.
    pub(crate) fn set(self, config: &mut Config, value: &str) -> Result<(), String> {
        match self {
            Successor::Flag(flag) => {
                config.set.insert(flag.name);
                flag.set(config, value).map_err(|reason| reason.to_string())
            }
            Successor::Gate(gate) => {
                let is_on = strconv::parse_bool(value).map_err(|_| "parse error")?;
                config
                    .feature_gates
                    .set(&format!("{gate}={is_on}"))
                    .map_err(|reason| reason.to_string())
            }
            Successor::V2 if value.is_empty() => Ok(()),
            Successor::V2 => Err("the v2 API is not supported".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(arguments: &[&str], environment: &[(&str, &str)]) -> Option<Config> {
        let arguments = Vec::from_iter(["etcd"].iter().chain(arguments).map(|it| (*it).to_owned()));
        let environment = Vec::from_iter(environment.iter().map(|(name, it)| ((*name).to_owned(), (*it).to_owned())));
        crate::load(&arguments, &environment).ok()
    }

    #[test]
    fn every_former_flag_has_a_successor() {
        for name in UNPREFIXED.into_iter().chain(GATES.map(|(name, _)| name)) {
            let successor = find(&format!("{PREFIX}{name}")).expect(name);
            let value = if let Successor::Flag(flag) = successor {
                flag.default
            } else {
                "true"
            };
            assert_eq!(successor.set(&mut Config::new(), value), Ok(()), "{name}");
        }
    }

    #[test]
    fn flags_variables_and_keys_apply_unless_the_current_name_is_set() {
        let seen = |config: Config| (config.feature_gates.is_on("InitialCorruptCheck"), config.compaction_batch_limit);
        let flags = ["--experimental-initial-corrupt-check", "--experimental-compaction-batch-limit", "7"];
        let variables = [
            ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "True"),
            ("ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "7"),
        ];
        let keys = "experimental-initial-corrupt-check: true\nexperimental-compaction-batch-limit: 7\n";
        let file = |text: &str| crate::yaml::parse(text.as_bytes()).ok();
        for config in [load(&flags, &[]), load(&[], &variables), file(keys)] {
            assert_eq!(config.map(seen), Some((true, 7)));
        }
        let current = ["--feature-gates=InitialCorruptCheck=false", "--compaction-batch-limit=9"];
        for config in [
            load(&[&current[..], &flags].concat(), &[]),
            load(&current, &variables),
            file(&format!(
                "{keys}feature-gates: InitialCorruptCheck=false\ncompaction-batch-limit: 9"
            )),
        ] {
            assert_eq!(config.map(seen), Some((false, 9)));
        }
    }

    /// kubeadm writes these up to Kubernetes 1.33.
    #[test]
    fn the_flags_of_older_kubeadm_apply() {
        let flags = [
            "--experimental-initial-corrupt-check=true",
            "--experimental-watch-progress-notify-interval=5s",
        ];
        let config = load(&flags, &[]).unwrap();
        assert!(config.feature_gates.is_on("InitialCorruptCheck"));
        assert_eq!(config.watch_progress_notify_interval.to_string(), "5s");
    }

    #[test]
    fn the_version_limit_applies_beside_a_configuration_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let flag = format!("--config-file={}", file.path().display());
        for (text, limit) in [("name: a", "3.5"), ("max-cluster-version: 3.6", "3.6")] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(
                load(&[&flag], &[("ETCD_MAX_CLUSTER_VERSION", "3.5")]).unwrap().max_cluster_version,
                limit
            );
        }
    }

    #[test]
    fn invalid_values_and_unknown_names_are_refused() {
        for flag in [
            "--experimental-enable-v2v3=/v2",
            "--experimental-corrupt-check-time=x",
            "--experimental-name=a",
        ] {
            assert!(load(&[flag], &[]).is_none(), "{flag}");
        }
        assert!(load(&[], &[("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "maybe")]).is_none());
        assert!(load(&["--experimental-enable-v2v3="], &[]).is_some());
    }
}

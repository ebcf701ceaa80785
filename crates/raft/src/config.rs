//! The settings of a node, with Go raft's names and rules.

use std::sync::Arc;

use crate::logger::{Logger, Silent};
use crate::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NO_LIMIT, NONE, StorageError};

/// How a leader confirms its leadership before it serves a read index request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOnlyOption {
    /// By a round of heartbeats to a quorum.
    #[default]
    Safe,
    /// By its lease (`check_quorum`). This is safe only if clock drift is bounded.
    LeaseBased,
}

/// The settings of a node. `Config::new(id)` gives etcd's defaults.
#[derive(Clone)]
pub struct Config {
    /// This node's ID. It must not be 0, [`LOCAL_APPEND_THREAD`] or [`LOCAL_APPLY_THREAD`].
    pub id: u64,
    /// Ticks without a message from the leader before an election starts. Jitter makes it up to twice as long.
    pub election_ticks: u64,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: u64,
    /// Requests storage work by `MsgStorageAppend` and `MsgStorageApply` messages, instead of between `ready` and
    /// `advance`.
    pub async_storage_writes: bool,
    /// The last index that the application has applied. Entries up to it are not returned again.
    pub applied: u64,
    /// Maximum bytes of entries in one `MsgApp`; 0 means one entry per message.
    pub max_size_per_msg: u64,
    /// Maximum bytes of committed entries being applied at a time, but at least one entry; 0 means `max_size_per_msg`.
    /// If that is 0 too, a node that starts with a nonzero `applied` never applies anything, as in Go raft.
    pub max_committed_size_per_ready: u64,
    /// Maximum payload bytes in a leader's uncommitted entries, beyond which it drops proposals; 0 means no limit.
    pub max_uncommitted_entries_size: u64,
    /// Maximum number of `MsgApp` in flight to one peer.
    pub max_inflight_msgs: usize,
    /// Maximum payload bytes in flight to one peer; 0 means no limit.
    pub max_inflight_bytes: u64,
    /// A leader steps down if it has not heard from a quorum for an election timeout.
    pub check_quorum: bool,
    /// A node runs a pre-vote before it increments its term (Raft thesis, section 9.6).
    pub pre_vote: bool,
    pub read_only_option: ReadOnlyOption,
    /// Followers drop proposals instead of forwarding them to the leader.
    pub disable_proposal_forwarding: bool,
    /// Configuration changes are not checked against the current configuration when they are proposed.
    pub disable_conf_change_validation: bool,
    /// A leader that is removed, or made a learner, steps down.
    pub step_down_on_removal: bool,
    pub logger: Arc<dyn Logger>,
    /// Seeds the randomized election timeouts.
    pub seed: u64,
}

impl Config {
    /// etcd's settings for a member.
    pub fn new(id: u64) -> Config {
        Config {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            async_storage_writes: false,
            applied: 0,
            max_size_per_msg: 1024 * 1024,
            max_committed_size_per_ready: 0,
            max_uncommitted_entries_size: 0,
            max_inflight_msgs: 512,
            max_inflight_bytes: 0,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ReadOnlyOption::Safe,
            disable_proposal_forwarding: false,
            disable_conf_change_validation: false,
            step_down_on_removal: false,
            logger: Arc::new(Silent),
            seed: id,
        }
    }

    /// Validates the settings, and replaces each 0 with the value that it stands for.
    ///
    /// # Errors
    /// The first invalid setting.
    pub(crate) fn validate(mut self) -> Result<Config, ConfigError> {
        if self.id == NONE {
            return Err(ConfigError::NoId);
        }
        if self.id == LOCAL_APPEND_THREAD || self.id == LOCAL_APPLY_THREAD {
            return Err(ConfigError::LocalTarget);
        }
        if self.heartbeat_ticks == 0 {
            return Err(ConfigError::HeartbeatTick);
        }
        if self.election_ticks <= self.heartbeat_ticks {
            return Err(ConfigError::ElectionTick);
        }
        if self.max_uncommitted_entries_size == 0 {
            self.max_uncommitted_entries_size = NO_LIMIT;
        }
        if self.max_committed_size_per_ready == 0 {
            self.max_committed_size_per_ready = self.max_size_per_msg;
        }
        if self.max_inflight_msgs == 0 {
            return Err(ConfigError::InflightMessages);
        }
        if self.max_inflight_bytes == 0 {
            self.max_inflight_bytes = NO_LIMIT;
        } else if self.max_inflight_bytes < self.max_size_per_msg {
            return Err(ConfigError::InflightBytes);
        }
        if self.read_only_option == ReadOnlyOption::LeaseBased && !self.check_quorum {
            return Err(ConfigError::LeaseWithoutCheckQuorum);
        }
        Ok(self)
    }
}

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot use none as id")]
    NoId,
    #[error("cannot use local target as id")]
    LocalTarget,
    #[error("heartbeat tick must be greater than 0")]
    HeartbeatTick,
    #[error("election tick must be greater than heartbeat tick")]
    ElectionTick,
    #[error("max inflight messages must be greater than 0")]
    InflightMessages,
    #[error("max inflight bytes must be >= max message size")]
    InflightBytes,
    #[error("CheckQuorum must be enabled when ReadOnlyOption is ReadOnlyLeaseBased")]
    LeaseWithoutCheckQuorum,
    /// The storage failed to return its initial state or its bounds.
    #[error("reading the stored state: {0}")]
    Storage(#[from] StorageError),
    /// The stored state is invalid, such as a commit index beyond the Raft log or an impossible configuration.
    #[error("{0}")]
    Stored(String),
}

//! The history that clients record: each operation's client, request, timing and response.

use std::fmt;

/// Time since the start of the recording, in nanoseconds, from one monotonic clock for all clients.
pub type Nanos = u64;

/// A store revision. 0 means none.
pub type Revision = i64;

/// A key, identified by a number that the recorder maps to its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key(pub u32);

/// A value, identified by a number. Recorders write each value once, so that a read identifies its write. The
/// linearizability checker does not rely on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Value(pub u64);

/// A key's value and mod revision, as a response reported them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub value: Value,
    pub mod_revision: Revision,
}

/// The condition of a compare-and-swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expect {
    Value(Value),
    /// 0 requires that the key does not exist.
    ModRevision(Revision),
}

/// A client's request on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Put(Value),
    /// A linearizable read.
    Get,
    Delete,
    /// A compare-and-swap transaction: puts the value if the condition holds, and otherwise reads the key.
    Swap {
        expect: Expect,
        value: Value,
    },
}

/// The response to an [`Action`]. `seen` is the key before the operation, and `revision` is from the response header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyResponse {
    Put { revision: Revision },
    Got { seen: Option<Seen>, revision: Revision },
    Deleted { seen: Option<Seen>, revision: Revision },
    Swapped { revision: Revision },
    NotSwapped { seen: Option<Seen>, revision: Revision },
}

/// The completion of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Done {
    /// When the client received the response.
    pub at: Nanos,
    /// The response.
    pub answer: KeyResponse,
}

/// One call by one client. Rejected calls, which certainly had no effect, are not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    pub client: u32,
    pub key: Key,
    /// When the client sent the request.
    pub call: Nanos,
    pub action: Action,
    /// `None`: the outcome is unknown. It may take effect at any time after `call`, or never.
    pub done: Option<Done>,
}

impl KeyResponse {
    /// The revision in the response header.
    pub fn revision(self) -> Revision {
        match self {
            KeyResponse::Put { revision }
            | KeyResponse::Got { revision, .. }
            | KeyResponse::Deleted { revision, .. }
            | KeyResponse::Swapped { revision }
            | KeyResponse::NotSwapped { revision, .. } => revision,
        }
    }

    /// The key before the operation, or `None` if this kind of response does not report it.
    pub fn seen(self) -> Option<Option<Seen>> {
        match self {
            KeyResponse::Got { seen, .. }
            | KeyResponse::Deleted { seen, .. }
            | KeyResponse::NotSwapped { seen, .. } => Some(seen),
            KeyResponse::Put { .. } | KeyResponse::Swapped { .. } => None,
        }
    }

    /// Whether the operation created the revision in its header.
    pub fn is_write(self) -> bool {
        match self {
            KeyResponse::Put { .. } | KeyResponse::Swapped { .. } => true,
            KeyResponse::Deleted { seen, .. } => seen.is_some(),
            KeyResponse::Got { .. } | KeyResponse::NotSwapped { .. } => false,
        }
    }
}

impl Action {
    /// What the key holds after the action, if it takes effect.
    pub fn written(self) -> Option<Value> {
        match self {
            Action::Put(value) | Action::Swap { value, .. } => Some(value),
            Action::Get | Action::Delete => None,
        }
    }
}

impl Operation {
    /// The response, if the client received one.
    pub fn response(&self) -> Option<KeyResponse> {
        self.done.map(|done| done.answer)
    }

    /// The revision that this operation created, if it is an acknowledged write.
    pub fn acknowledged(&self) -> Option<Revision> {
        self.response().filter(|response| response.is_write()).map(KeyResponse::revision)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation {
            client, key, call, action, ..
        } = self;
        write!(f, "client {client}, key {}, {:.6} s", key.0, *call as f64 / 1e9)?;
        match self.done {
            Some(Done { at, answer }) => write!(f, " to {:.6} s: {action:?} -> {answer:?}", at as f64 / 1e9),
            None => write!(f, ", no response: {action:?}"),
        }
    }
}

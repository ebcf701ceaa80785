//! The sequential model of one etcd key: a register with a value and the revision that wrote it.
//!
//! Revisions make it stricter than a plain register. Writes must take effect in revision order, and a read must report
//! the revision of the write whose value it returns.

use super::search::Model;
use super::{Action, Expect, KeyResponse, Revision, Seen, Value};

/// An action with its response, or `None` if the outcome is unknown.
pub type Input = (Action, Option<KeyResponse>);

/// A key between two operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub value: Option<Value>,
    /// The revision that wrote the value, or `None` if no response has reported it yet.
    pub mod_revision: Option<Revision>,
    /// The highest revision of this key that any response has reported.
    pub floor: Revision,
}

/// The model. It holds the revisions of the key's acknowledged writes, so that it rejects an order as soon as that
/// skips one.
#[derive(Clone, Debug, Default)]
pub struct Register {
    revisions: Vec<Revision>,
}

impl Register {
    pub fn new(mut revisions: Vec<Revision>) -> Register {
        revisions.sort_unstable();
        Register { revisions }
    }

    /// Whether `revision` can be the next one after `floor`: it is greater, and no acknowledged write lies between
    /// them.
    fn follows(&self, floor: Revision, revision: Revision) -> bool {
        let next = self.revisions.partition_point(|known| *known <= floor);
        revision > floor && self.revisions.get(next).is_none_or(|next| revision <= *next)
    }
}

impl Model for Register {
    type Input = Input;
    type State = State;

    /// The key is absent.
    fn start(&self) -> State {
        State::default()
    }

    fn step(&self, state: &State, (action, response): &Input) -> Option<State> {
        match (*action, *response) {
            (Action::Put(value), None) => Some(state.written(value)),
            (Action::Put(value), Some(KeyResponse::Put { revision })) => state.written_at(self, value, revision),

            (Action::Get, None) => Some(state.clone()),
            (Action::Get, Some(KeyResponse::Got { seen, .. })) => state.observed(self, seen),

            (Action::Delete, None) => Some(state.deleted()),
            (Action::Delete, Some(KeyResponse::Deleted { seen: None, .. })) => state.observed(self, None),
            (Action::Delete, Some(KeyResponse::Deleted { seen, revision })) => {
                state.observed(self, seen)?.deleted_at(self, revision)
            }

            // A swap that failed changed nothing, which is the same as leaving it out of the order.
            (Action::Swap { expect, value }, None) => Some(state.expected(self, expect)?.written(value)),
            (Action::Swap { expect, value }, Some(KeyResponse::Swapped { revision })) => {
                state.expected(self, expect)?.written_at(self, value, revision)
            }
            (Action::Swap { expect, .. }, Some(KeyResponse::NotSwapped { seen, .. })) => {
                let observed = state.observed(self, seen)?;
                observed.expected(self, expect).is_none().then_some(observed)
            }
            // The response is of another kind than the action.
            _ => None,
        }
    }
}

impl State {
    fn written(&self, value: Value) -> State {
        State {
            value: Some(value),
            mod_revision: None,
            floor: self.floor,
        }
    }

    fn written_at(&self, register: &Register, value: Value, revision: Revision) -> Option<State> {
        register.follows(self.floor, revision).then_some(State {
            value: Some(value),
            mod_revision: Some(revision),
            floor: revision,
        })
    }

    fn deleted(&self) -> State {
        State {
            value: None,
            mod_revision: None,
            floor: self.floor,
        }
    }

    fn deleted_at(&self, register: &Register, revision: Revision) -> Option<State> {
        register.follows(self.floor, revision).then_some(State {
            value: None,
            mod_revision: None,
            floor: revision,
        })
    }

    /// The state, if it is consistent with a read of `seen`. It then knows the mod revision that the read reported.
    fn observed(&self, register: &Register, seen: Option<Seen>) -> Option<State> {
        let Some(Seen { value, mod_revision }) = seen else {
            return self.value.is_none().then(|| self.clone());
        };
        (self.value == Some(value)).then_some(())?;
        self.at_revision(register, mod_revision)
    }

    fn at_revision(&self, register: &Register, revision: Revision) -> Option<State> {
        match self.mod_revision {
            Some(known) => (known == revision).then(|| self.clone()),
            None => register.follows(self.floor, revision).then(|| State {
                mod_revision: Some(revision),
                floor: revision,
                ..self.clone()
            }),
        }
    }

    /// The state, if it can satisfy the swap's condition.
    fn expected(&self, register: &Register, expect: Expect) -> Option<State> {
        match expect {
            Expect::Value(value) => (self.value == Some(value)).then(|| self.clone()),
            Expect::ModRevision(0) => self.value.is_none().then(|| self.clone()),
            Expect::ModRevision(revision) => {
                self.value?;
                self.at_revision(register, revision)
            }
        }
    }
}

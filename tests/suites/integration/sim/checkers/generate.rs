//! Generates linearizable histories: each operation takes effect on a model store at one instant between its call and
//! its response.

use std::collections::HashSet;

use sim::checkers::{Action, Done, Expect, Key, KeyResponse, Nanos, Operation, Revision, Seen, Value};

/// SplitMix64, so that a seed determines a history.
pub(crate) struct Rng(pub u64);

impl Rng {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}

/// The parameters of a history.
pub(crate) struct Shape {
    pub operations: usize,
    pub clients: u32,
    pub keys: u32,
    /// One in this many operations gets no response.
    pub timeout_one_in: u64,
    /// Whether swaps may expect revisions that no response has reported.
    pub expects_unseen_revisions: bool,
}

struct Store {
    keys: Vec<Option<Seen>>,
    revision: Revision,
}

impl Store {
    fn write(&mut self, key: usize, value: Option<Value>) {
        self.revision += 1;
        let mod_revision = self.revision;
        self.keys[key] = value.map(|value| Seen { value, mod_revision });
    }

    fn apply(&mut self, key: usize, action: Action) -> KeyResponse {
        let seen = self.keys[key];
        match action {
            Action::Put(value) => {
                self.write(key, Some(value));
                KeyResponse::Put { revision: self.revision }
            }
            Action::Get => KeyResponse::Got {
                seen,
                revision: self.revision,
            },
            Action::Delete => {
                if seen.is_some() {
                    self.write(key, None);
                }
                KeyResponse::Deleted {
                    seen,
                    revision: self.revision,
                }
            }
            Action::Swap { expect, value } => {
                let holds = match expect {
                    Expect::Value(value) => seen.is_some_and(|seen| seen.value == value),
                    Expect::ModRevision(revision) => seen.map_or(0, |seen| seen.mod_revision) == revision,
                };
                if !holds {
                    return KeyResponse::NotSwapped {
                        seen,
                        revision: self.revision,
                    };
                }
                self.write(key, Some(value));
                KeyResponse::Swapped { revision: self.revision }
            }
        }
    }
}

/// A linearizable history. Values are unique unless `values` bounds them.
pub(crate) fn history(rng: &mut Rng, shape: &Shape, values: Option<u64>) -> Vec<Operation> {
    let mut store = Store {
        keys: vec![None; shape.keys as usize],
        revision: 1,
    };
    let mut free_at: Vec<Nanos> = (0..shape.clients).map(|client| u64::from(client) + 1).collect();
    // Schedule all operations first, then apply them in the order of their effects.
    let mut plan: Vec<(Nanos, Nanos, Operation)> = Vec::new();
    for number in 0..shape.operations {
        let client = rng.below(u64::from(shape.clients)) as usize;
        let call = free_at[client] + rng.below(20);
        let end = call + 1 + rng.below(60);
        let has_response = !rng.one_in(shape.timeout_one_in);
        // An operation without a response may take effect much later.
        let effect = if has_response {
            call + rng.below(end - call + 1)
        } else {
            call + rng.below(400)
        };
        free_at[client] = end + 1;
        let value = Value(values.map_or(number as u64 + 1, |bound| 1 + rng.below(bound)));
        let action = match rng.below(8) {
            0..3 => Action::Put(value),
            3..6 => Action::Get,
            6 if rng.one_in(2) => Action::Delete,
            _ => Action::Swap {
                expect: Expect::ModRevision(0),
                value,
            },
        };
        let key = Key(rng.below(u64::from(shape.keys)) as u32);
        let done = has_response.then_some(Done {
            at: end,
            answer: KeyResponse::Put { revision: 0 },
        });
        plan.push((
            effect,
            end,
            Operation {
                client: client as u32,
                key,
                call,
                action,
                done,
            },
        ));
    }
    plan.sort_by_key(|(effect, ..)| *effect);
    let mut operations = Vec::new();
    let mut reported = HashSet::new();
    for (_, at, mut operation) in plan {
        let key = operation.key.0 as usize;
        if operation.done.is_none() && rng.one_in(3) {
            operations.push(operation); // It never takes effect.
            continue;
        }
        if let Action::Swap { value, .. } = operation.action {
            let seen = store.keys[key];
            let right = seen.map_or(Expect::ModRevision(0), |seen| {
                if rng.one_in(2) || !(shape.expects_unseen_revisions || reported.contains(&seen.mod_revision)) {
                    Expect::Value(seen.value)
                } else {
                    Expect::ModRevision(seen.mod_revision)
                }
            });
            let expect = if rng.one_in(3) {
                Expect::Value(Value(1 + rng.below(5)))
            } else {
                right
            };
            operation.action = Action::Swap { expect, value };
        }
        let answer = store.apply(key, operation.action);
        operation.done = operation.done.map(|_| Done { at, answer });
        reported.extend(operation.acknowledged());
        reported.extend(
            operation
                .response()
                .and_then(KeyResponse::seen)
                .flatten()
                .map(|seen| seen.mod_revision),
        );
        operations.push(operation);
    }
    operations
}

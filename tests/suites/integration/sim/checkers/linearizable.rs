//! Tests the linearizability checker with known violations, against brute force on small histories, and on large ones.

use proptest::prelude::*;
use sim::checkers::linearizable::{Fault, Violation, check};
use sim::checkers::register::{Register, State};
use sim::checkers::search::Model;
use sim::checkers::{Action, Done, Expect, Key, KeyResponse, Nanos, Operation, Revision, Seen, Value};

use super::generate::{Rng, Shape, history};

pub(crate) fn operation(client: u32, call: Nanos, action: Action, done: Option<(Nanos, KeyResponse)>) -> Operation {
    Operation {
        client,
        key: Key(1),
        call,
        action,
        done: done.map(|(at, response)| Done { at, answer: response }),
    }
}

pub(crate) fn put(client: u32, call: Nanos, at: Nanos, value: u64, revision: Revision) -> Operation {
    operation(client, call, Action::Put(Value(value)), Some((at, KeyResponse::Put { revision })))
}

fn timed_out_put(client: u32, call: Nanos, value: u64) -> Operation {
    operation(client, call, Action::Put(Value(value)), None)
}

pub(crate) fn seen(value: u64, mod_revision: Revision) -> Option<Seen> {
    Some(Seen {
        value: Value(value),
        mod_revision,
    })
}

pub(crate) fn get(client: u32, call: Nanos, at: Nanos, seen: Option<Seen>) -> Operation {
    let revision = seen.map_or(1, |seen| seen.mod_revision);
    operation(client, call, Action::Get, Some((at, KeyResponse::Got { seen, revision })))
}

fn violation(operations: &[Operation]) -> Violation {
    match check(operations) {
        Err(Fault::Violation(violation)) => *violation,
        other => panic!("not a violation: {other:?}"),
    }
}

#[test]
fn responses_determine_order_of_concurrent_operations() {
    // Both puts overlap both reads; only one order fits.
    let history = [
        put(1, 0, 100, 1, 3),
        put(2, 0, 100, 2, 2),
        get(3, 10, 40, seen(2, 2)),
        get(4, 50, 90, seen(1, 3)),
    ];
    assert!(check(&history).is_ok());
    // With the reads swapped, they require an order that the revisions forbid.
    let history = [
        put(1, 0, 100, 1, 3),
        put(2, 0, 100, 2, 2),
        get(3, 10, 40, seen(1, 3)),
        get(4, 50, 90, seen(2, 2)),
    ];
    assert_eq!(violation(&history).until, 90);
}

#[test]
fn stale_read_is_reported_with_shortest_prefix() {
    let mut history = vec![put(1, 0, 10, 1, 2), put(1, 20, 30, 2, 3), get(2, 40, 50, seen(1, 2))];
    let stale = history[2];
    // Later operations must not be part of the counterexample.
    history.extend((0..50).map(|n| put(1, 100 + 10 * n, 105 + 10 * n, 10 + n, 4 + n as i64)));
    let violation = violation(&history);
    assert_eq!((violation.until, violation.answers), (50, 3));
    assert_eq!(violation.unordered, [stale]);
    assert_eq!(violation.ordered, history[..2]);
    let text = Fault::Violation(Box::new(violation)).to_string();
    assert!(
        text.contains("first 3 responses") && text.contains("cannot be next:  client 2"),
        "{text}"
    );
}

#[test]
fn non_monotonic_reads_are_detected() {
    // The first read sees a concurrent write, and a later read does not.
    let history = [
        put(1, 0, 5, 1, 2),
        put(1, 10, 100, 2, 3),
        get(2, 20, 30, seen(2, 3)),
        get(3, 40, 50, seen(1, 2)),
    ];
    assert_eq!(violation(&history).unordered.last(), Some(&history[3]));
}

#[test]
fn timed_out_write_takes_effect_at_most_once() {
    let late = [
        put(1, 0, 5, 1, 2),
        timed_out_put(2, 10, 2),
        get(3, 20, 30, seen(1, 2)),
        get(3, 400, 410, seen(2, 3)),
    ];
    assert!(check(&late).is_ok());
    assert!(check(&late[..3]).is_ok());
    // The value returns after being overwritten, so the write took effect twice.
    let twice = [
        timed_out_put(2, 10, 2),
        get(3, 20, 30, seen(2, 2)),
        put(1, 40, 50, 3, 3),
        get(3, 60, 70, seen(2, 4)),
    ];
    assert_eq!(violation(&twice).until, 70);
    // A write cannot be seen before it is sent.
    let early = [get(3, 20, 30, seen(2, 2)), timed_out_put(2, 40, 2)];
    assert_eq!(violation(&early).until, 30);
}

#[test]
fn timed_out_delete_explains_one_absence() {
    let delete = operation(2, 10, Action::Delete, None);
    let history = [put(1, 0, 5, 1, 2), delete, get(3, 20, 30, seen(1, 2)), get(3, 40, 50, None)];
    assert!(check(&history).is_ok());
    let again = [history[0], delete, history[3], put(1, 60, 70, 2, 4), get(3, 80, 90, None)];
    assert_eq!(violation(&again).until, 90);
    assert!(check(&[history[0], history[3]]).is_err());
}

#[test]
fn swap_result_must_match_its_condition() {
    let swap = |client, call, at, expect, value, response| {
        operation(
            client,
            call,
            Action::Swap {
                expect,
                value: Value(value),
            },
            Some((at, response)),
        )
    };
    let first = put(1, 0, 5, 1, 2);
    let by_value = swap(2, 10, 20, Expect::Value(Value(1)), 2, KeyResponse::Swapped { revision: 3 });
    let by_revision = swap(3, 10, 20, Expect::ModRevision(2), 3, KeyResponse::Swapped { revision: 4 });
    assert!(check(&[first, by_value]).is_ok());
    assert!(check(&[first, by_revision]).is_ok());
    // Both swaps cannot have succeeded on the same state.
    assert!(check(&[first, by_value, by_revision]).is_err());
    let refused = swap(
        3,
        30,
        40,
        Expect::ModRevision(2),
        3,
        KeyResponse::NotSwapped {
            seen: seen(2, 3),
            revision: 3,
        },
    );
    assert!(check(&[first, by_value, refused]).is_ok());
    let wrongly = swap(
        3,
        30,
        40,
        Expect::ModRevision(3),
        3,
        KeyResponse::NotSwapped {
            seen: seen(2, 3),
            revision: 3,
        },
    );
    assert!(check(&[first, by_value, wrongly]).is_err());
    // A timed-out swap depends on a timed-out write that no client read. The linearization needs both.
    let chain = operation(
        5,
        10,
        Action::Swap {
            expect: Expect::Value(Value(7)),
            value: Value(8),
        },
        None,
    );
    assert!(check(&[timed_out_put(4, 0, 7), chain, get(1, 30, 40, seen(8, 3))]).is_ok());
    assert!(check(&[chain, get(1, 30, 40, seen(8, 3))]).is_err());
}

#[test]
fn keys_are_independent() {
    let mut other = get(2, 40, 50, None);
    other.key = Key(2);
    assert_eq!(check(&[put(1, 0, 5, 1, 2), other]).map(|counts| counts.keys), Ok(2));
}

/// Tries all orders, without memoization or simplification.
fn brute_force(state: &State, remaining: &[Operation]) -> bool {
    let first_end = remaining.iter().filter_map(|operation| operation.done.map(|done| done.at)).min();
    let Some(first_end) = first_end else { return true };
    (0..remaining.len())
        .filter(|index| remaining[*index].call <= first_end)
        .any(|index| {
            let mut rest = remaining.to_vec();
            let next = rest.remove(index);
            Register::default()
                .step(state, &(next.action, next.response()))
                .is_some_and(|after| brute_force(&after, &rest))
        })
}

/// Changes one random response, which may make the history invalid.
fn mutate_response(rng: &mut Rng, operations: &mut [Operation]) {
    let index = rng.below(operations.len() as u64) as usize;
    let other = operations[rng.below(operations.len() as u64) as usize];
    let Some(done) = &mut operations[index].done else { return };
    let observed = other
        .acknowledged()
        .zip(other.action.written())
        .and_then(|(revision, value)| seen(value.0, revision));
    match &mut done.answer {
        KeyResponse::Got { seen, .. } | KeyResponse::Deleted { seen, .. } | KeyResponse::NotSwapped { seen, .. } => {
            *seen = observed
        }
        KeyResponse::Put { revision } | KeyResponse::Swapped { revision } => *revision += 1,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn small_histories_agree_with_brute_force(seed: u64, operations in 2_usize..8,
        values in prop::option::of(2_u64..5), mutated: bool) {
        let mut rng = Rng(seed);
        let shape = Shape { operations, clients: 4, keys: 1, timeout_one_in: 4, expects_unseen_revisions: true };
        let mut history = history(&mut rng, &shape, values);
        if mutated {
            mutate_response(&mut rng, &mut history);
        }
        let expected = brute_force(&State::default(), &history);
        prop_assert!(mutated || expected, "a generated history is linearizable");
        match check(&history) {
            Ok(_) => prop_assert!(expected, "accepted a non-linearizable history: {history:#?}"),
            Err(Fault::GaveUp(key)) => prop_assert!(false, "reached the step limit on {key:?}"),
            Err(Fault::Violation(violation)) => {
                prop_assert!(!expected, "rejected a linearizable history: {history:#?}\n{violation:?}");
                // The reported prefix is not linearizable, but the one without its last response is.
                let known = |until: Nanos| -> Vec<Operation> {
                    let called = history.iter().filter(|operation| operation.call <= until);
                    called.map(|operation| Operation { done: operation.done.filter(|done| done.at <= until),
                        ..*operation }).collect()
                };
                prop_assert!(!brute_force(&State::default(), &known(violation.until)));
                prop_assert!(brute_force(&State::default(), &known(violation.until - 1)));
                prop_assert!(!violation.unordered.is_empty());
            }
        }
    }
}

/// Checks 100,000 operations of 32 clients on many keys and on few, and 20,000 on one key.
#[test]
fn large_histories() {
    for (keys, timeout_one_in) in [(1000, 50), (16, 50), (1, 2000)] {
        let operations = if keys == 1 { 20_000 } else { 100_000 };
        let shape = Shape {
            operations,
            clients: 32,
            keys,
            timeout_one_in,
            expects_unseen_revisions: false,
        };
        let history = history(&mut Rng(7), &shape, None);
        let started = std::time::Instant::now();
        let counts = check(&history).unwrap_or_else(|fault| panic!("{keys} keys: {fault}"));
        println!(
            "{keys} keys: {} operations, {} without a response, {:?}",
            counts.operations,
            counts.unanswered,
            started.elapsed()
        );
        assert_eq!(counts.operations, operations);
        // A stale read at the end must be detected. With one key that takes half a minute, because the search must rule
        // out every other order.
        if keys == 1 {
            continue;
        }
        let mut stale = history.clone();
        let end = history
            .iter()
            .filter_map(|operation| operation.done.map(|done| done.at))
            .max()
            .unwrap_or_default();
        let old = history.iter().find_map(|o| {
            o.acknowledged()
                .zip(o.action.written())
                .map(|(revision, value)| (o.key, seen(value.0, revision)))
        });
        let (key, old) = old.expect("the history has a write");
        stale.push(Operation {
            key,
            ..get(99, end + 1, end + 2, old)
        });
        assert_eq!(violation(&stale).until, end + 2);
        println!("  with a stale read: {:?}", started.elapsed());
    }
}

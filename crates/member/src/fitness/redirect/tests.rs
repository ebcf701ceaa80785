use super::*;
use crate::fitness::Cause;

const STALLED: Verdict = Verdict::Stalled(Cause::NoQuorum);
const DEGRADED: Verdict = Verdict::Degraded(Cause::SlowDisk);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn connection(id: u64) -> Connection {
    Connection { client: 7, id }
}

/// A call of grpc-go that began at this time, with a timeout of 3 s.
fn call(digest: u64, began: u64) -> Call {
    Call {
        digest,
        arrived: ms(began),
        deadline: Some(ms(began + 3000)),
        can_be_held: true,
        retries: Retries::Once,
    }
}

/// A member that knows that the others are fit.
fn unfit(verdict: Verdict) -> Redirector {
    let mut redirector = Redirector::new(ms(7000));
    redirector.set_verdict(verdict);
    redirector.set_others_fit(true);
    redirector
}

/// Has refused `call(1, 0)` on connection 1 at time 0, and holds connection 2 from time 1 to 101.
fn checking(verdict: Verdict) -> Redirector {
    let mut redirector = unfit(verdict);
    assert_eq!(redirector.call(ms(0), connection(1), call(1, 0)), Decision::Refuse);
    assert_eq!(redirector.connect(ms(1), connection(2)).map(|hold| hold.delay), Some(CHECK_HOLD));
    redirector
}

#[test]
fn a_client_whose_call_returns_stays() {
    for verdict in [STALLED, DEGRADED] {
        let mut redirector = checking(verdict);
        let queued = Call {
            arrived: ms(102),
            ..call(2, 50)
        };
        assert_eq!(redirector.call(ms(102), connection(2), queued), Decision::WaitUntil(ms(201)));
        assert_eq!(redirector.call(ms(103), connection(2), call(1, 2)), Decision::Serve);
        assert_eq!(redirector.reconsider(ms(104), connection(2), queued), Decision::Serve);
        assert!(!redirector.expire(ms(201), connection(2)));
        let later = if verdict == STALLED { Decision::Refuse } else { Decision::Serve };
        assert_eq!(redirector.call(ms(60_000), connection(2), call(4, 60_000)), later);
    }
}

#[test]
fn a_client_that_stays_at_a_stalled_member_is_checked_ever_less_often() {
    let (mut redirector, mut refused_at, mut id) = (unfit(STALLED), Vec::new(), 1);
    let mut now = 0;
    while now < 30_000 {
        let next = call(now, now);
        if redirector.call(ms(now), connection(id), next) == Decision::Refuse {
            refused_at.push(now);
            id += 1;
            assert_eq!(redirector.connect(ms(now), connection(id)).map(|hold| hold.delay), Some(CHECK_HOLD));
            now += 100;
            assert_eq!(redirector.call(ms(now), connection(id), next), Decision::Serve);
        }
        now += 100;
    }
    assert_eq!(refused_at, [0, 400, 1100, 2400, 4900, 9800, 19_500, 29_600]);
}

#[test]
fn a_distant_client_whose_call_returns_after_the_goaway_stays() {
    let mut redirector = checking(DEGRADED);
    assert!(redirector.expire(ms(201), connection(2)));
    assert_eq!(redirector.call(ms(400), connection(2), call(1, 0)), Decision::Serve);
    redirector.close(connection(2));
    assert_eq!(redirector.connect(ms(700), connection(3)), None);
    assert_eq!(redirector.call(ms(900), connection(3), call(2, 900)), Decision::Serve);
}

#[test]
fn a_client_with_another_endpoint_is_held_ever_longer() {
    assert_eq!(holds(STALLED), [400, 1600, 6400, 15_000, 15_000]);
    assert_eq!(holds(DEGRADED), [400, 1600, 1600, 1600, 1600]);
}

fn holds(verdict: Verdict) -> Vec<u128> {
    let mut redirector = checking(verdict);
    let (mut now, mut holds) = (ms(201), Vec::new());
    for id in 3..8 {
        assert!(redirector.expire(now, connection(id - 1)));
        redirector.close(connection(id - 1));
        let hold = redirector.connect(now, connection(id)).expect("a hold");
        holds.push(hold.delay.as_millis());
        now += hold.delay + hold.window;
    }
    holds
}

#[test]
fn a_hold_that_hits_another_kind_of_client_is_not_repeated() {
    let mut redirector = checking(DEGRADED);
    let other = Call {
        can_be_held: false,
        ..call(2, 100)
    };
    assert_eq!(redirector.call(ms(102), connection(2), other), Decision::Serve);
    assert!(!redirector.expire(ms(201), connection(2)));
}

#[test]
fn a_parked_client_that_was_waiting_is_checked_again() {
    let mut redirector = checking(STALLED);
    redirector.expire(ms(201), connection(2));
    redirector.connect(ms(202), connection(3));
    assert_eq!(redirector.call(ms(730), connection(3), call(2, 400)), Decision::Refuse);
    assert_eq!(redirector.connect(ms(731), connection(4)).map(|hold| hold.delay), Some(CHECK_HOLD));
    assert_eq!(redirector.call(ms(832), connection(4), call(2, 400)), Decision::Serve);
}

#[test]
fn a_parked_client_that_reads_locally_is_released() {
    let mut redirector = checking(STALLED);
    redirector.expire(ms(201), connection(2));
    redirector.connect(ms(202), connection(3));
    redirector.serve(connection(3));
    redirector.expire(ms(727), connection(3));
    assert_eq!(redirector.connect(ms(728), connection(4)), None);
}

/// Holds connection 4 for the second time in a row, from time 628 to 2228.
fn parked_twice() -> Redirector {
    let mut redirector = checking(STALLED);
    for (now, id) in [(202, 3), (628, 4)] {
        assert!(redirector.expire(ms(now), connection(id - 1)));
        redirector.connect(ms(now), connection(id));
    }
    redirector
}

/// On a busy host, the retry of a client with one endpoint can miss its check.
#[test]
fn holds_do_not_grow_for_a_client_that_reads_locally_and_is_also_refused() {
    let mut redirector = parked_twice();
    redirector.serve(connection(4));
    assert_eq!(redirector.call(ms(2260), connection(4), call(2, 2000)), Decision::Refuse);
    redirector.connect(ms(2260), connection(5));
    assert!(redirector.expire(ms(2460), connection(5)));
    assert_eq!(redirector.connect(ms(2460), connection(6)).map(|hold| hold.delay), Some(ms(400)));
}

#[test]
fn a_client_cannot_get_the_long_hold_of_another_with_the_same_address() {
    for is_parked_first in [false, true] {
        let mut redirector = parked_twice();
        let (parked_at, refused_at) = if is_parked_first { (2253, 2254) } else { (2254, 2253) };
        assert_eq!(redirector.call(ms(refused_at), connection(20), call(2, 2250)), Decision::Refuse);
        assert!(redirector.expire(ms(parked_at), connection(4)));
        let mut holds = [5, 21].map(|id| redirector.connect(ms(2255), connection(id)).expect("a hold").delay);
        holds.sort();
        assert_eq!(holds, [CHECK_HOLD, ms(400)]);
    }
}

#[test]
fn an_equal_call_is_not_taken_for_a_retry() {
    let mut redirector = checking(STALLED);
    assert_eq!(
        redirector.call(ms(2), connection(9), call(1, 2)),
        Decision::Refuse,
        "an older connection"
    );
    assert_ne!(
        redirector.call(ms(110), connection(2), call(1, 110)),
        Decision::Serve,
        "a later deadline"
    );
}

#[test]
fn only_a_connection_that_follows_a_goaway_is_held() {
    let mut stalled = checking(STALLED);
    assert_eq!(stalled.connect(ms(2), connection(3)).map(|hold| hold.delay), Some(CHECK_HOLD));
    assert!(!stalled.expire(ms(102), connection(3)), "it is only delayed");
    let mut redirector = checking(DEGRADED);
    assert_eq!(redirector.connect(ms(2), connection(3)), None, "one for each GOAWAY");
    redirector.expire(ms(201), connection(2));
    assert_eq!(redirector.connect(ms(202), Connection { client: 8, id: 4 }), None, "another client");
    assert_eq!(redirector.connect(ms(1300), connection(5)), None, "too late");
}

#[test]
fn a_call_is_refused_at_once_only_if_its_retry_is_safe() {
    use Decision::{Refuse, Serve, ServeAndDrain, WaitUntil};
    for (can_be_held, retries, are_others_fit, degraded, stalled) in [
        (true, Retries::Once, true, Refuse, Refuse),
        (true, Retries::Many, false, Refuse, Refuse),
        (true, Retries::Once, false, Serve, WaitUntil(ms(2000))),
        (true, Retries::Never, true, Serve, ServeAndDrain),
        (false, Retries::Once, true, Serve, Refuse),
        (false, Retries::Never, true, Serve, Serve),
    ] {
        let call = Call {
            can_be_held,
            retries,
            ..call(1, 0)
        };
        for (verdict, decision) in [(DEGRADED, degraded), (STALLED, stalled), (Verdict::Fit, Serve)] {
            let mut redirector = unfit(verdict);
            redirector.set_others_fit(are_others_fit);
            assert_eq!(redirector.call(ms(0), connection(1), call), decision, "{call:?} at {verdict:?}");
        }
    }
}

#[test]
fn a_waiting_write_is_served_if_the_outage_ends_and_refused_otherwise() {
    let write = Call {
        deadline: None,
        ..call(1, 0)
    };
    for (verdict, decision) in [(Verdict::Fit, Decision::Serve), (STALLED, Decision::Refuse)] {
        let mut redirector = unfit(STALLED);
        redirector.set_others_fit(false);
        assert_eq!(redirector.call(ms(0), connection(1), write), Decision::WaitUntil(ms(3500)));
        redirector.set_verdict(verdict);
        assert_eq!(redirector.reconsider(ms(3500), connection(1), write), decision);
    }
}

#[test]
fn a_late_reconnect_starts_over() {
    let mut redirector = checking(STALLED);
    redirector.expire(ms(201), connection(2));
    assert_eq!(redirector.connect(ms(500), connection(3)).map(|hold| hold.delay), Some(CHECK_HOLD));
}

#[test]
fn a_degraded_member_serves_a_retry_whose_deadline_it_misreads() {
    let mut redirector = checking(DEGRADED);
    assert_eq!(redirector.call(ms(190), connection(2), call(1, 80)), Decision::Serve);
}

#[test]
fn a_short_deadline_shortens_the_hold() {
    let mut redirector = unfit(DEGRADED);
    let hurried = Call {
        deadline: Some(ms(80)),
        ..call(1, 0)
    };
    redirector.call(ms(0), connection(1), hurried);
    assert_eq!(redirector.connect(ms(0), connection(2)).map(|hold| hold.delay), Some(ms(20)));
}

#[test]
fn no_call_is_refused_that_could_not_be_recognized_later() {
    let mut redirector = checking(STALLED);
    let decisions = (2..70_000).map(|digest| redirector.call(ms(5), connection(1), call(digest, 5)));
    assert_eq!(decisions.filter(|decision| *decision == Decision::Refuse).count(), MAX_REFUSALS - 1);
    assert_eq!(redirector.call(ms(2005), connection(1), call(1, 2005)), Decision::Refuse);
    assert_eq!(redirector.refusals.len(), 1);
}

#[test]
fn a_write_that_waited_on_an_old_connection_is_refused_only_once() {
    let mut redirector = unfit(STALLED);
    redirector.set_others_fit(false);
    assert_eq!(redirector.call(ms(0), connection(1), call(1, 0)), Decision::WaitUntil(ms(2000)));
    assert_eq!(redirector.call(ms(900), connection(1), call(2, 900)), Decision::WaitUntil(ms(2900)));
    assert_eq!(redirector.reconsider(ms(2000), connection(1), call(1, 0)), Decision::Refuse);
    redirector.connect(ms(2001), connection(2));
    assert_eq!(redirector.call(ms(2102), connection(2), call(1, 0)), Decision::Serve);
    assert_eq!(redirector.reconsider(ms(2900), connection(1), call(2, 900)), Decision::Refuse);
    assert_eq!(redirector.call(ms(2901), connection(2), call(2, 900)), Decision::Serve);
}

#[test]
fn a_stream_that_must_authenticate_again_ends_only_if_a_fit_member_can_take_it() {
    let stream = Call {
        retries: Retries::AfterLogin,
        ..call(9, 0)
    };
    let mut redirector = checking(STALLED);
    for (id, now) in [(2, 201), (3, 626)] {
        assert_eq!(redirector.reconsider(ms(now), connection(1), stream), Decision::Serve);
        assert!(redirector.expire(ms(now), connection(id)));
        redirector.connect(ms(now), connection(id + 1));
    }
    assert_eq!(
        redirector.reconsider(ms(700), connection(8), stream),
        Decision::Serve,
        "another client's"
    );
    for (are_others_fit, decision) in [(false, Decision::Serve), (true, Decision::Refuse)] {
        redirector.set_others_fit(are_others_fit);
        assert_eq!(redirector.reconsider(ms(700), connection(1), stream), decision);
    }
    assert_eq!(unfit(DEGRADED).reconsider(ms(0), connection(1), stream), Decision::Refuse);
}

#[test]
fn a_call_that_is_read_late_is_not_taken_for_one_on_the_next_connection() {
    let mut redirector = checking(STALLED);
    assert_eq!(redirector.call(ms(110), connection(1), call(2, 110)), Decision::Refuse);
    assert_ne!(redirector.call(ms(120), connection(2), call(2, 120)), Decision::Serve);
}

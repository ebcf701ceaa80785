use super::*;
use crate::fitness::Cause;

const STALLED: Verdict = Verdict::Stalled(Cause::NoQuorum);
const DAMAGED: Verdict = Verdict::Stalled(Cause::Damaged);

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
    assert_eq!(redirector.reconsider_failing(ms(0), connection(1), call(1, 0)), Decision::Refuse);
    assert_eq!(redirector.connect(ms(1), connection(2)).map(|hold| hold.delay), Some(CHECK_HOLD));
    redirector
}

impl Redirector {
    /// Decides on a new call. Nothing of it may have been proposed.
    fn call(&mut self, now: Duration, connection: Connection, call: Call) -> Decision {
        self.recognize(now, connection, call);
        self.reconsider(now, connection, call)
    }
}

#[test]
fn a_client_whose_call_returns_stays() {
    for verdict in [STALLED, DAMAGED] {
        let mut redirector = checking(verdict);
        let queued = Call {
            arrived: ms(102),
            ..call(2, 50)
        };
        assert_eq!(redirector.call(ms(102), connection(2), queued), Decision::WaitUntil(ms(201)));
        assert_eq!(redirector.call(ms(103), connection(2), call(1, 2)), Decision::Serve);
        assert_eq!(redirector.reconsider(ms(104), connection(2), queued), Decision::Serve);
        assert!(!redirector.expire(ms(201), connection(2)));
        assert_eq!(redirector.call(ms(60_000), connection(2), call(4, 60_000)), Decision::Refuse);
    }
}

#[test]
fn a_client_that_stays_at_a_stalled_member_is_checked_ever_less_often() {
    let (mut redirector, mut refused_at, mut id) = (unfit(DAMAGED), Vec::new(), 1);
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
    let mut redirector = checking(STALLED);
    assert!(redirector.expire(ms(201), connection(2)));
    assert_eq!(redirector.call(ms(400), connection(2), call(1, 0)), Decision::Serve);
    redirector.close(connection(2));
    assert_eq!(redirector.connect(ms(600), connection(3)), None);
    assert_eq!(redirector.call(ms(650), connection(3), call(2, 650)), Decision::Serve);
}

#[test]
fn a_client_with_another_endpoint_is_held_ever_longer() {
    let mut redirector = checking(STALLED);
    let (mut now, mut holds) = (ms(201), Vec::new());
    for id in 3..8 {
        assert!(redirector.expire(now, connection(id - 1)));
        redirector.close(connection(id - 1));
        let hold = redirector.connect(now, connection(id)).expect("a hold");
        holds.push(hold.delay.as_millis());
        now += hold.delay + hold.window;
    }
    assert_eq!(holds, [400, 1600, 6400, 15_000, 15_000]);
}

#[test]
fn a_hold_that_hits_another_kind_of_client_is_not_repeated() {
    let mut redirector = checking(STALLED);
    let other = Call {
        can_be_held: false,
        retries: Retries::Never,
        ..call(2, 100)
    };
    assert_eq!(redirector.call(ms(102), connection(2), other), Decision::ServeAndDrain);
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
        assert_eq!(
            redirector.reconsider_failing(ms(refused_at), connection(20), call(2, 2250)),
            Decision::Refuse
        );
        assert!(redirector.expire(ms(parked_at), connection(4)));
        let mut holds = [5, 21].map(|id| redirector.connect(ms(2255), connection(id)).expect("a hold").delay);
        holds.sort();
        assert_eq!(holds, [CHECK_HOLD, ms(400)]);
    }
}

#[test]
fn an_equal_call_is_not_taken_for_a_retry() {
    let mut redirector = checking(DAMAGED);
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
    let mut redirector = checking(STALLED);
    assert_eq!(redirector.connect(ms(2), connection(3)).map(|hold| hold.delay), Some(CHECK_HOLD));
    assert!(!redirector.expire(ms(102), connection(3)), "it is only delayed");
    redirector.expire(ms(201), connection(2));
    assert_eq!(redirector.connect(ms(202), Connection { client: 8, id: 4 }), None, "another client");
    redirector.connect(ms(1300), connection(5));
    assert!(!redirector.expire(ms(1400), connection(5)), "too late");
}

#[test]
fn only_a_stall_that_outlasts_the_request_timeout_or_damage_is_noticed() {
    let verdicts = [Verdict::Fit, Verdict::Degraded(Cause::SlowDisk), STALLED, DAMAGED];
    let delays = verdicts.map(|verdict| verdict.redirect_delay(ms(7000), ms(1000)));
    assert_eq!(delays, [None, None, Some(ms(5000)), Some(ms(0))]);
}

#[test]
fn a_first_call_is_refused_at_once_only_if_that_certainly_costs_nothing() {
    use Decision::{Refuse, Serve, ServeAndDrain, WaitUntil};
    for (can_be_held, retries, are_others_fit, stalled, damaged) in [
        (true, Retries::Once, true, WaitUntil(ms(2700)), Refuse),
        (true, Retries::Once, false, WaitUntil(ms(2700)), Serve),
        (true, Retries::Many, false, Serve, Refuse),
        (true, Retries::Never, true, ServeAndDrain, ServeAndDrain),
        (false, Retries::Many, false, Refuse, Refuse),
        (false, Retries::Never, true, ServeAndDrain, ServeAndDrain),
    ] {
        let call = Call {
            can_be_held,
            retries,
            ..call(1, 0)
        };
        let degraded = Verdict::Degraded(Cause::SlowDisk);
        for (verdict, decision) in [(STALLED, stalled), (DAMAGED, damaged), (degraded, Serve), (Verdict::Fit, Serve)] {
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
    for (verdict, decision) in [(Verdict::Degraded(Cause::NoQuorum), Decision::Serve), (STALLED, Decision::Refuse)] {
        let mut redirector = unfit(STALLED);
        assert_eq!(redirector.call(ms(0), connection(1), write), Decision::WaitUntil(ms(6700)));
        redirector.set_verdict(verdict);
        assert_eq!(redirector.reconsider(ms(6700), connection(1), write), decision);
    }
}

#[test]
fn a_running_read_is_refused_just_before_it_would_time_out() {
    let read = Call {
        retries: Retries::Many,
        ..call(1, 0)
    };
    let mut redirector = unfit(STALLED);
    assert_eq!(redirector.reconsider(ms(2699), connection(1), read), Decision::Serve);
    assert_eq!(redirector.reconsider(ms(2700), connection(1), read), Decision::Refuse);
}

#[test]
fn a_client_that_may_not_retry_gets_one_goaway_a_second() {
    let other = Call {
        can_be_held: false,
        retries: Retries::Never,
        ..call(1, 0)
    };
    let mut redirector = unfit(STALLED);
    let is_drained = |now: &u64| redirector.call(ms(*now), connection(*now), other) == Decision::ServeAndDrain;
    assert_eq!((0..2500).step_by(100).filter(is_drained).collect::<Vec<_>>(), [0, 1000, 2000]);
    assert_eq!(redirector.connect(ms(2001), connection(1)), None);
}

#[test]
fn a_late_reconnect_starts_over() {
    let mut redirector = checking(STALLED);
    redirector.expire(ms(201), connection(2));
    assert_eq!(redirector.connect(ms(500), connection(3)).map(|hold| hold.delay), Some(CHECK_HOLD));
}

#[test]
fn a_short_deadline_shortens_the_hold() {
    let mut redirector = unfit(DAMAGED);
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
fn the_writes_that_wait_on_a_connection_are_refused_together_and_only_once() {
    let mut redirector = unfit(STALLED);
    assert_eq!(redirector.call(ms(0), connection(1), call(1, 0)), Decision::WaitUntil(ms(2700)));
    assert_eq!(redirector.call(ms(900), connection(1), call(2, 900)), Decision::WaitUntil(ms(3600)));
    assert_eq!(redirector.reconsider(ms(2700), connection(1), call(1, 0)), Decision::Refuse);
    redirector.connect(ms(2701), connection(2));
    assert_eq!(redirector.reconsider(ms(2720), connection(1), call(2, 900)), Decision::Refuse);
    assert_eq!(redirector.call(ms(2777), connection(2), call(2, 900)), Decision::Serve);
    assert_eq!(redirector.call(ms(2777), connection(2), call(1, 0)), Decision::Serve);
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
}

#[test]
fn a_call_that_is_read_late_is_not_taken_for_one_on_the_next_connection() {
    let mut redirector = checking(STALLED);
    assert_eq!(redirector.call(ms(110), connection(1), call(2, 110)), Decision::Refuse);
    assert_ne!(redirector.call(ms(120), connection(2), call(2, 120)), Decision::Serve);
}

//! The combiner under real threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, mpsc};

use std::sync::Arc;
use std::time::Duration;

use super::combiner::*;

const GUESTS: usize = 4;
/// Only the last command of a round can be stranded, since a later one would flush it. So there are many short rounds.
const ROUNDS: u64 = 300;
/// Commands per caller and round.
const PER_ROUND: u64 = 50;
const LIMIT: Duration = Duration::from_secs(60);

enum Note {
    From(usize, u64),
    Tick,
}

/// Checks the order of each caller's commands, and signals the end of each round.
struct Model {
    driven: Arc<AtomicBool>,
    next: [u64; GUESTS],
    rounds: u64,
    ticks: u64,
    done: mpsc::Sender<u64>,
}

impl Machine for Model {
    type Command = Note;

    fn take(&mut self, commands: &mut Vec<Note>) {
        assert!(!self.driven.swap(true, Ordering::SeqCst), "two drive at a time");
        assert!(!commands.is_empty(), "driven for nothing");
        for command in commands.drain(..) {
            match command {
                Note::From(guest, number) => {
                    assert_eq!(number, self.next[guest], "guest {guest}'s commands were lost or reordered");
                    self.next[guest] += 1;
                }
                Note::Tick => self.ticks += 1,
            }
        }
        self.driven.store(false, Ordering::SeqCst);
        if self.next == [(self.rounds + 1) * PER_ROUND; GUESTS] {
            self.rounds += 1;
            let _ = self.done.send(self.ticks);
        }
    }
}

fn model() -> (Model, mpsc::Receiver<u64>) {
    let (done, all) = mpsc::channel();
    let model = Model {
        driven: Arc::default(),
        next: [0; GUESTS],
        rounds: 0,
        ticks: 0,
        done,
    };
    (model, all)
}

/// How a caller submits its command.
#[derive(Clone, Copy)]
enum Way {
    Leave,
    Bring,
    /// Enqueued, and flushed every third command and at the end of a round.
    LayDown,
    /// Sent while the caller holds a claim. The caller drives every second command, but never the last of a round.
    Claim,
}

fn give(combiner: &Combiner<Note>, guest: usize, number: u64, way: Way) {
    let command = Note::From(guest, number);
    match way {
        Way::Leave => combiner.send(command),
        Way::Bring => combiner.execute(command),
        Way::LayDown => {
            combiner.enqueue(command);
            if number.is_multiple_of(3) || (number + 1).is_multiple_of(PER_ROUND) {
                combiner.flush();
            }
        }
        Way::Claim => {
            let claim = combiner.claim();
            combiner.send(command);
            if let Some(claim) = claim {
                claim.drive_if(|_| number.is_multiple_of(2));
            }
        }
    }
}

/// Runs the callers against a state machine with its own thread. Returns the number of ticks.
fn stress(tick: Option<Tick<Note>>, way: fn(usize, u64) -> Way) -> u64 {
    let combiner = Arc::new(Combiner::new());
    let (model, all) = model();
    let begin = Arc::new(Barrier::new(GUESTS + 1));
    for guest in 0..GUESTS {
        let (combiner, begin) = (combiner.clone(), begin.clone());
        std::thread::spawn(move || {
            for number in 0..ROUNDS * PER_ROUND {
                if number.is_multiple_of(PER_ROUND) {
                    begin.wait();
                }
                give(&combiner, guest, number, way(guest, number));
            }
        });
    }
    begin.wait();
    // The state machine's thread starts last, so that earlier commands have to wait for it.
    let own = combiner.clone();
    std::thread::spawn(move || own.run(model, tick));
    let mut ticks = 0;
    for round in 1..=ROUNDS {
        ticks = all.recv_timeout(LIMIT).expect("commands were left lying");
        if round < ROUNDS {
            begin.wait();
        }
    }
    ticks
}

const WAYS: [Way; 4] = [Way::Leave, Way::Bring, Way::LayDown, Way::Claim];

#[test]
fn nothing_is_lost_reordered_or_left_lying() {
    assert_eq!(stress(None, |_, _| Way::Leave), 0);
    assert_eq!(stress(None, |_, _| Way::Bring), 0);
    assert_eq!(stress(None, |_, _| Way::LayDown), 0);
    assert_eq!(stress(None, |_, _| Way::Claim), 0);
    assert_eq!(stress(None, |guest, _| WAYS[guest % WAYS.len()]), 0, "each in its way");
    assert_eq!(stress(None, |guest, number| WAYS[(guest + number as usize / 7) % WAYS.len()]), 0);
}

#[tokio::test]
async fn what_the_tasks_of_a_thread_bring_is_one_batch() {
    struct Batches(tokio::sync::mpsc::UnboundedSender<Vec<u64>>);
    impl Machine for Batches {
        type Command = u64;
        fn take(&mut self, commands: &mut Vec<u64>) {
            self.0.send(std::mem::take(commands)).expect("the test ended");
        }
    }
    let (sender, mut batches) = tokio::sync::mpsc::unbounded_channel();
    // No thread runs the state machine, because it would pick up stranded commands.
    let combiner = Arc::new(Combiner::new());
    combiner.install(Batches(sender));
    for count in [20, 1] {
        for number in 0..count {
            let combiner = combiner.clone();
            tokio::spawn(async move { combiner.execute_batched(number) });
        }
        assert_eq!(tokio::time::timeout(LIMIT, batches.recv()).await, Ok(Some((0..count).collect())));
    }
}

#[test]
fn ticks_come_whatever_guests_do() {
    let tick = Tick {
        interval: Duration::from_micros(50),
        command: || Note::Tick,
    };
    assert!(stress(Some(tick), |guest, _| WAYS[guest % WAYS.len()]) > 0);
}

/// While the driver is in a step, other callers only queue their commands, and the driver takes them afterwards.
#[test]
fn who_finds_it_driven_may_go() {
    struct Slow {
        begun: mpsc::Sender<u64>,
        go_on: mpsc::Receiver<()>,
    }
    impl Machine for Slow {
        type Command = u64;
        fn take(&mut self, commands: &mut Vec<u64>) {
            for command in commands.drain(..) {
                self.begun.send(command).expect("the test ended");
                self.go_on.recv().expect("the test ended");
            }
        }
    }
    let (begun, steps) = mpsc::channel();
    let (go_on, gate) = mpsc::channel();
    let combiner = Arc::new(Combiner::new());
    let own = combiner.clone();
    std::thread::spawn(move || own.run(Slow { begun, go_on: gate }, None));
    combiner.send(1);
    assert_eq!(steps.recv_timeout(LIMIT), Ok(1));
    // These would block forever if they drove in place or waited for the driver.
    combiner.execute(2);
    combiner.send(3);
    for next in [2, 3] {
        go_on.send(()).expect("the machine is gone");
        assert_eq!(steps.recv_timeout(LIMIT), Ok(next));
    }
    // The last step must end too: a panic in it would abort the process.
    go_on.send(()).expect("the machine is gone");
}

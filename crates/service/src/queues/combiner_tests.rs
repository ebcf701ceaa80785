//! The combiner under real threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, mpsc};

use std::sync::Arc;
use std::time::Duration;

use super::combiner::*;

const CALLERS: usize = 4;
/// Only the last command of a round can be stranded, since a later one would flush it. So there are many short rounds.
const ROUNDS: u64 = 300;
/// Commands per caller and round.
const PER_ROUND: u64 = 50;
const TIMEOUT: Duration = Duration::from_secs(60);

enum TestCommand {
    From(usize, u64),
    Tick,
}

/// Checks the order of each caller's commands, and signals the end of each round.
struct Model {
    driven: Arc<AtomicBool>,
    next: [u64; CALLERS],
    rounds: u64,
    ticks: u64,
    done: mpsc::Sender<u64>,
}

impl Machine for Model {
    type Command = TestCommand;

    fn run_batch(&mut self, commands: &mut Vec<TestCommand>) {
        assert!(!self.driven.swap(true, Ordering::SeqCst), "two threads drive concurrently");
        assert!(!commands.is_empty(), "stepped with an empty batch");
        for command in commands.drain(..) {
            match command {
                TestCommand::From(caller, number) => {
                    assert_eq!(number, self.next[caller], "caller {caller}'s commands were lost or reordered");
                    self.next[caller] += 1;
                }
                TestCommand::Tick => self.ticks += 1,
            }
        }
        self.driven.store(false, Ordering::SeqCst);
        if self.next == [(self.rounds + 1) * PER_ROUND; CALLERS] {
            self.rounds += 1;
            let _ = self.done.send(self.ticks);
        }
    }
}

fn model() -> (Model, mpsc::Receiver<u64>) {
    let (done, rounds_done) = mpsc::channel();
    let model = Model {
        driven: Arc::default(),
        next: [0; CALLERS],
        rounds: 0,
        ticks: 0,
        done,
    };
    (model, rounds_done)
}

/// How a caller submits its command.
#[derive(Clone, Copy)]
enum Mode {
    Send,
    Execute,
    Batch,
    /// Sent while the caller holds a claim. The caller drives every second command, but never the last of a round.
    Claim,
}

fn submit(combiner: &Arc<Combiner<TestCommand>>, caller: usize, number: u64, mode: Mode) {
    let command = TestCommand::From(caller, number);
    match mode {
        Mode::Send => combiner.send(command),
        Mode::Execute => combiner.execute(command),
        Mode::Batch => combiner.batch().push(command),
        Mode::Claim => {
            let claim = combiner.claim();
            combiner.send(command);
            if let Some(claim) = claim {
                claim.drive_if(|_| number.is_multiple_of(2));
            }
        }
    }
}

/// Runs the callers against a state machine with its own thread. Returns the number of ticks.
fn stress(tick: Option<Tick<TestCommand>>, mode: fn(usize, u64) -> Mode) -> u64 {
    let combiner = Arc::new(Combiner::new());
    let (model, rounds_done) = model();
    let begin = Arc::new(Barrier::new(CALLERS + 1));
    for caller in 0..CALLERS {
        let (combiner, begin) = (combiner.clone(), begin.clone());
        std::thread::spawn(move || {
            for number in 0..ROUNDS * PER_ROUND {
                if number.is_multiple_of(PER_ROUND) {
                    begin.wait();
                }
                submit(&combiner, caller, number, mode(caller, number));
            }
        });
    }
    begin.wait();
    // The state machine's thread starts last, so that earlier commands have to wait for it.
    let own = combiner.clone();
    std::thread::spawn(move || own.run(model, tick));
    let mut ticks = 0;
    for round in 1..=ROUNDS {
        ticks = rounds_done.recv_timeout(TIMEOUT).expect("commands were stranded");
        if round < ROUNDS {
            begin.wait();
        }
    }
    ticks
}

const MODES: [Mode; 4] = [Mode::Send, Mode::Execute, Mode::Batch, Mode::Claim];

#[test]
fn no_command_is_lost_reordered_or_stranded() {
    assert_eq!(stress(None, |_, _| Mode::Send), 0);
    assert_eq!(stress(None, |_, _| Mode::Execute), 0);
    assert_eq!(stress(None, |_, _| Mode::Batch), 0);
    assert_eq!(stress(None, |_, _| Mode::Claim), 0);
    assert_eq!(stress(None, |caller, _| MODES[caller % MODES.len()]), 0, "one mode per caller");
    assert_eq!(
        stress(None, |caller, number| MODES[(caller + number as usize / 7) % MODES.len()]),
        0
    );
}

#[tokio::test]
async fn commands_from_one_threads_tasks_form_one_batch() {
    struct Batches(tokio::sync::mpsc::UnboundedSender<Vec<u64>>);
    impl Machine for Batches {
        type Command = u64;
        fn run_batch(&mut self, commands: &mut Vec<u64>) {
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
        assert_eq!(tokio::time::timeout(TIMEOUT, batches.recv()).await, Ok(Some((0..count).collect())));
    }
}

#[test]
fn ticks_fire_while_callers_drive() {
    let tick = Tick {
        interval: Duration::from_micros(50),
        command: || TestCommand::Tick,
    };
    assert!(stress(Some(tick), |caller, _| MODES[caller % MODES.len()]) > 0);
}

/// While the driver is in a step, other callers only queue their commands, and the driver takes them afterwards.
#[test]
fn callers_do_not_wait_for_a_busy_driver() {
    struct Slow {
        started: mpsc::Sender<u64>,
        resume: mpsc::Receiver<()>,
    }
    impl Machine for Slow {
        type Command = u64;
        fn run_batch(&mut self, commands: &mut Vec<u64>) {
            for command in commands.drain(..) {
                self.started.send(command).expect("the test ended");
                self.resume.recv().expect("the test ended");
            }
        }
    }
    let (started, steps) = mpsc::channel();
    let (resume, gate) = mpsc::channel();
    let combiner = Arc::new(Combiner::new());
    let own = combiner.clone();
    std::thread::spawn(move || own.run(Slow { started, resume: gate }, None));
    combiner.send(1);
    assert_eq!(steps.recv_timeout(TIMEOUT), Ok(1));
    // These would block forever if they drove in place or waited for the driver.
    combiner.execute(2);
    combiner.send(3);
    for next in [2, 3] {
        resume.send(()).expect("the machine is gone");
        assert_eq!(steps.recv_timeout(TIMEOUT), Ok(next));
    }
    // The last step must end too: a panic in it would abort the process.
    resume.send(()).expect("the machine is gone");
}

struct Recorder(mpsc::Sender<u8>);

impl Machine for Recorder {
    type Command = u8;

    fn run_batch(&mut self, commands: &mut Vec<u8>) {
        commands.drain(..).for_each(|command| self.0.send(command).unwrap());
    }
}

/// The state machine has no thread and no ticks here, so only a flush can step it.
#[tokio::test]
async fn a_batched_command_is_flushed_although_others_were_queued_before_it() {
    let (combiner, (sender, taken)) = (Arc::new(Combiner::new()), mpsc::channel());
    combiner.install(Recorder(sender));
    let open = combiner.batch();
    for round in [0, 10] {
        open.push(round + 1);
        combiner.execute_batched(round + 2);
        combiner.execute_batched(round + 3);
        assert!(taken.try_recv().is_err(), "the commands of ready tasks form one batch");
        tokio::spawn(async {}).await.unwrap();
        assert_eq!(Vec::from_iter(taken.try_iter()), [round + 1, round + 2, round + 3]);
    }
}

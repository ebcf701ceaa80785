//! Fairness of the admission queue, and the sizing of the write window.

use std::collections::VecDeque;

use super::*;

fn write(id: u64, identity: u64, connection: u64, len: usize) -> Submission {
    let header = RequestHeader {
        id,
        ..RequestHeader::default()
    };
    Submission {
        origin: Origin { identity, connection },
        deadline: Duration::MAX,
        submitted: Duration::ZERO,
        content: Content::Request(header, Body::Put, vec![0; len].into()),
    }
}

#[test]
fn more_connections_do_not_raise_an_identitys_share() {
    let mut queue = FairQueue::default();
    (0..1000).for_each(|id| queue.push(write(id, 1, id % 100, 30_000)));
    (1000..2000).for_each(|id| queue.push(write(id, 2, 0, 10_000)));
    let mut served = [0; 3];
    for _ in 0..800 {
        let write = queue.pop().unwrap();
        served[write.origin.identity as usize] += write.cost();
    }
    assert!(served[1].abs_diff(served[2]) <= 31_000, "{served:?}");
}

#[test]
fn a_small_write_overtakes_large_ones_without_starving_them() {
    let mut queue = FairQueue::default();
    (0..400).for_each(|id| queue.push(write(id, 1, id % 40, 100_000)));
    for id in 1000..1100 {
        queue.pop();
        queue.push(write(id, 1, 0, 100));
        assert!((0..3).any(|_| queue.pop().unwrap().id().0 == id));
    }
    let large_is_served = (2000..100_000).any(|id| {
        queue.push(write(id, 1, id, 100));
        queue.pop().unwrap().cost() > 100_000
    });
    assert!(large_is_served);
}

#[test]
fn eviction_takes_from_the_heaviest_client_and_cancellation_frees_bytes() {
    let mut queue = FairQueue::default();
    (1..4).for_each(|id| queue.push(write(id, 1, 1, 50_000)));
    queue.push(write(4, 1, 2, 60_000));
    queue.push(write(5, 2, 1, 160_000));
    assert_eq!(queue.evict().unwrap().id().0, 3);
    assert!(queue.cancel(ProposalId(1)).is_some() && queue.cancel(ProposalId(1)).is_none());
    let rest: Vec<u64> = std::iter::from_fn(|| queue.pop()).map(|write| write.id().0).collect();
    assert_eq!((rest, queue.bytes()), (vec![2, 4, 5], 0));
}

/// Members that always have a 100 KB write to admit, in front of one bottleneck of 100 MB/s. Another client sends small
/// writes.
#[derive(Default)]
struct Model {
    windows: Vec<Window>,
    millis: u64,
    id: u64,
    bottleneck: VecDeque<(u64, u64)>,
    returning: VecDeque<(u64, u64, u64)>,
}

impl Model {
    /// Runs for 30 simulated seconds. Returns MB/s and the highest latency in ms of the last 10.
    fn run(&mut self, delay: u64) -> (u64, u64) {
        let (mut done, mut slowest) = (0, 0);
        for step in 0..30_000 {
            self.millis += 1;
            let now = Duration::from_millis(self.millis);
            let passed = self.bottleneck.pop_front();
            self.returning.extend(passed.map(|(id, since)| (id, since, self.millis + delay)));
            while let Some((id, since, _)) = self.returning.pop_front_if(|(.., due)| *due <= self.millis) {
                self.windows.iter_mut().for_each(|window| {
                    window.applied([(ProposalId(id), 100_000), (ProposalId(0), 300)].into_iter(), now)
                });
                if step >= 20_000 {
                    (done, slowest) = (done + 1, slowest.max(self.millis - since));
                }
            }
            for window in &mut self.windows {
                while window.fits(100_000, u64::MAX) {
                    self.id += 1;
                    window.admit(ProposalId(self.id), 100_000, now);
                    self.bottleneck.push_back((self.id, self.millis));
                }
            }
        }
        (done / 100, slowest)
    }
}

#[test]
fn the_window_fills_the_bottleneck_without_a_long_queue_as_the_delay_changes() {
    for members in [1, 3] {
        let mut model = Model::default();
        model.windows.resize_with(members, Window::default);
        for delay in [5, 100, 300] {
            let (throughput, latency) = model.run(delay);
            assert!(throughput >= 95, "{members} members, {delay} ms: {throughput} MB/s");
            assert!(latency <= 3 * delay + 30, "{members} members, {delay} ms: {latency} ms");
        }
    }
}

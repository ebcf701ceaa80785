//! Reuses the buffers of large responses. The allocator would return them to the kernel, and a third of a response's CPU
//! time would go to faulting them in again.

use bytes::Bytes;
use parking_lot::Mutex;

use super::CHUNK_BYTES;

/// A chunk ends with a whole pair, so it exceeds [`CHUNK_BYTES`].
const CAPACITY: usize = 96 << 10;
/// These hold half a page of a Kubernetes list. A whole one would add a tenth to a small member's memory.
const MAX_SPARE: usize = 40;
/// They are freed after so many sweeps without a large response.
const IDLE_SWEEPS: u32 = 5;

struct Spare {
    buffers: Vec<Vec<u8>>,
    idle_sweeps: u32,
}

/// The members of a process share it, as they share the allocator.
static SPARE: Mutex<Spare> = Mutex::new(Spare::new());

impl Spare {
    const fn new() -> Spare {
        Spare {
            buffers: Vec::new(),
            idle_sweeps: 0,
        }
    }

    fn take(&mut self) -> Option<Vec<u8>> {
        self.idle_sweeps = 0;
        self.buffers.pop()
    }

    fn give(&mut self, buffer: &mut Vec<u8>) {
        if self.buffers.len() < MAX_SPARE && self.idle_sweeps < IDLE_SWEEPS {
            buffer.clear();
            self.buffers.push(std::mem::take(buffer));
        }
    }

    fn sweep(&mut self) -> Vec<Vec<u8>> {
        self.idle_sweeps = IDLE_SWEEPS.min(self.idle_sweeps + 1);
        match self.idle_sweeps {
            IDLE_SWEEPS => std::mem::take(&mut self.buffers),
            _ => Vec::new(),
        }
    }
}

pub(super) fn sweep() {
    // They are freed outside the lock.
    let _idle = SPARE.lock().sweep();
}

struct Reused(Vec<u8>);

impl AsRef<[u8]> for Reused {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Reused {
    fn drop(&mut self) {
        SPARE.lock().give(&mut self.0);
    }
}

/// The `len` bytes that `fill` appends to an empty buffer.
pub(super) fn build(len: usize, fill: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let is_reused = (CHUNK_BYTES..=CAPACITY).contains(&len);
    let spare = is_reused.then(|| SPARE.lock().take()).flatten();
    let mut buffer = spare.unwrap_or_else(|| Vec::with_capacity(if is_reused { CAPACITY } else { len }));
    fill(&mut buffer);
    if is_reused {
        Bytes::from_owner(Reused(buffer))
    } else {
        Bytes::from(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_buffers_are_empty_bounded_and_freed_when_idle() {
        let mut spare = Spare::new();
        (0..2 * MAX_SPARE).for_each(|_| spare.give(&mut vec![7; 10]));
        assert_eq!(spare.take().map(|buffer| (buffer.len(), buffer.capacity())), Some((0, 10)));
        let freed = Vec::from_iter((0..IDLE_SWEEPS).map(|_| spare.sweep().len()));
        assert_eq!(freed, [0, 0, 0, 0, MAX_SPARE - 1]);
        spare.give(&mut vec![7; 10]);
        assert_eq!(spare.take(), None);
    }
}

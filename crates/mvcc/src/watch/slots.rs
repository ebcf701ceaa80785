//! A slab: values addressed by slot numbers, which are reused after removal.

/// Counts this thread's slot accesses, so that tests can check how the cost scales.
#[cfg(test)]
pub(super) mod accesses {
    use std::cell::Cell;

    thread_local!(static ACCESSES: Cell<usize> = const { Cell::new(0) });

    pub(crate) fn record() {
        ACCESSES.set(ACCESSES.get() + 1);
    }

    pub(crate) fn take() -> usize {
        ACCESSES.take()
    }
}

#[derive(Debug)]
pub(super) struct Slots<T> {
    slots: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slots<T> {
    fn default() -> Slots<T> {
        Slots {
            slots: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<T> Slots<T> {
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(crate) fn insert(&mut self, value: T) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("more than 2^32 slots")
        });
        self.slots[slot as usize] = Some(value);
        slot
    }

    /// Panics if the slot is empty.
    pub(crate) fn remove(&mut self, slot: u32) -> T {
        let value = self.slots[slot as usize].take().expect("removing from an empty slot");
        self.free.push(slot);
        if self.len() == 0 {
            // Release the capacity that earlier values needed.
            *self = Slots::default();
        }
        value
    }

    pub(crate) fn get(&self, slot: u32) -> Option<&T> {
        #[cfg(test)]
        accesses::record();
        self.slots.get(slot as usize)?.as_ref()
    }

    /// Panics if the slot is empty.
    pub(crate) fn at(&self, slot: u32) -> &T {
        #[cfg(test)]
        accesses::record();
        self.slots[slot as usize].as_ref().expect("slot is empty")
    }

    /// Panics if the slot is empty.
    pub(crate) fn at_mut(&mut self, slot: u32) -> &mut T {
        #[cfg(test)]
        accesses::record();
        self.slots[slot as usize].as_mut().expect("slot is empty")
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.slots
            .iter()
            .enumerate()
            .filter_map(|(at, slot)| Some((at as u32, slot.as_ref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        self.slots
            .iter_mut()
            .enumerate()
            .filter_map(|(at, slot)| Some((at as u32, slot.as_mut()?)))
    }
}

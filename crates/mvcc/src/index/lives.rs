//! The generations of a key in their general, heap-allocated form, like etcd's `keyIndex`.

use api::Revision;

use super::KeyRevision;
use super::versions::{Head, Packed};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lives {
    /// Oldest first. Every generation but the last ends with a tombstone.
    pub lives: Vec<Life>,
    /// Whether the last generation also ends with a tombstone.
    pub closed: bool,
}

/// The revisions of a key from its creation to its deletion.
#[derive(Debug)]
pub(super) struct Life {
    /// The create revision, or 0 if only the tombstone was left at startup.
    pub created: i64,
    /// The number of changes in this generation, compacted ones included.
    pub version: i64,
    pub revisions: Vec<Packed>,
}

/// Ignores `created`, as etcd does: a compacted generation that was restored from disk may not know it.
impl PartialEq for Life {
    fn eq(&self, other: &Life) -> bool {
        self.version == other.version && self.revisions == other.revisions
    }
}
impl Eq for Life {}

impl Lives {
    pub fn head(&self) -> Head {
        let life = self.lives.last().expect("a key has a life");
        let newest = *life.revisions.last().expect("a life has a revision");
        let fits = (u32::try_from(life.version), u32::try_from(newest.main() - life.created));
        let (version, created_back) = if let (Ok(version), Ok(back)) = fits {
            (version, back)
        } else {
            (0, 0)
        };
        Head {
            closed: self.closed,
            version,
            created_back,
            newest,
        }
    }

    /// Starts a generation after a tombstone.
    pub fn rise(&mut self, revision: Packed) {
        assert!(self.closed, "a life begins before the last one ended");
        self.lives.push(Life {
            created: revision.main(),
            version: 1,
            revisions: vec![revision],
        });
        self.closed = false;
    }

    pub fn get(&self, at: i64) -> Option<KeyRevision> {
        let last = self.lives.len() - 1;
        for (i, life) in self.lives.iter().enumerate().rev() {
            if (i < last || self.closed) && life.end() <= at {
                return None;
            }
            let below = life.at_or_below(at);
            if let Some(index) = below.checked_sub(1) {
                let later = (life.revisions.len() - below) as i64;
                return Some(life.revisions[index].found(life.created, life.version - later));
            }
        }
        None
    }

    /// Returns the index of the first generation that survives a compaction at `at` (the length, if none does), and how
    /// many of its revisions are at or below `at`.
    ///
    /// A tombstone at exactly `at` survives, unless the same transaction put the key again: then that put is the newest
    /// state. etcd keeps the tombstone and deletes the put from its database, which stops the member at the next read
    /// of the key. Such a transaction is possible because the overlap check misses a delete with `range_end` 0x00.
    fn cut(&self, at: i64) -> (usize, usize) {
        let over = |i: usize| match self.lives.get(i + 1) {
            Some(next) => self.lives[i].end() < at || next.revisions[0].main() <= at,
            None => self.closed && self.lives[i].end() < at,
        };
        let first = (0..self.lives.len()).take_while(|i| over(*i)).count();
        (first, self.lives.get(first).map_or(0, |life| life.at_or_below(at)))
    }

    pub fn compact(&mut self, at: i64, kept: &mut dyn FnMut(Revision)) -> bool {
        let (first, below) = self.cut(at);
        self.lives.drain(..first);
        let Some(life) = self.lives.first_mut() else { return false };
        if let Some(index) = below.checked_sub(1) {
            kept(life.revisions[index].revision());
            life.revisions.drain(..index);
            if life.revisions.capacity() > 4 * life.revisions.len() {
                life.revisions.shrink_to_fit();
            }
        }
        true
    }

    pub fn keep(&self, at: i64) -> Option<Revision> {
        let (first, below) = self.cut(at);
        let life = self.lives.get(first)?;
        let index = below.checked_sub(1)?;
        let closing = below == life.revisions.len() && (first + 1 < self.lives.len() || self.closed);
        (!closing).then(|| life.revisions[index].revision())
    }
}

impl Life {
    /// The main revision of the last change, which is the tombstone if the generation is closed.
    fn end(&self) -> i64 {
        self.revisions.last().expect("a life has a revision").main()
    }

    /// Counts the revisions whose main revision is at most `at`.
    fn at_or_below(&self, at: i64) -> usize {
        self.revisions.partition_point(|revision| revision.main() <= at)
    }
}

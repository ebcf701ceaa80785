//! The index entry of one key: its generations and their revisions.
//!
//! A generation begins with the put that creates the key, and is *closed* by a tombstone. Between two compactions, most
//! keys have one generation with a few revisions. Those are stored inline, in 48 bytes and without an allocation.

use api::Revision;

use super::lives::{Life, Lives};
use super::{Entered, KeyRevision, NoSuchKey, Stored};

/// The bit of a packed sub revision that marks a put with a lease.
const LEASED: u32 = 1 << 31;

/// A revision and its lease flag, in 12 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packed {
    high: u32,
    low: u32,
    /// Includes the [`LEASED`] bit.
    sub: u32,
}

impl Packed {
    fn new(revision: Revision, leased: bool) -> Packed {
        assert!(revision.main >= 0, "negative revision");
        // A transaction cannot make 2^31 changes: the request size is limited, and each change takes memory.
        let sub = u32::try_from(revision.sub).ok().filter(|sub| *sub < LEASED);
        let sub = sub.expect("sub revision exceeds 2^31");
        Packed::at(revision.main, if leased { sub | LEASED } else { sub })
    }
    fn at(main: i64, sub: u32) -> Packed {
        Packed {
            high: (main >> 32) as u32,
            low: main as u32,
            sub,
        }
    }
    pub fn main(self) -> i64 {
        (i64::from(self.high) << 32) | i64::from(self.low)
    }
    pub fn revision(self) -> Revision {
        Revision {
            main: self.main(),
            sub: i64::from(self.sub & !LEASED),
        }
    }
    /// The state of a key whose last change is this revision.
    pub fn found(self, created: i64, version: i64) -> KeyRevision {
        KeyRevision {
            modified: self.revision(),
            created,
            version,
            leased: self.sub & LEASED != 0,
        }
    }
}

/// An older revision. `main` is its distance from the newest main revision, and `sub` includes the [`LEASED`] bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Back {
    main: u32,
    sub: u32,
}

impl Back {
    fn from(self, newest: Packed) -> Packed {
        Packed::at(newest.main() - i64::from(self.main), self.sub)
    }
}

/// The revisions of one key. There is always at least one.
#[derive(Debug)]
pub(super) enum Versions {
    /// One generation of up to three revisions. `older` is newest first, and `created_offset` is the distance from the
    /// create revision to `newest`.
    Inline {
        count: u8,
        closed: bool,
        version: u32,
        created_back: u32,
        newest: Packed,
        older: [Back; 2],
        size: u32,
    },
    /// The general form. `head` caches the newest state, which most reads ask for.
    Many { head: Head, size: u32, lives: Box<Lives> },
}

/// The newest state of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub closed: bool,
    /// 0 if the version or the offset does not fit in 32 bits. Both must then be read from the generations.
    pub version: u32,
    pub created_back: u32,
    pub newest: Packed,
}

impl Versions {
    /// The placeholder in unused slots of a leaf.
    pub(super) const VACANT: Versions = Versions::Inline {
        count: 1,
        closed: true,
        version: 0,
        created_back: 0,
        newest: Packed { high: 0, low: 0, sub: 0 },
        older: [Back { main: 0, sub: 0 }; 2],
        size: 0,
    };

    /// A key's first put.
    pub(super) fn first(revision: Revision, leased: bool) -> Versions {
        let newest = Packed::new(revision, leased);
        Versions::Inline {
            count: 1,
            closed: false,
            version: 1,
            created_back: 0,
            newest,
            older: [Back::default(); 2],
            size: 0,
        }
    }

    /// Starts a key from its oldest record in the database.
    pub(super) fn restored(revision: Revision, stored: Stored) -> Versions {
        let (created, version, leased, closed) = match stored {
            Stored::Put { created, version, leased } => (created, version, leased, false),
            // The rest of its generation is compacted.
            Stored::Tombstone => (0, 1, false, true),
        };
        let life = Life {
            created,
            version,
            revisions: vec![Packed::new(revision, leased)],
        };
        let lives = Lives { lives: vec![life], closed };
        let mut versions = Versions::Many {
            head: lives.head(),
            size: 0,
            lives: Box::new(lives),
        };
        versions.shrink();
        versions
    }

    pub(super) fn live(&self) -> bool {
        match self {
            Versions::Inline { closed, .. } => !closed,
            Versions::Many { head, .. } => !head.closed,
        }
    }

    /// The length of the key plus its value, if the key exists.
    pub(super) fn live_size(&self) -> Option<u32> {
        let (Versions::Inline { size, .. } | Versions::Many { size, .. }) = self;
        self.live().then_some(*size)
    }

    pub(super) fn set_size(&mut self, new: u32) {
        let (Versions::Inline { size, .. } | Versions::Many { size, .. }) = self;
        *size = new;
    }

    pub(super) fn newest(&self) -> Revision {
        match self {
            Versions::Inline { newest, .. } => newest.revision(),
            Versions::Many { head, .. } => head.newest.revision(),
        }
    }

    /// The key as of main revision `at`.
    pub(super) fn get(&self, at: i64) -> Option<KeyRevision> {
        match self {
            Versions::Inline {
                count,
                closed,
                version,
                created_back,
                newest,
                older,
                ..
            } => {
                let main = newest.main();
                let created = main - i64::from(*created_back);
                if main <= at {
                    return (!closed).then(|| newest.found(created, i64::from(*version)));
                }
                let mut older = older[..usize::from(*count) - 1].iter().map(|back| back.from(*newest)).enumerate();
                let (i, modified) = older.find(|(_, revision)| revision.main() <= at)?;
                Some(modified.found(created, i64::from(*version) - 1 - i as i64))
            }
            Versions::Many { head, lives, .. } => {
                let main = head.newest.main();
                if main > at || (head.version == 0 && !head.closed) {
                    return lives.get(at);
                }
                let created = main - i64::from(head.created_back);
                (!head.closed).then(|| head.newest.found(created, i64::from(head.version)))
            }
        }
    }

    pub(super) fn put(&mut self, revision: Revision, leased: bool) -> Entered {
        let before = self.newest();
        assert!(revision > before, "put at {revision:?}, which is not above {before:?}");
        if self.live() {
            let (created, version) = self.push(Packed::new(revision, leased));
            return Entered {
                created,
                version,
                previous: Some(before),
            };
        }
        self.widely(|lives| lives.rise(Packed::new(revision, leased)));
        Entered {
            created: revision.main,
            version: 1,
            previous: None,
        }
    }

    pub(super) fn tombstone(&mut self, revision: Revision) -> Result<Revision, NoSuchKey> {
        if !self.live() {
            return Err(NoSuchKey);
        }
        let before = self.newest();
        assert!(revision > before, "tombstone at {revision:?}, which is not above {before:?}");
        self.push(Packed::new(revision, false));
        match self {
            Versions::Inline { closed, .. } => *closed = true,
            Versions::Many { .. } => self.widely(|lives| lives.closed = true),
        }
        Ok(before)
    }

    /// Adds a revision to the open generation. Returns the create revision and the new version.
    fn push(&mut self, revision: Packed) -> (i64, i64) {
        if let Versions::Inline {
            count,
            version,
            created_back,
            newest,
            older,
            ..
        } = self
        {
            let step = revision.main() - newest.main();
            let further = |back: u32| u32::try_from(i64::from(back) + step).ok();
            if let (true, Some(next_version), Some(first), Some(second), Some(created)) = (
                *count < 3,
                version.checked_add(1),
                further(0),
                further(older[0].main),
                further(*created_back),
            ) {
                *older = [
                    Back {
                        main: first,
                        sub: newest.sub,
                    },
                    Back {
                        main: second,
                        sub: older[0].sub,
                    },
                ];
                *newest = revision;
                (*count, *version, *created_back) = (*count + 1, next_version, created);
                return (revision.main() - i64::from(created), i64::from(next_version));
            }
        }
        self.widely(|lives| {
            let life = lives.lives.last_mut().expect("a key has a life");
            life.revisions.push(revision);
            life.version += 1;
            (life.created, life.version)
        })
    }

    /// Removes the revisions that are unreadable once `at` is the compact revision. Calls `kept` with the surviving
    /// revision at or below `at`, if there is one. Returns false if no revision is left.
    pub(super) fn compact(&mut self, at: i64, kept: &mut dyn FnMut(Revision)) -> bool {
        match self {
            Versions::Inline {
                count,
                closed,
                newest,
                older,
                ..
            } => {
                let main = newest.main();
                if main <= at {
                    if *closed && main < at {
                        return false;
                    }
                    *count = 1;
                    kept(newest.revision());
                    return true;
                }
                for (i, back) in older[..usize::from(*count) - 1].iter().enumerate() {
                    let revision = back.from(*newest).revision();
                    if revision.main <= at {
                        *count = i as u8 + 2;
                        kept(revision);
                        break;
                    }
                }
                true
            }
            Versions::Many { .. } => {
                let left = self.widely(|lives| lives.compact(at, kept));
                if left {
                    self.shrink();
                }
                left
            }
        }
    }

    /// The revision that HashKV at `at` keeps: the same as a compaction, unless it is a tombstone.
    pub(super) fn keep(&self, at: i64) -> Option<Revision> {
        match self {
            // `get` returns `None` for a tombstone at or below `at`, as required here.
            Versions::Inline { .. } => self.get(at).map(|found| found.modified),
            Versions::Many { lives, .. } => lives.keep(at),
        }
    }

    /// The revisions from main revision `from` on. Of several in one main revision, only the last is returned.
    pub(super) fn since(&self, from: i64) -> Vec<Revision> {
        let mut found: Vec<Revision> = Vec::new();
        for revision in self.decoded().lives.iter().flat_map(|life| &life.revisions).map(|r| r.revision()) {
            if revision.main < from {
                continue;
            }
            match found.last_mut() {
                Some(last) if last.main == revision.main => *last = revision,
                _ => found.push(revision),
            }
        }
        found
    }

    pub(super) fn equal(&self, other: &Versions) -> bool {
        self.decoded() == other.decoded()
    }

    /// A copy in the general form.
    fn decoded(&self) -> Lives {
        match self {
            Versions::Inline {
                count,
                closed,
                version,
                created_back,
                newest,
                older,
                ..
            } => {
                let mut revisions = vec![*newest];
                revisions.extend(older[..usize::from(*count) - 1].iter().map(|back| back.from(*newest)));
                revisions.reverse();
                let life = Life {
                    created: newest.main() - i64::from(*created_back),
                    version: i64::from(*version),
                    revisions,
                };
                Lives {
                    lives: vec![life],
                    closed: *closed,
                }
            }
            Versions::Many { lives, .. } => Lives {
                lives: lives
                    .lives
                    .iter()
                    .map(|l| Life {
                        created: l.created,
                        version: l.version,
                        revisions: l.revisions.clone(),
                    })
                    .collect(),
                closed: lives.closed,
            },
        }
    }

    /// Converts to the boxed form if necessary, applies `change`, and refreshes the cached head.
    fn widely<T>(&mut self, change: impl FnOnce(&mut Lives) -> T) -> T {
        if let Versions::Inline { size, .. } = *self {
            let lives = self.decoded();
            *self = Versions::Many {
                head: lives.head(),
                size,
                lives: Box::new(lives),
            };
        }
        let Versions::Many { head, lives, .. } = self else {
            unreachable!("widened above")
        };
        let result = change(lives);
        if !lives.lives.is_empty() {
            *head = lives.head();
        }
        result
    }

    /// Converts to the inline form if the revisions fit.
    fn shrink(&mut self) {
        let Versions::Many { lives, size, .. } = self else { return };
        let ([life], closed) = (lives.lives.as_slice(), lives.closed) else {
            return;
        };
        let Some((newest, rest)) = life.revisions.split_last() else {
            return;
        };
        if rest.len() > 2 {
            return;
        }
        let back = |main: i64| u32::try_from(newest.main() - main).ok();
        let mut older = [Back::default(); 2];
        for (slot, revision) in older.iter_mut().zip(rest.iter().rev()) {
            let Some(main) = back(revision.main()) else { return };
            *slot = Back { main, sub: revision.sub };
        }
        let (Ok(version), Some(created_back)) = (u32::try_from(life.version), back(life.created)) else {
            return;
        };
        *self = Versions::Inline {
            count: life.revisions.len() as u8,
            closed,
            version,
            created_back,
            newest: *newest,
            older,
            size: *size,
        };
    }
}

//! The index entry of one key: its generations and their revisions.
//!
//! A generation begins with the put that creates the key, and is *closed* by a tombstone. Between two compactions, most
//! keys have one generation with a few revisions. Those are stored inline, in 48 bytes and without an allocation.

use api::Revision;

use super::generations::{Generation, Generations};
use super::{KeyRevision, NoSuchKey, PutOutcome, Stored};

/// The bit of a packed sub revision that marks a put with a lease.
const LEASED: u32 = 1 << 31;

/// A revision and its lease flag, in 12 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackedRevision {
    high: u32,
    low: u32,
    /// Includes the [`LEASED`] bit.
    sub: u32,
}

impl PackedRevision {
    fn new(revision: Revision, leased: bool) -> PackedRevision {
        assert!(revision.main >= 0, "negative revision");
        // A transaction cannot make 2^31 changes: the request size is limited, and each change takes memory.
        let sub = u32::try_from(revision.sub).ok().filter(|sub| *sub < LEASED);
        let sub = sub.expect("sub revision exceeds 2^31");
        PackedRevision::from_parts(revision.main, if leased { sub | LEASED } else { sub })
    }
    fn from_parts(main: i64, sub: u32) -> PackedRevision {
        PackedRevision {
            high: (main >> 32) as u32,
            low: main as u32,
            sub,
        }
    }
    pub(crate) fn main(self) -> i64 {
        (i64::from(self.high) << 32) | i64::from(self.low)
    }
    pub(crate) fn revision(self) -> Revision {
        Revision {
            main: self.main(),
            sub: i64::from(self.sub & !LEASED),
        }
    }
    /// The state of a key whose last change is this revision.
    pub(crate) fn key_revision(self, created: i64, version: i64) -> KeyRevision {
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
pub(super) struct RelativeRevision {
    main: u32,
    sub: u32,
}

impl RelativeRevision {
    fn resolve(self, newest: PackedRevision) -> PackedRevision {
        PackedRevision::from_parts(newest.main() - i64::from(self.main), self.sub)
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
        created_offset: u32,
        newest: PackedRevision,
        older: [RelativeRevision; 2],
        size: u32,
    },
    /// The general form. `head` caches the newest state, which most reads ask for.
    Boxed {
        head: Head,
        size: u32,
        generations: Box<Generations>,
    },
}

/// The newest state of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub closed: bool,
    /// 0 if the version or the offset does not fit in 32 bits. Both must then be read from the generations.
    pub version: u32,
    pub created_offset: u32,
    pub newest: PackedRevision,
}

impl Versions {
    /// The placeholder in unused slots of a leaf.
    pub(super) const VACANT: Versions = Versions::Inline {
        count: 1,
        closed: true,
        version: 0,
        created_offset: 0,
        newest: PackedRevision { high: 0, low: 0, sub: 0 },
        older: [RelativeRevision { main: 0, sub: 0 }; 2],
        size: 0,
    };

    /// A key's first put.
    pub(super) fn first(revision: Revision, leased: bool) -> Versions {
        let newest = PackedRevision::new(revision, leased);
        Versions::Inline {
            count: 1,
            closed: false,
            version: 1,
            created_offset: 0,
            newest,
            older: [RelativeRevision::default(); 2],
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
        let generation = Generation {
            created,
            version,
            revisions: vec![PackedRevision::new(revision, leased)],
        };
        let generations = Generations {
            list: vec![generation],
            closed,
        };
        let mut versions = Versions::Boxed {
            head: generations.head(),
            size: 0,
            generations: Box::new(generations),
        };
        versions.shrink();
        versions
    }

    pub(super) fn live(&self) -> bool {
        match self {
            Versions::Inline { closed, .. } => !closed,
            Versions::Boxed { head, .. } => !head.closed,
        }
    }

    /// The length of the key plus its value, if the key exists.
    pub(super) fn live_size(&self) -> Option<u32> {
        let (Versions::Inline { size, .. } | Versions::Boxed { size, .. }) = self;
        self.live().then_some(*size)
    }

    pub(super) fn set_size(&mut self, new: u32) {
        let (Versions::Inline { size, .. } | Versions::Boxed { size, .. }) = self;
        *size = new;
    }

    pub(super) fn newest(&self) -> Revision {
        match self {
            Versions::Inline { newest, .. } => newest.revision(),
            Versions::Boxed { head, .. } => head.newest.revision(),
        }
    }

    /// The key as of main revision `at`.
    pub(super) fn get(&self, at: i64) -> Option<KeyRevision> {
        match self {
            Versions::Inline {
                count,
                closed,
                version,
                created_offset,
                newest,
                older,
                ..
            } => {
                let main = newest.main();
                let created = main - i64::from(*created_offset);
                if main <= at {
                    return (!closed).then(|| newest.key_revision(created, i64::from(*version)));
                }
                let mut older = older[..usize::from(*count) - 1]
                    .iter()
                    .map(|offset| offset.resolve(*newest))
                    .enumerate();
                let (i, modified) = older.find(|(_, revision)| revision.main() <= at)?;
                Some(modified.key_revision(created, i64::from(*version) - 1 - i as i64))
            }
            Versions::Boxed { head, generations, .. } => {
                let main = head.newest.main();
                if main > at || (head.version == 0 && !head.closed) {
                    return generations.get(at);
                }
                let created = main - i64::from(head.created_offset);
                (!head.closed).then(|| head.newest.key_revision(created, i64::from(head.version)))
            }
        }
    }

    pub(super) fn put(&mut self, revision: Revision, leased: bool) -> PutOutcome {
        let before = self.newest();
        assert!(revision > before, "put at {revision:?}, which is not above {before:?}");
        if self.live() {
            let (created, version) = self.push(PackedRevision::new(revision, leased));
            return PutOutcome {
                created,
                version,
                previous: Some(before),
            };
        }
        self.modify_boxed(|generations| generations.begin_generation(PackedRevision::new(revision, leased)));
        PutOutcome {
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
        self.push(PackedRevision::new(revision, false));
        match self {
            Versions::Inline { closed, .. } => *closed = true,
            Versions::Boxed { .. } => self.modify_boxed(|generations| generations.closed = true),
        }
        Ok(before)
    }

    /// Adds a revision to the open generation. Returns the create revision and the new version.
    fn push(&mut self, revision: PackedRevision) -> (i64, i64) {
        if let Versions::Inline {
            count,
            version,
            created_offset,
            newest,
            older,
            ..
        } = self
        {
            let step = revision.main() - newest.main();
            let shifted = |offset: u32| u32::try_from(i64::from(offset) + step).ok();
            if let (true, Some(next_version), Some(first), Some(second), Some(created)) = (
                *count < 3,
                version.checked_add(1),
                shifted(0),
                shifted(older[0].main),
                shifted(*created_offset),
            ) {
                *older = [
                    RelativeRevision {
                        main: first,
                        sub: newest.sub,
                    },
                    RelativeRevision {
                        main: second,
                        sub: older[0].sub,
                    },
                ];
                *newest = revision;
                (*count, *version, *created_offset) = (*count + 1, next_version, created);
                return (revision.main() - i64::from(created), i64::from(next_version));
            }
        }
        self.modify_boxed(|generations| {
            let generation = generations.list.last_mut().expect("a key has a generation");
            generation.revisions.push(revision);
            generation.version += 1;
            (generation.created, generation.version)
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
                for (i, offset) in older[..usize::from(*count) - 1].iter().enumerate() {
                    let revision = offset.resolve(*newest).revision();
                    if revision.main <= at {
                        *count = i as u8 + 2;
                        kept(revision);
                        break;
                    }
                }
                true
            }
            Versions::Boxed { .. } => {
                let survives = self.modify_boxed(|generations| generations.compact(at, kept));
                if survives {
                    self.shrink();
                }
                survives
            }
        }
    }

    /// A copy of what [`Versions::compact`] removes, if anything.
    pub(super) fn obsolete(&self, at: i64) -> Option<Generations> {
        match self {
            Versions::Inline {
                count: 1, closed: false, ..
            } => None,
            Versions::Inline { .. } => self.to_generations().obsolete(at),
            Versions::Boxed { generations, .. } => generations.obsolete(at),
        }
    }

    /// The revision that HashKV at `at` keeps: the same as a compaction, unless it is a tombstone.
    pub(super) fn keep(&self, at: i64) -> Option<Revision> {
        match self {
            // `get` returns `None` for a tombstone at or below `at`, as required here.
            Versions::Inline { .. } => self.get(at).map(|found| found.modified),
            Versions::Boxed { generations, .. } => generations.keep(at),
        }
    }

    /// The revisions from main revision `from` on. Of several in one main revision, only the last is returned.
    #[cfg(test)]
    pub(super) fn since(&self, from: i64) -> Vec<Revision> {
        let mut found: Vec<Revision> = Vec::new();
        for revision in self
            .to_generations()
            .list
            .iter()
            .flat_map(|generation| &generation.revisions)
            .map(|r| r.revision())
        {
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

    /// The first main revision of a put or a delete from `from` on.
    pub(super) fn next_change(&self, from: i64) -> Option<i64> {
        match self {
            Versions::Inline { newest, .. }
            | Versions::Boxed {
                head: Head { newest, .. }, ..
            } if newest.main() < from => None,
            Versions::Inline { .. } => self.to_generations().next_change(from),
            Versions::Boxed { generations, .. } => generations.next_change(from),
        }
    }

    #[cfg(test)]
    pub(super) fn equal(&self, other: &Versions) -> bool {
        self.to_generations() == other.to_generations()
    }

    /// A copy in the general form.
    fn to_generations(&self) -> Generations {
        match self {
            Versions::Inline {
                count,
                closed,
                version,
                created_offset,
                newest,
                older,
                ..
            } => {
                let mut revisions = vec![*newest];
                revisions.extend(older[..usize::from(*count) - 1].iter().map(|offset| offset.resolve(*newest)));
                revisions.reverse();
                let generation = Generation {
                    created: newest.main() - i64::from(*created_offset),
                    version: i64::from(*version),
                    revisions,
                };
                Generations {
                    list: vec![generation],
                    closed: *closed,
                }
            }
            Versions::Boxed { generations, .. } => Generations {
                list: generations
                    .list
                    .iter()
                    .map(|l| Generation {
                        created: l.created,
                        version: l.version,
                        revisions: l.revisions.clone(),
                    })
                    .collect(),
                closed: generations.closed,
            },
        }
    }

    /// Converts to the boxed form if necessary, applies `change`, and refreshes the cached head.
    fn modify_boxed<T>(&mut self, change: impl FnOnce(&mut Generations) -> T) -> T {
        if let Versions::Inline { size, .. } = *self {
            let generations = self.to_generations();
            *self = Versions::Boxed {
                head: generations.head(),
                size,
                generations: Box::new(generations),
            };
        }
        let Versions::Boxed { head, generations, .. } = self else {
            unreachable!("converted above")
        };
        let result = change(generations);
        if !generations.list.is_empty() {
            *head = generations.head();
        }
        result
    }

    /// Converts to the inline form if the revisions fit.
    fn shrink(&mut self) {
        let Versions::Boxed { generations, size, .. } = self else { return };
        let ([generation], closed) = (generations.list.as_slice(), generations.closed) else {
            return;
        };
        let Some((newest, rest)) = generation.revisions.split_last() else {
            return;
        };
        if rest.len() > 2 {
            return;
        }
        let offset = |main: i64| u32::try_from(newest.main() - main).ok();
        let mut older = [RelativeRevision::default(); 2];
        for (slot, revision) in older.iter_mut().zip(rest.iter().rev()) {
            let Some(main) = offset(revision.main()) else { return };
            *slot = RelativeRevision { main, sub: revision.sub };
        }
        let (Ok(version), Some(created_offset)) = (u32::try_from(generation.version), offset(generation.created))
        else {
            return;
        };
        *self = Versions::Inline {
            count: generation.revisions.len() as u8,
            closed,
            version,
            created_offset,
            newest: *newest,
            older,
            size: *size,
        };
    }
}

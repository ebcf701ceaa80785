//! Reads and checks objects, several at a time.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read};
use std::ops::ControlFlow;

use ::backup::{HistoryName, Segment, SegmentObject, SnapshotError, SnapshotObject, Target};

use crate::Failure;

/// Segments that are read ahead hold about this many bytes of entries at most.
const READ_AHEAD_BYTES: usize = 64 << 20;
/// One segment arrives while another is applied.
const MIN_WINDOW: usize = 2;

/// Why an object was not read.
pub enum Unreadable {
    /// Members may have merged or expired it since the listing.
    Missing(String),
    Corrupt(String),
    /// The target, the key or the local disk is at fault, so no other object would help.
    Fatal(String),
}

impl Unreadable {
    pub(crate) fn into_text(self) -> String {
        let (Unreadable::Missing(text) | Unreadable::Corrupt(text) | Unreadable::Fatal(text)) = self;
        text
    }
}

impl From<Unreadable> for Failure {
    fn from(unreadable: Unreadable) -> Failure {
        Failure::new(unreadable.into_text())
    }
}

impl From<io::Error> for Unreadable {
    fn from(error: io::Error) -> Unreadable {
        match error.kind() {
            ErrorKind::NotFound => Unreadable::Missing(error.to_string()),
            ErrorKind::InvalidData => Unreadable::Corrupt(error.to_string()),
            _ => Unreadable::Fatal(error.to_string()),
        }
    }
}

pub(crate) fn segment(target: &Target, history: HistoryName, object: &SegmentObject) -> Result<Segment, Unreadable> {
    let (path, mut bytes) = (format!("{history}/{}", object.file), Vec::new());
    target.open_object(&path)?.read_to_end(&mut bytes)?;
    Segment::decode(object, &bytes).map_err(|damage| Unreadable::Corrupt(format!("{target}/{path} {damage}")))
}

/// Passes a snapshot's image to `consume` in chunks. The data is verified only when this returns `Ok`.
pub(crate) fn snapshot(
    target: &Target,
    history: HistoryName,
    object: &SnapshotObject,
    consume: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> Result<(), Unreadable> {
    let path = format!("{history}/{}", object.file);
    match ::backup::read_snapshot(&mut *target.open_object(&path)?, consume) {
        Ok(_) => Ok(()),
        Err(SnapshotError::Damage(damage)) => Err(Unreadable::Corrupt(format!("{target}/{path} {damage}"))),
        Err(SnapshotError::Io(error)) => Err(error.into()),
    }
}

/// Passes segments to `consume` in order, while later ones are downloaded.
pub(crate) fn segments<B>(
    target: &Target,
    history: HistoryName,
    objects: &[&SegmentObject],
    mut consume: impl FnMut(&SegmentObject, Result<Segment, Unreadable>) -> ControlFlow<B>,
) -> ControlFlow<B> {
    let parallelism = target.store().parallelism();
    if parallelism == 1 {
        return objects
            .iter()
            .try_for_each(|object| consume(object, segment(target, history, object)));
    }
    std::thread::scope(|scope| {
        let (mut waiting, mut running, mut window) = (objects.iter(), VecDeque::new(), MIN_WINDOW);
        loop {
            for object in waiting.by_ref().take(window.saturating_sub(running.len())) {
                running.push_back((object, scope.spawn(move || segment(target, history, object))));
            }
            let Some((object, download)) = running.pop_front() else {
                return ControlFlow::Continue(());
            };
            let segment = download.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let entries = segment.iter().flat_map(|segment| &segment.entries);
            let bytes: usize = entries.map(prost::Message::encoded_len).sum();
            window = (READ_AHEAD_BYTES / bytes.max(1)).clamp(MIN_WINDOW, parallelism);
            consume(object, segment)?;
        }
    })
}

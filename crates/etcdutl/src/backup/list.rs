//! `backup list`: what each history can be restored to. Format 2 needs only listings, so no secret key.

use ::backup::{ENCRYPTED, History, Moment, SegmentObject, Target};
use compat::table::{self, Style};
use compat::zap::{Level, field};
use compat::{fields, gojson, sizes};

use super::Catalog;
use super::download::{self, Unreadable};
use crate::print::Format;
use crate::{Failure, log};

/// Scripts read these by name and by position, so new ones go last.
const COLUMNS: [(&str, &str); 12] = [
    ("chain", "Chain"),
    ("from", "From"),
    ("to", "To"),
    ("from revision", "FromRevision"),
    ("snapshots", "Snapshots"),
    ("log pieces", "LogPieces"),
    ("size", "Size"),
    ("missing entries", "Missing"),
    ("to revision", "ToRevision"),
    ("parent", "Parent"),
    ("format", "Format"),
    ("encrypted", "Encrypted"),
];
/// `-w simple` is split at commas, and keeps the columns that it was released with.
const SIMPLE_COLUMNS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    name: String,
    /// The time range that can be restored.
    from: String,
    to: String,
    from_revision: i64,
    snapshots: usize,
    log_pieces: usize,
    size: u64,
    /// The number of Raft entries that are missing within the range.
    missing: u64,
    /// An upper bound while a backlog is partly uploaded. Format 1 does not record it.
    to_revision: Option<i64>,
    parent: Option<String>,
    format: u32,
    encrypted: bool,
}

impl Row {
    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.from.clone(),
            self.to.clone(),
            self.from_revision.to_string(),
            self.snapshots.to_string(),
            self.log_pieces.to_string(),
            sizes::text(self.size),
            self.missing.to_string(),
            self.to_revision.map_or_else(|| "-".to_owned(), |revision| revision.to_string()),
            self.parent.clone().unwrap_or_else(|| "-".to_owned()),
            self.format.to_string(),
            self.encrypted.to_string(),
        ]
    }
}

/// Lists the time range that each history of a backup can restore.
///
/// # Errors
/// The target cannot be read, or holds no backup.
pub fn list_backups(url: &str, format: Format) -> Result<String, Failure> {
    let catalog = Catalog::open(super::open(url, log::log_line)?)?;
    let rows = catalog.histories().into_iter().map(|history| row(&catalog.target, history));
    let rows = rows.collect::<Result<Vec<Row>, _>>()?;
    let cells: Vec<Vec<String>> = rows.iter().map(Row::cells).collect();
    Ok(match format {
        Format::Simple => cells.iter().map(|row| row[..SIMPLE_COLUMNS].join(", ") + "\n").collect(),
        Format::Json => gojson::encode(&rows) + "\n",
        Format::Table => table::draw(&COLUMNS.map(|(heading, _)| heading), &cells, Style::from_env()),
        Format::Fields => {
            let mut out = String::new();
            for ((_, name), cell) in cells.iter().flat_map(|row| COLUMNS.iter().zip(row)) {
                fields::plain(&mut out, name, cell);
            }
            out
        }
    })
}

/// The time and revision of the newest restorable entry, as far as object names show them.
pub(crate) fn end(history: &History) -> Option<(Moment, Option<i64>)> {
    let (snapshot, index) = (history.snapshots.last()?, history.restorable()?);
    let last = history.segments.iter().rfind(|segment| segment.last == index);
    if last.and_then(SegmentObject::summary).is_none() {
        return Some((snapshot.taken, (index == snapshot.index).then_some(snapshot.revision)));
    }
    let revision = history.revision_bound(index)?;
    // A segment that ends within a backlog names the time and revision of a mark that later segments complete.
    let complete_at = |segment: &SegmentObject| match segment.summary()? {
        summary if summary.revision <= revision => Some(summary.times.1),
        summary => (summary.times.0 < summary.times.1).then_some(summary.times.0),
    };
    let replayed = history
        .segments
        .iter()
        .filter(|segment| (snapshot.index..=index).contains(&segment.last));
    let dated = replayed.filter_map(|segment| Some((segment.last, complete_at(segment)?)));
    let time = dated
        .max_by_key(|(last, _)| *last)
        .map_or(snapshot.taken, |(_, time)| Moment::rounded_up(time));
    Some((time, Some(revision)))
}

fn row(target: &Target, history: &History) -> Result<Row, Failure> {
    let (first, mut end) = (history.snapshots.first(), end(history));
    let last = history.segments.iter().rfind(|segment| Some(segment.last) == history.restorable());
    // Format 1 has its times only inside the segment.
    if let Some((last, (time, _))) = last.filter(|_| history.format == 1).zip(end.as_mut()) {
        match download::segment(target, history.name, last) {
            Ok(segment) => *time = segment.marks.last().map_or(*time, |mark| Moment::rounded_up(mark.time)),
            // An upgraded target must list without the secret key.
            Err(Unreadable::Fatal(text)) if last.file.ends_with(ENCRYPTED) => {
                log::log_line(
                    Level::Warn,
                    "showing the last snapshot's time as the end",
                    &[field("problem", text)],
                );
            }
            Err(unreadable) => return Err(unreadable.into()),
        }
    }
    let time = |moment: Option<Moment>| moment.map_or_else(|| "no snapshot yet".to_owned(), Moment::rfc3339);
    Ok(Row {
        name: history.name.to_string(),
        from: time(first.map(|first| first.taken)),
        to: time(end.map(|(time, _)| time)),
        from_revision: first.map_or(0, |first| first.revision),
        snapshots: history.snapshots.len(),
        log_pieces: history.segments.len(),
        size: history.bytes,
        missing: history.gaps().iter().map(|gap| gap.last - gap.first + 1).sum(),
        to_revision: end.and_then(|(_, revision)| revision),
        parent: history.parent().map(|link| format!("{} ({})", link.parent, link.relation.as_str())),
        format: history.format,
        encrypted: history.snapshots.iter().any(|snapshot| snapshot.file.ends_with(ENCRYPTED)),
    })
}

/// One line that helps an operator to tell histories apart.
pub(crate) fn summary(history: &History) -> String {
    let (Some(first), Some((time, revision))) = (history.snapshots.first(), end(history)) else {
        return "no snapshot".to_owned();
    };
    let to = match revision {
        Some(revision) => format!("revision {revision} at {}", time.rfc3339()),
        None => format!("Raft index {}, after {}", history.tip(), time.rfc3339()),
    };
    let parent = history
        .parent()
        .map(|link| format!(", parent {} ({})", link.parent, link.relation.as_str()));
    let (from, size) = (first.taken.rfc3339(), sizes::text(history.bytes));
    format!(
        "from revision {} at {from} to {to}, {size}{}",
        first.revision,
        parent.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use ::backup::{HistoryName, Item};

    use super::*;

    /// The segments follow a snapshot of revision 5 at index 10. Each has its first and last index, its revision and the
    /// seconds of its first and last mark.
    fn end_of(segments: &[(u64, u64, i64, u64, u64)]) -> (u64, Option<i64>) {
        let mut names = vec![format!("snapshot-{:016x}-19700101T000001Z-r5-{:016x}-c1.db", 10, 0)];
        for (first, last, revision, from, to) in segments {
            names.push(format!(
                "log-{first:016x}-{last:016x}-{0:016x}-{0:016x}-r{revision}-t{from}000-{to}000-c1",
                0
            ));
        }
        let items: Vec<Item> = names.into_iter().map(|name| Item { name, size: 1 }).collect();
        let name = HistoryName::parse("5f1c9e0a7b3d2c48-19700101T000000Z").unwrap();
        let (time, revision) = end(&History::of(name, &items)).unwrap();
        (time.millis() / 1000, revision)
    }

    #[test]
    fn a_partly_uploaded_backlog_ends_before_its_mark() {
        assert_eq!(end_of(&[(11, 20, 12, 2, 3)]), (3, Some(12)));
        assert_eq!(end_of(&[(11, 20, 12, 2, 3), (21, 25, 81, 9, 9)]), (3, Some(17)));
        assert_eq!(end_of(&[(11, 20, 12, 2, 3), (21, 25, 81, 4, 9), (26, 30, 81, 9, 9)]), (4, Some(22)));
        assert_eq!(end_of(&[(11, 20, 81, 9, 9)]), (1, Some(15)));
        assert_eq!(end_of(&[(11, 20, 81, 9, 9), (21, 90, 81, 9, 9)]), (9, Some(81)));
    }

    #[test]
    fn of_overlapping_segments_the_one_that_reaches_furthest_counts() {
        assert_eq!(end_of(&[(11, 20, 12, 2, 3), (21, 25, 17, 4, 5), (11, 30, 22, 2, 8)]), (8, Some(22)));
    }
}

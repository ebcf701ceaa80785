//! `history`: lists or counts the changes of keys.

use std::collections::BTreeMap;

use ::backup::format_millis;
use api::pb::mvccpb::KeyValue;
use etcdutl::{Change, Period, Ticker, printable};
use serde::Serialize;
use serde_json::json;

use super::Invocation;
use super::selection::Point;
use super::source::Search;
use super::values::{Decoded, Values, for_terminal, indented};
use crate::exit::Exit;
use crate::print;

#[derive(Serialize)]
struct Row {
    revision: i64,
    time: Option<String>,
    operation: &'static str,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    manager: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    value: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    diff: Vec<String>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Total {
    prefix: String,
    changes: u64,
    deletions: u64,
    net_bytes: i64,
    /// Changes whose previous value is compacted. They are not part of the net bytes.
    changes_of_unknown_size: u64,
}

fn is_creation(change: &Change) -> bool {
    change.after.as_ref().is_some_and(|kv| kv.version == 1)
}

/// Whether the key's state before the change is known.
pub(super) fn has_origin(change: &Change) -> bool {
    change.before.is_some() || is_creation(change)
}

pub(super) fn operation(change: &Change) -> &'static str {
    match change.after {
        Some(_) if is_creation(change) => "create",
        Some(_) => "update",
        None => "delete",
    }
}

/// The value before the change, and the one after it.
pub(super) fn decode(change: &Change) -> [Option<Decoded<'_>>; 2] {
    [&change.before, &change.after].map(|kv| kv.as_ref().map(Decoded::new))
}

pub(super) fn manager(change: &Change, versions: &[Option<Decoded<'_>>; 2]) -> Option<String> {
    if !has_origin(change) {
        return None;
    }
    let [before, after] = versions.each_ref().map(|value| value.as_ref()?.object.as_ref());
    Some(printable(after?.manager(before)?.as_bytes()))
}

impl Row {
    fn new(change: &Change, flags: &compat::cobra::Values) -> Row {
        let values = Values {
            shows_secrets: flags.flag("show-secrets"),
        };
        let versions = decode(change);
        let [before, after] = versions.each_ref().map(Option::as_ref);
        let unknown = || vec!["(the previous value is compacted)".to_owned()];
        Row {
            revision: change.revision,
            time: change.time.map(format_millis),
            operation: operation(change),
            key: printable(&change.key),
            manager: manager(change, &versions),
            value: match flags.flag("values") {
                true => after.or(before).map_or_else(unknown, |value| for_terminal(&values.lines(value))),
                false => Vec::new(),
            },
            diff: match flags.flag("diff") {
                true if has_origin(change) => for_terminal(&values.diff(before, after)),
                true => unknown(),
                false => Vec::new(),
            },
        }
    }

    fn text(&self) -> String {
        let Row {
            revision, operation, key, ..
        } = self;
        let time = self.time.as_ref().map_or(String::new(), |time| format!("  {time}"));
        let manager = self.manager.as_ref().map_or(String::new(), |name| format!("  by {name}"));
        format!(
            "{revision}{time}  {operation}  {key}{manager}\n{}{}",
            indented(&self.value),
            indented(&self.diff)
        )
    }
}

impl Total {
    fn add(&mut self, change: &Change) {
        let size = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| (kv.key.len() + kv.value.len()) as i64);
        self.changes += 1;
        self.deletions += u64::from(change.after.is_none());
        if has_origin(change) {
            self.net_bytes += size(&change.after) - size(&change.before);
        } else {
            self.changes_of_unknown_size += 1;
        }
    }

    fn text(&self) -> String {
        let Total {
            prefix,
            changes,
            deletions,
            net_bytes,
            changes_of_unknown_size: unknown,
        } = self;
        let remark = if *unknown > 0 {
            format!("  (without the bytes of {unknown} changes)")
        } else {
            String::new()
        };
        format!("{changes:>8}  {deletions:>9}  {net_bytes:>+12}  {prefix}{remark}\n")
    }
}

/// The selected prefix, and the next part of the key with its slash. Keys without a further slash count together.
fn group(key: &[u8], selected: usize) -> &[u8] {
    let slash = key.iter().skip(selected + 1).position(|byte| *byte == b'/');
    &key[..slash.map_or(selected, |slash| selected + slash + 2)]
}

pub(super) fn history(invocation: &Invocation) -> Result<(), Exit> {
    let Invocation {
        context,
        selection,
        source,
        is_json,
    } = invocation;
    let flags = &context.flags;
    let (since, until) = (Point::read(flags, "since")?, Point::read(flags, "until")?);
    let is_summary = flags.flag("summary");
    if is_summary && (flags.flag("values") || flags.flag("diff")) {
        return Err(Exit::arguments("--summary shows no values: omit --values and --diff"));
    }
    // Revision 1 is the empty store.
    let after = since.map_or(Ok(1), |since| source.revision_before(since))?.max(1);
    let through = until.map_or(Ok(source.head), |until| source.revision_at(until))?.min(source.head);
    if after > through {
        return Err(Exit::arguments(format!(
            "--since is later than the end of the period, revision {through}"
        )));
    }
    let mut totals: BTreeMap<Vec<u8>, Total> = BTreeMap::new();
    let (mut last_too_early, mut separator) = (0, "");
    if *is_json && !is_summary {
        print::out(b"{\"changes\":[\n");
    }
    let search = Search {
        selection,
        after,
        through,
        only_deletions: flags.flag("deletions"),
    };
    let mut ticker = Some(Ticker::new("reading the history"));
    let mut period = source.changes(search, &mut |mut change| {
        change.time = change.time.or_else(|| source.time_of(change.revision));
        if matches!((since, change.time), (Some(Point::Time(since)), Some(time)) if time < since) {
            last_too_early = change.revision;
        } else if is_summary {
            totals
                .entry(group(&change.key, selection.argument().len()).to_vec())
                .or_default()
                .add(&change);
        } else {
            // It would write into a pager.
            ticker = None;
            let row = Row::new(&change, flags);
            let text = if *is_json {
                format!("{separator}{}\n", json!(row))
            } else {
                row.text()
            };
            print::out(text.as_bytes());
            separator = ",";
        }
        Ok(())
    })?;
    drop(ticker);
    let is_shortened = period.after > after;
    period.after = period.after.max(last_too_early);
    period.gaps.retain(|gap| gap.through >= period.after);
    let totals = totals.into_iter().map(|(prefix, total)| Total {
        prefix: printable(&prefix),
        ..total
    });
    let lead = match (is_summary, is_json) {
        (true, true) => format!("{{\"prefixes\":{},", json!(Vec::from_iter(totals))),
        (true, false) => format!(
            " changes  deletions     net bytes  prefix\n{}",
            String::from_iter(totals.map(|it| it.text()))
        ),
        (false, true) => "],\n".to_owned(),
        (false, false) => String::new(),
    };
    print::out((lead + &describe(invocation, &period, is_shortened)).as_bytes());
    Ok(())
}

fn describe(Invocation { source, is_json, .. }: &Invocation, period: &Period, is_shortened: bool) -> String {
    let times = [period.after, period.through].map(|revision| source.time_of(revision).map(format_millis));
    if *is_json {
        let mut period = json!(period);
        [period["afterTime"], period["throughTime"]] = times.map(|time| json!(time));
        return format!("\"period\":{period}}}\n");
    }
    let [from, to] = times.map(|time| time.map_or(String::new(), |time| format!(" ({time})")));
    let mut text = format!(
        "This covers the changes after revision {}{from} and through {}{to}.\n",
        period.after, period.through
    );
    if is_shortened {
        let reason = source.lack_of_backup().unwrap_or("the backup that can be read begins later");
        text += &format!("Earlier ones are compacted, and {reason}.\n");
    }
    text.extend(period.gaps.iter().map(|gap| format!("Gap: {gap}.\n")));
    text
}

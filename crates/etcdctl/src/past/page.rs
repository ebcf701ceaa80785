//! A key's value and history as the console's page reads them; its `api.js` has the types.
//!
//! All reads are serializable, so they need no quorum. Revisions are text, because they can exceed JavaScript's integers.

use std::collections::VecDeque;
use std::sync::Arc;

use api::pb::etcdserverpb::RangeRequest;
use client::Client;
use compat::strconv::escape;
use console::{Detail, Lookup, Subject};
use etcdutl::Change;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::selection::Selection;
use super::source::{Access, Search, Source, probe};
use super::values::{Decoded, Form, Values, stored};
use super::{get, history};
use crate::exit::Exit;

const PAGE_CHANGES: usize = 20;

/// A replay holds a copy of the database, and runs to its end also if the page no longer waits.
static REPLAY: Mutex<()> = Mutex::const_new(());

pub(crate) async fn look_up(client: Client, access: Arc<Access>, lookup: Lookup) -> Result<Value, Exit> {
    let local = |request| RangeRequest {
        serializable: true,
        ..request
    };
    let selection = match lookup.subject {
        Subject::Value => {
            let kv = client.range(&local(get(&lookup.key))).await?.kvs.pop();
            return Ok(json!({"value": kv.map(|kv| value(&Decoded::new(&kv), lookup.detail))}));
        }
        Subject::Changes => Selection::Key(lookup.key.clone()),
        Subject::Deletions => Selection::Prefix(lookup.key.clone()),
    };
    let first_read = local(probe(&selection, 0));
    let turn = if lookup.uses_backup { Some(REPLAY.lock().await) } else { None };
    let work = move |source| {
        let _turn = turn;
        changes(&source, &selection, &lookup)
    };
    Source::with(client, access, first_read, work).await
}

/// The last changes, newest first.
fn changes(source: &Source, selection: &Selection, lookup: &Lookup) -> Result<Value, Exit> {
    let through = lookup.through.unwrap_or(source.head).clamp(1, source.head);
    let search = Search {
        selection,
        after: if lookup.uses_backup {
            1
        } else {
            source.compacted(selection)?.min(through)
        },
        through,
        only_deletions: lookup.subject == Subject::Deletions,
    };
    let (mut page, mut older) = (VecDeque::new(), 0);
    let period = source.changes(search, &mut |change| {
        if page.len() == PAGE_CHANGES {
            page.pop_back();
            older += 1;
        }
        page.push_front(change);
        Ok(())
    })?;
    let end = |revision: i64| json!({"revision": revision.to_string(), "time": source.time_of(revision)});
    let row = |change: &Change| {
        let versions = history::decode(change);
        let [before, after] = versions.each_ref().map(Option::as_ref);
        let has_diff = lookup.detail != Detail::Size && before.is_some() && after.is_some();
        json!({
            "key": escape(&change.key),
            "revision": change.revision.to_string(),
            "time": change.time.or_else(|| source.time_of(change.revision)),
            "operation": history::operation(change),
            "manager": history::manager(change, &versions),
            "value": after.or(before).map(|it| value(it, lookup.detail)),
            "diff": has_diff.then(|| values(lookup.detail).diff(before, after)),
        })
    };
    Ok(json!({
        "changes": Value::from_iter(page.iter().map(row)),
        "older": older,
        "after": end(period.after),
        "through": end(period.through),
        "gaps": Value::from_iter(period.gaps.iter().map(ToString::to_string)),
        "lackOfBackup": source.warning.as_deref().or(source.lack_of_backup()),
    }))
}

fn values(detail: Detail) -> Values {
    Values {
        shows_secrets: detail == Detail::Secrets,
    }
}

fn value(value: &Decoded<'_>, detail: Detail) -> Value {
    let kv = value.kv;
    let mut json = json!({"revision": kv.mod_revision.to_string(), "version": kv.version, "bytes": kv.value.len()});
    if detail != Detail::Size {
        let (form, text) = values(detail).text(value);
        let hides = values(detail).hides(value);
        let shown = |(form, text): (Form, String)| json!({"form": form, "text": text});
        json["hidesSecret"] = (hides && kubernetes::encryption_key(&kv.value).is_none()).into();
        json["stored"] = json!((form == Form::Decoded && !hides).then(|| shown(stored(&kv.value))));
        json["shown"] = shown((form, text));
    }
    json
}

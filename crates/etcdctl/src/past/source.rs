//! The past of the keys: from the cluster while it has the revisions, and otherwise from its backup.

use std::cell::RefCell;
use std::io::IsTerminal as _;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use ::backup::Target;
use api::pb::etcdserverpb::watch_create_request::FilterType;
use api::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use api::pb::mvccpb::KeyValue;
use api::pb::mvccpb::event::EventType;
use api::pb::quorate::BackupStatusRequest;
use api::{Code, Error};
use bytes::Bytes;
use client::{Client, Watch};
use compat::cobra::Values;
use compat::strconv::printable;
use compat::zap::{Field, Level};
use etcdutl::{Archive, Change, Dates, Failure, Gap, Keys, Period, Query, Ticker};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::selection::{Point, Selection};
use super::{get, unreadable, wait};
use crate::exit::{ERROR, Exit, error_text};
use crate::print;

const PAGE_KEYS: i64 = 10_000;
const CONCURRENT_READS: usize = 32;
const SILENCE: Duration = Duration::from_secs(1);

pub(super) struct Source {
    pub client: Client,
    /// The cluster's revision when the command began.
    pub head: i64,
    /// Or why there is none.
    archive: Result<Archive, String>,
    /// Why the backup that the cluster names is not read.
    pub warning: Option<String>,
    dates: RefCell<Dates>,
    /// Whether the reads do without a quorum.
    serializable: bool,
    /// It is gone once nobody waits for the result.
    caller: Weak<()>,
}

/// How to reach the backup.
pub(crate) struct Access {
    flags: Values,
    /// The last URL. A key from a pipe can be read only once.
    opened: Mutex<Option<(String, Target)>>,
}

impl Access {
    pub(crate) fn new(flags: Values) -> Arc<Access> {
        Arc::new(Access {
            flags,
            opened: Mutex::default(),
        })
    }

    fn target(&self, url: &str) -> Result<Target, Failure> {
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let target = match opened.take() {
            Some((last, target)) if last == url => target,
            _ => Archive::target(&etcdutl::with_identities(url.as_ref(), &self.flags), log)?,
        };
        Ok(opened.insert((url.to_owned(), target)).1.clone())
    }
}

/// Which changes to visit: those after one revision and through another.
#[derive(Clone, Copy)]
pub(super) struct Search<'s> {
    pub selection: &'s Selection,
    pub after: i64,
    pub through: i64,
    pub only_deletions: bool,
}

type Visitor<'v> = &'v mut dyn FnMut(Change) -> Result<(), Exit>;

/// Progress is only for a person.
fn log(level: Level, message: &str, fields: &[Field<'_>]) {
    if level != Level::Info || std::io::stderr().is_terminal() {
        etcdutl::log_line(level, message, fields);
    }
}

/// The cheapest read that a reader of the selection may make. Revision 0 is the latest.
pub(super) fn probe(selection: &Selection, revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        count_only: true,
        ..get(&selection.range().key)
    }
}

/// Extends a period over revisions whose changes are unknown.
fn skip(period: &mut Period, through: i64) {
    if through <= period.through {
        return;
    }
    if period.after == period.through {
        period.after = through;
    } else {
        period.gaps.push(Gap {
            after: period.through,
            through,
            is_restore: false,
        });
    }
    period.through = through;
}

impl Source {
    /// Reading a backup blocks, so the work gets a thread, while this one serves the connection.
    pub(super) async fn with<T: Send + 'static>(
        client: Client,
        access: Arc<Access>,
        first_read: RangeRequest,
        work: impl FnOnce(Source) -> Result<T, Exit> + Send + 'static,
    ) -> Result<T, Exit> {
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        print::without_blocking(move || work(Source::open(client, &access, &first_read, caller)?)).await
    }

    fn open(client: Client, access: &Access, first_read: &RangeRequest, caller: Weak<()>) -> Result<Source, Exit> {
        let header = wait(client.range(first_read))?.header.unwrap_or_default();
        let (_ticker, mut warning) = (Ticker::new("listing the backup"), None);
        let client = client.unobserved();
        let status = wait(client.backup_status(&BackupStatusRequest {}));
        let current = status.as_ref().map_or("", |status| &status.history);
        let open = |url: &str| Archive::open(access.target(url)?, Some((header.cluster_id, current)), log);
        let archive = if status.as_ref().is_err_and(|error| error.message == api::BACKUP_IN_NAMESPACE) {
            Err(api::BACKUP_IN_NAMESPACE.to_owned())
        } else if access.flags.given("backup") {
            let archive = open(access.flags.text("backup")).map_err(unreadable)?;
            // A cluster that is founded again, or restored by etcd's tool, keeps its ID.
            let recorded = archive.revision_before(u64::MAX);
            if recorded > wait(client.range(first_read))?.header.unwrap_or_default().revision {
                let text =
                    format!("the backup has revision {recorded}, so it is of an earlier cluster with the same ID");
                return Err(Exit::new(ERROR, text));
            }
            Ok(archive)
        } else {
            match &status {
                Ok(status) if status.target.is_empty() => Err("the member has no --backup-to".to_owned()),
                Ok(status) => match open(&status.target) {
                    Ok(archive) if archive.history() == current => Ok(archive),
                    // The others can be of an earlier cluster with the same ID.
                    Ok(_) => {
                        Err("this member has not begun its history in the backup; another one may have".to_owned())
                    }
                    Err(failure) => {
                        warning =
                            Some(printable(&format!("the backup at {} is not read: {}", status.target, failure.text)));
                        Err("the backup cannot be read".to_owned())
                    }
                },
                Err(error) if error.code == Code::Unimplemented => {
                    Err("this server has no continuous backup".to_owned())
                }
                Err(error) => Err(format!(
                    "the cluster does not name its backup ({}); --backup names one",
                    error_text(error)
                )),
            }
        };
        Ok(Source {
            client,
            head: header.revision,
            archive,
            warning,
            dates: RefCell::default(),
            serializable: first_read.serializable,
            caller,
        })
    }

    fn is_compacted(&self, selection: &Selection, revision: i64) -> Result<bool, Exit> {
        let request = RangeRequest {
            serializable: self.serializable,
            ..probe(selection, revision)
        };
        match wait(self.client.range(&request)) {
            Err(error) if error.is(Error::Compacted) => Ok(true),
            result => Ok(result.map(|_| false)?),
        }
    }

    /// The revision after which the cluster has every change.
    pub(super) fn compacted(&self, selection: &Selection) -> Result<i64, Exit> {
        if !self.is_compacted(selection, 1)? {
            return Ok(1);
        }
        let search = Search {
            selection,
            after: 1,
            through: self.head,
            only_deletions: true,
        };
        Ok(self.watch(search, &mut 1, &mut |_| Ok(()))?.unwrap_or(1))
    }

    /// Why no backup is read.
    pub(super) fn lack_of_backup(&self) -> Option<&str> {
        self.archive.as_ref().err().map(String::as_str)
    }

    fn clock(&self) -> Result<&Archive, Exit> {
        let refuse = |reason| Exit::new(ERROR, format!("only a backup has times, but {reason}: give a revision"));
        self.archive.as_ref().map_err(refuse)
    }

    /// A revision that certainly precedes the point.
    pub(super) fn revision_before(&self, point: Point) -> Result<i64, Exit> {
        Ok(match point {
            Point::Revision(revision) => revision - 1,
            Point::Time(time) => self.clock()?.revision_before(time),
        })
    }

    /// The revision that was the latest at the point.
    pub(super) fn revision_at(&self, point: Point) -> Result<i64, Exit> {
        match point {
            Point::Revision(revision) => Ok(revision),
            // Nothing has changed since, so the backup has no later entry.
            Point::Time(_) if self.revision_before(point)? >= self.head => Ok(self.head),
            Point::Time(time) => self.clock()?.revision_at(time).map_err(|failure| {
                let text = format!(
                    "{}. Give a revision, or wait a few seconds if that time has only just passed",
                    failure.text
                );
                Exit::new(ERROR, text)
            }),
        }
    }

    pub(super) fn time_of(&self, revision: i64) -> Option<u64> {
        self.archive.as_ref().ok()?.time_of(revision, &mut self.dates.borrow_mut())
    }

    /// The revisions after which the backup's changes are quick to reach, oldest first.
    pub(super) fn entry_points(&self) -> Vec<i64> {
        self.archive.as_ref().map(Archive::snapshot_revisions).unwrap_or_default()
    }

    /// Visits changes, oldest first. Those that the cluster has compacted, before or during the call, come from the backup.
    pub(super) fn changes(&self, search: Search<'_>, visit: Visitor<'_>) -> Result<Period, Exit> {
        let Search {
            selection,
            after,
            through,
            only_deletions,
        } = search;
        let mut period = Period {
            after,
            through: after,
            gaps: Vec::new(),
        };
        while period.through < through {
            let Some(compacted) = self.watch(search, &mut period.through, visit)? else {
                break;
            };
            let through = compacted.min(through);
            if let Ok(archive) = &self.archive {
                let query = Query {
                    selects: &|key| selection.contains(key),
                    after: period.through,
                    through,
                    includes_remnants: false,
                };
                let mut result = Ok(());
                let part = archive.changes(query, &mut |change| {
                    if !only_deletions || change.after.is_none() {
                        result = visit(change);
                    }
                    if result.is_ok() {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                });
                let part = result.and(part.map_err(unreadable))?;
                skip(&mut period, part.after);
                period.gaps.extend(part.gaps);
                period.through = period.through.max(part.through);
            }
            skip(&mut period, through);
        }
        Ok(period)
    }

    /// Advances `reached` to the end of the search, or returns the revision of a compaction that is in the way.
    fn watch(&self, search: Search<'_>, reached: &mut i64, visit: Visitor<'_>) -> Result<Option<i64>, Exit> {
        let (Search { selection, through, .. }, after) = (search, *reached);
        let RangeRequest { key, range_end, .. } = selection.range();
        // A watch may begin at the revision of a compaction, but then lacks what that revision has replaced.
        let is_compacted = self.is_compacted(selection, after)?;
        let request = WatchCreateRequest {
            key,
            range_end,
            prev_kv: true,
            filters: Vec::from_iter(search.only_deletions.then_some(FilterType::Noput.into())),
            ..WatchCreateRequest::default()
        };
        let mut watch = Watch::after(&self.client.without_timeout(), after - i64::from(is_compacted), request);
        loop {
            if self.caller.strong_count() == 0 {
                return Err(Exit::silent(ERROR));
            }
            // A watch reconnects for ever, but a read fails after `--command-timeout`.
            let Ok(response) = wait(async { tokio::time::timeout(SILENCE, watch.next_through(through)).await }) else {
                self.is_compacted(selection, 0)?;
                continue;
            };
            let Some(response) = response? else { break };
            if response.compact_revision > 0 {
                return Ok(Some(response.compact_revision));
            } else if response.canceled {
                return Err(Exit::new(ERROR, printable(&response.cancel_reason)));
            }
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let Some(kv) = event.kv.filter(|kv| (after + 1..=through).contains(&kv.mod_revision)) else {
                    continue;
                };
                *reached = kv.mod_revision;
                if selection.contains(&kv.key) {
                    visit(Change {
                        revision: kv.mod_revision,
                        time: None,
                        key: kv.key.clone(),
                        after: (!is_deletion).then_some(kv),
                        before: event.prev_kv,
                    })?;
                }
            }
        }
        *reached = through;
        Ok(None)
    }

    /// The keys as they were at a revision; 0 means the latest.
    pub(super) fn state(&self, selection: &Selection, revision: i64) -> Result<State<'_>, Exit> {
        let file = match (self.is_compacted(selection, revision)?, &self.archive) {
            (false, _) => None,
            (true, Ok(archive)) => Some(archive.keys_at(revision).map_err(unreadable)?),
            (true, Err(reason)) => {
                return Err(Exit::new(ERROR, format!("revision {revision} is compacted, and {reason}")));
            }
        };
        Ok(State {
            client: &self.client,
            revision,
            file,
        })
    }
}

pub(super) struct State<'s> {
    client: &'s Client,
    revision: i64,
    file: Option<Keys>,
}

impl<'s> State<'s> {
    pub(super) fn latest(client: &'s Client) -> State<'s> {
        State {
            client,
            revision: 0,
            file: None,
        }
    }

    async fn range(&self, request: RangeRequest) -> Result<Vec<KeyValue>, Exit> {
        let request = RangeRequest {
            revision: self.revision,
            ..request
        };
        match &self.file {
            Some(file) => file.range(request).map_err(|failure| {
                Exit::new(ERROR, format!("the backup lacks revision {}: {}", self.revision, failure.text))
            }),
            None => Ok(self.client.range(&request).await?.kvs),
        }
    }

    /// Visits a range in pages of `limit` keys, until the visitor breaks. Returns whether it did.
    pub(super) fn scan(
        &self,
        mut range: RangeRequest,
        visit: &mut dyn FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<bool, Exit> {
        loop {
            let page = wait(self.range(range.clone()))?;
            let is_full = page.len() as i64 == range.limit;
            let next = page.last().map(|last| [&last.key, &b"\0"[..]].concat());
            if page.into_iter().try_for_each(&mut *visit).is_break() {
                return Ok(true);
            }
            match next {
                Some(next) if is_full => range.key = next.into(),
                _ => return Ok(false),
            }
        }
    }

    /// The selected keys, without their values.
    pub(super) fn list(&self, selection: &Selection) -> Result<Vec<KeyValue>, Exit> {
        let mut keys = Vec::new();
        self.scan(
            RangeRequest {
                keys_only: true,
                limit: PAGE_KEYS,
                ..selection.range()
            },
            &mut |kv| {
                keys.extend(selection.contains(&kv.key).then_some(kv));
                ControlFlow::Continue(())
            },
        )?;
        Ok(keys)
    }

    pub(super) fn load(&self, keys: &[Bytes]) -> Result<Vec<Option<KeyValue>>, Exit> {
        let reads = stream::iter(keys).map(async |key| Ok(self.range(get(key)).await?.pop()));
        wait(reads.buffered(CONCURRENT_READS).try_collect())
    }
}

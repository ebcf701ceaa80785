//! Watches that resume after their stream fails, or after the client has left their member.

mod read_ahead;
mod server;
mod set;
mod table;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};

use api::Status;
use api::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};

use crate::Client;
pub use read_ahead::ReadAhead;
pub use set::WatchSet;
pub use table::{NO_WATCH, REVISION_WENT_BACK, Ticket, Update, WatchKey};

/// One watch on its own stream. If the stream fails, the watch resumes after the last event that it returned.
pub struct Watch {
    set: WatchSet,
    key: WatchKey,
    wants_progress: AtomicBool,
    awaited: Option<Ticket>,
}

impl Watch {
    /// The watch starts on the first call of [`Watch::next`].
    pub fn new(client: &Client, request: WatchCreateRequest) -> Watch {
        Watch::start(client, request, 0)
    }

    /// Watches the changes after a revision that the caller has read. It ends if the cluster has lost that revision.
    pub fn after(client: &Client, revision: i64, mut request: WatchCreateRequest) -> Watch {
        request.start_revision = revision + 1;
        Watch::start(client, request, revision)
    }

    fn start(client: &Client, request: WatchCreateRequest, reached: i64) -> Watch {
        let mut set = WatchSet::new(client);
        Watch {
            key: set.add(request, reached),
            set,
            wants_progress: AtomicBool::new(false),
            awaited: None,
        }
    }

    /// Returns the next response with events, a progress notification or a cancellation (`canceled`). Cancel safe.
    ///
    /// # Errors
    /// A status that is not retryable.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        if std::mem::take(self.wants_progress.get_mut()) {
            self.awaited = Some(self.set.request_progress());
        }
        let progress = |header| WatchResponse {
            header: Some(header),
            watch_id: NO_WATCH,
            ..WatchResponse::default()
        };
        loop {
            let revision = self.set.position(self.key) - 1;
            if revision > 0 && self.set.lacks_progress() && self.awaited.take().is_some() {
                // The events up to there were returned, whatever the server still holds.
                return Ok(progress(ResponseHeader {
                    revision,
                    ..ResponseHeader::default()
                }));
            }
            match self.set.next().await? {
                Update::Begun(_) => {}
                Update::Response(_, response) => return Ok(response),
                Update::Progress(ticket, header) => {
                    let is_current = self.set.position(self.key) == header.revision + 1;
                    if self.awaited.take_if(|awaited| *awaited <= ticket && is_current).is_some() {
                        return Ok(progress(header));
                    }
                }
            }
        }
    }

    /// As [`Watch::next`], for a reader of the past: returns `None` once all events through `revision` were returned.
    /// The last response can have later ones.
    ///
    /// # Errors
    /// Also `Unimplemented`, at a server that cannot tell when that is.
    pub async fn next_through(&mut self, revision: i64) -> Result<Option<WatchResponse>, Status> {
        while self.set.position(self.key) <= revision {
            if self.set.lacks_progress() {
                let text = "the server cannot tell where a history ends: connect to a member of Quorate, or of etcd \
                            3.4.31, 3.5.13 or later";
                return Err(Status::new(api::Code::Unimplemented, text));
            }
            self.awaited.get_or_insert_with(|| self.set.request_progress());
            match self.set.next().await? {
                Update::Begun(_) => {}
                Update::Response(_, response) => return Ok(Some(response)),
                Update::Progress(..) => self.awaited = None,
            }
        }
        Ok(None)
    }

    /// Requests a progress notification, which [`Watch::next`] returns.
    pub(crate) async fn request_progress(&self) {
        self.wants_progress.store(true, Ordering::Relaxed);
    }
}

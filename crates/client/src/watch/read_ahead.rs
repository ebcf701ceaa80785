//! A watch that keeps reading while its consumer is busy. Otherwise it would fall behind at the member, and the next
//! compaction would cancel it.

use std::sync::Arc;

use api::Status;
use api::pb::etcdserverpb::WatchResponse;
use prost::Message;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;

use super::Watch;
use crate::failover::stream_ended;

const MAX_BUFFERED_BYTES: usize = 256 << 20;

pub struct ReadAhead {
    responses: mpsc::UnboundedReceiver<Result<WatchResponse, Status>>,
    room: Arc<Semaphore>,
    progress: Arc<Notify>,
    _reader: JoinSet<Option<()>>,
}

/// A decoded event also takes some memory if it is empty.
fn cost(response: &Result<WatchResponse, Status>) -> u32 {
    let bytes = response
        .as_ref()
        .map_or(0, |it| size_of_val(it) + size_of_val(&it.events[..]) + it.encoded_len());
    bytes.min(MAX_BUFFERED_BYTES) as u32
}

impl ReadAhead {
    pub fn start(mut watch: Watch) -> ReadAhead {
        let (sender, responses) = mpsc::unbounded_channel();
        let (room, progress) = (Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)), Arc::new(Notify::new()));
        let (mut reader, free, requested) = (JoinSet::new(), room.clone(), progress.clone());
        reader.spawn(async move {
            loop {
                tokio::select! {
                    () = requested.notified() => watch.request_progress().await,
                    response = watch.next() => {
                        let has_failed = response.is_err();
                        free.acquire_many(cost(&response)).await.ok()?.forget();
                        if sender.send(response).is_err() || has_failed {
                            return None;
                        }
                    }
                }
            }
        });
        ReadAhead {
            responses,
            room,
            progress,
            _reader: reader,
        }
    }

    /// As [`Watch::next`].
    ///
    /// # Errors
    /// A status that is not retryable.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        let response = self.responses.recv().await.ok_or_else(stream_ended)?;
        self.room.add_permits(cost(&response) as usize);
        response
    }

    pub fn request_progress(&self) {
        self.progress.notify_one();
    }
}

//! Runs readers and watchers between the steps of a snapshot installation, as the server's other threads can.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use bytes::Bytes;
use member::driver::ApplyCommand;
use mvcc::Store;
use mvcc::watch::WatchStream;

use super::super::planted::Planted;
use super::super::watchers::responses;
use super::{Life, Out, Stop};

/// The responses to a read and a watch of all keys that both started at one step of an installation.
pub struct Glimpse {
    pub range: RangeResponse,
    pub watch: WatchCreateRequest,
    pub responses: Vec<WatchResponse>,
}

fn begin(store: &Store, start_revision: i64) -> Result<(Glimpse, WatchStream), String> {
    let all = Bytes::from_static(&[0]);
    let range = RangeRequest {
        key: all.clone(),
        range_end: all.clone(),
        ..Default::default()
    };
    let range = store.range(&range).and_then(mvcc::RangeAnswer::into_message);
    let watch = WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision,
        ..Default::default()
    };
    let stream = store.watch_hub().open_stream(Arc::new(|| ()));
    stream.handle(WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(watch.clone())),
    });
    let glimpse = Glimpse {
        range: range.map_err(|error| error.to_string())?,
        watch,
        responses: responses(&stream, store)?,
    };
    Ok((glimpse, stream))
}

impl Life {
    pub(super) fn install(&mut self, command: ApplyCommand, out: &mut Out) -> Result<(), Stop> {
        let store = self.parts.store.clone();
        let (revision, compacted) = (store.revision(), store.compact_revision());
        let mut forgets = self.planted == Some(Planted::CompactionAnnouncedLate);
        let begun = Rc::new(RefCell::new(Vec::new()));
        let list = begun.clone();
        let others = move || {
            if store.revision() != revision && std::mem::take(&mut forgets) {
                store.watch_hub().restored(revision, compacted);
            }
            list.borrow_mut().push(begin(&store, compacted.max(revision - 20).max(1)));
        };
        world::interleave::with(others, || self.run_stage(command, out))?;
        for result in begun.take() {
            let (mut glimpse, stream) = result.map_err(Stop)?;
            glimpse.responses.extend(responses(&stream, &self.parts.store).map_err(Stop)?);
            out.glimpses.push(glimpse);
        }
        if self.parts.store.compact_revision() > compacted.max(revision) {
            out.reached
                .push("watchers ran while a snapshot from beyond a compaction was installed");
        }
        Ok(())
    }
}

//! Runs readers and watchers between the steps of a snapshot installation, as the server's other threads can.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use api::pb::etcdserverpb::watch_request::RequestUnion;
use api::pb::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse};
use bytes::Bytes;
use member::ApplyCommand;
use mvcc::{Store, WatchStream};

use super::super::injected::InjectedBug;
use super::super::watchers::drain_responses;
use super::{Incarnation, Output, Stop};

/// The responses to a read and a watch of all keys that both started at one step of an installation.
pub(crate) struct InstallObservation {
    pub range: RangeResponse,
    pub watch: WatchCreateRequest,
    pub responses: Vec<WatchResponse>,
}

fn observe(store: &Store, start_revision: i64) -> Result<(InstallObservation, WatchStream), String> {
    let all = Bytes::from_static(&[0]);
    let range = RangeRequest {
        key: all.clone(),
        range_end: all.clone(),
        ..Default::default()
    };
    let range = store.range(&range).and_then(mvcc::RangeResult::into_message);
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
    let observation = InstallObservation {
        range: range.map_err(|error| error.to_string())?,
        watch,
        responses: drain_responses(&stream, store)?,
    };
    Ok((observation, stream))
}

impl Incarnation {
    pub(super) fn install(&mut self, command: ApplyCommand, out: &mut Output) -> Result<(), Stop> {
        let store = self.parts.store.clone();
        let (revision, compacted) = (store.revision(), store.compact_revision());
        let mut announces_late = self.injected == Some(InjectedBug::CompactionAnnouncedLate);
        let started = Rc::new(RefCell::new(Vec::new()));
        let list = started.clone();
        let others = move || {
            if store.revision() != revision && std::mem::take(&mut announces_late) {
                store.watch_hub().restored(revision, compacted);
            }
            list.borrow_mut().push(observe(&store, compacted.max(revision - 20).max(1)));
        };
        world::interleave::with(others, || self.run_stage(command, out))?;
        for result in started.take() {
            let (mut observation, stream) = result.map_err(Stop)?;
            observation
                .responses
                .extend(drain_responses(&stream, &self.parts.store).map_err(Stop)?);
            out.install_observations.push(observation);
        }
        if self.parts.store.compact_revision() > compacted.max(revision) {
            out.reached
                .push("watchers ran while a snapshot from beyond a compaction was installed");
        }
        Ok(())
    }
}
